"""Markdown tables and an SVG chart of the main benchmark's results.

Read `tables.py` first. This package may import `loadtest.harness`.
"""
