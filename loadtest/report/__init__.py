"""Statistics, Markdown tables and SVG charts for benchmark results.

Read `results.py` first. This package may import `loadtest.harness`.
"""
