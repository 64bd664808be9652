"""`dynakv demo`."""
