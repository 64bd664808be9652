"""RESP parsing, connections, ordering and batching of commands."""
