"""Redis protocol listener."""
