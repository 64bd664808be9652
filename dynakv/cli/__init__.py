"""The command-line programs: `dynakv` (`server`, `demo`), `dynakv-admin` (`admin`), `dynakv-cli`
(`kv`).

Start with `common/terminal.py`, which defines the exit codes and the error output of all three.
This is the top layer, so it may import any other package of `dynakv`. Commands import gRPC and
asyncio inside their functions, so that `--help` starts quickly.
"""
