"""One module per Redis command group."""
