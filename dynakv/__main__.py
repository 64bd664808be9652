"""Run the `dynakv` command as `python -m dynakv`."""

from dynakv.cli.server.main import main

if __name__ == "__main__":
    main()
