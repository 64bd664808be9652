"""Shared by all commands: exit codes, formats, tables, node connections."""
