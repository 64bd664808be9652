"""Load tests and benchmarks for DynaKV. Start with docs/how-to/load.md.

`python -m loadtest` runs the main benchmark, and `locustfile.py` is the Locust load test.
`benchmarks/` has one runnable benchmark per module. They are built from the load generator in
`harness/` and the tables and the chart in `report/`.

This package may import anything from `dynakv`. It is not installed, and `dynakv` never imports it.
"""
