"""Replicated state machine of Raft keyspaces: commands, apply, client sessions, row format."""
