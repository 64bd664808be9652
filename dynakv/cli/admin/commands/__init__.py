"""The Typer declarations of `dynakv-admin`: commands, options and help texts.

Start with `main.py`. The docstring of a command function is its `--help` text. These modules must
not import gRPC or asyncio at the top level, so that `--help` and shell completion stay fast. Each
command therefore imports its implementation from `dynakv.cli.admin` when it runs.
"""
