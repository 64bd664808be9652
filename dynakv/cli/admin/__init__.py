"""`dynakv-admin`: one module per subcommand."""
