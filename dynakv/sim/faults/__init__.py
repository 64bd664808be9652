"""Fault injection: partitions, crashes, pauses, clock errors, disk errors and data loss.

Read `injector.py` first. Within the simulator, this package imports only `env`.
"""
