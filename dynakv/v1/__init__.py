"""Generated from `proto/dynakv/v1` by `proto/generate.py`. Do not edit."""
