"""Snapshots of a node, and restore."""
