"""One benchmark per module.

Read `compare.py` first, which `python -m loadtest` runs. Run any other benchmark with
`python -m loadtest.benchmarks.NAME`. Benchmarks may import `loadtest.harness`, `loadtest.report`
and `dynakv`.
"""
