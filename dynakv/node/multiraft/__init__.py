"""Hosts many Raft groups on one node (what TiKV calls raftstore)."""
