"""A linearizability checker for recorded client histories.

Read `checker.py` first. The package imports nothing else from the simulator, so it can also check
histories of real clusters and of other systems.
"""
