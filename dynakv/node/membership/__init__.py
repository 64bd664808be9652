"""Heartbeats, gossip, detection of rolled-back or long-absent nodes."""
