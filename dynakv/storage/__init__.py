"""The SQLite shell around `core/store/operations.py`: one file, one writer, group commit."""
