"""Simulated clients, and simulated operators who change keyspaces, users and the ring.

Read `leaderless.py` first. Within the simulator, this package imports `checkers`, `env` and
`linearizability`.
"""
