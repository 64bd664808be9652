"""Whole runs: environment, faults, workload and checkers put together."""
