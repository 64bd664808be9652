"""`python -m dynakv.cli.admin` is the `dynakv-admin` command."""

from dynakv.cli.admin.commands.main import main

main()
