"""`dynakv-cli`."""
