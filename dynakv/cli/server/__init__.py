"""The `dynakv` command: `start`, `demo`, `config`, `cert`, `encryption` and offline commands.

Read `main.py` first; it defines the commands and their flags. `restore.py`, `salvage.py` and
`unsafe_recovery.py` implement the commands that work on the data directory of a stopped node.
`cert.py` and `encryption.py` implement the commands of the same names.

This package may import `cli/common`, `cli/demo` and every package below `cli` except `sim`.
"""
