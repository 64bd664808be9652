"""Executes layout changes: meta group, rebalancing, streaming, handoff, cleanup."""
