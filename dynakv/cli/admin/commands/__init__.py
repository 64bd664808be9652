"""Its Typer declarations. They import lazily, so that `--help` stays fast."""
