"""Code that the command-line programs share.

Start with `terminal.py` (exit codes and error output). `formats.py` parses values, and
`tables.py` aligns and colors output. `connection.py` makes administrative gRPC calls to one node,
and `fanout.py` makes them to all nodes. Reads and writes of keys use the public client instead.
`credentials.py` declares the options for TLS and authentication, and `program.py` accepts the other
shared options before a command. `progress.py` draws progress bars.

This package may import `dynakv.client` and the layers below it, but no other package of
`dynakv.cli`.
"""
