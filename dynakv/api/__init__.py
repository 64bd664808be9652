"""The client-facing APIs."""
