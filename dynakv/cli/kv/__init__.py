"""`dynakv-cli`: reads and writes keys from a shell, a batch file or an interactive prompt.

Start with `main.py`, which declares the commands. All requests go through `dynakv.Client`, which
`options.py` configures. This package may import `dynakv.cli.common`, `dynakv.client` and the layers
below them.
"""
