"""SWIM failure detector; which peers are reachable."""
