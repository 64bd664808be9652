"""One benchmark per module. Run one with `python -m loadtest.benchmarks.NAME --help`.

Read `throughput.py` first. Benchmarks may import `loadtest.harness`, `loadtest.report` and
`dynakv`.
"""
