"""Simulated time, network, disk, process; parameters drawn from the seed."""
