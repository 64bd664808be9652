"""Invariant checkers."""
