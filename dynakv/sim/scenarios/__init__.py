"""Complete simulations, which combine the environment, faults, workloads and checkers.

Read `base.py` first. This package may import all other packages of the simulator.
"""
