"""`status` and `what-if`."""
