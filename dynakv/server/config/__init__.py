"""Configuration schema, loading, and error reports."""
