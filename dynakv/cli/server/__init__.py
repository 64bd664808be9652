"""`dynakv` start, restore, recover, config."""
