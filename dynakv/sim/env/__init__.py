"""The simulated environment of a node: time, network, disk and process.

Read `process.py` first; `params.py` lists everything that a seed chooses. This package imports no
other package of the simulator.
"""
