"""Cluster layout: ring, placement, keyspaces, planning and stepping of changes."""
