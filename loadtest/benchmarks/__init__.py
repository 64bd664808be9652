"""One runnable benchmark per module."""
