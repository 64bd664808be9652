"""Coordinator side of leaderless mode: put, get, scan, quorums, read repair."""
