"""Linearizability checker; usable without the simulator."""
