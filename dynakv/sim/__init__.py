"""A deterministic simulator that runs whole clusters of the real node in one process.

The simulator takes the place of the server's event loop, disk, network and clocks, injects faults,
and checks invariants after every event. The same seed always produces the same events. See
`docs/internals/simulator.md`, and read `scenarios/base.py` first.

This package may import `core`, `node` and `codec`, but nothing that uses the real network or disk.
Its layers, from the top, are: `scenarios`; `workloads` and `faults`; `checkers`; `env` and
`linearizability`.
"""
