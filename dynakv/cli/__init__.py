"""The command-line programs `dynakv`, `dynakv-admin` and `dynakv-cli`.

`server` and `demo` implement `dynakv`, `admin` implements `dynakv-admin`, and `kv` implements
`dynakv-cli`. Start with `common/terminal.py`, which defines the exit codes and the error output of
all three.

This is the top layer, so it may import any other package of `dynakv`. Commands import gRPC and
asyncio inside their functions, so that `--help` starts quickly.
"""
