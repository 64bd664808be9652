"""`python -m dynakv` is the `dynakv` command."""

from dynakv.cli.server.main import main

if __name__ == "__main__":
    main()
