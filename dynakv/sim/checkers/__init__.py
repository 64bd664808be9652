"""Checkers that observe a simulation and raise `Violation` when an invariant does not hold.

Read `leaderless.py` or `raft.py` first. Each invariant has a short name, such as L7 for "quorum
reads never go back in time", and `docs/internals/simulator.md` lists them all. Within the
simulator, this package imports only `env`.
"""
