"""Hinted handoff."""
