"""Entry point of `python -m dynakv.cli.admin`, which is the same as `dynakv-admin`."""

from dynakv.cli.admin.commands.main import main

main()
