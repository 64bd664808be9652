"""Checkers that observe a simulation and raise `Violation` when an invariant does not hold.

Read `leaderless.py` or `raft.py` first. `docs/simulator.md` lists the invariants under the names
used here, such as L7. Within the simulator, this package imports only `env`.
"""
