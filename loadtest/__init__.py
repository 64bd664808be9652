"""Load tests and benchmarks for DynaKV. Start with docs/load.md, which explains how to run them.

`locustfile.py` is the Locust load test, and `benchmarks/` has one runnable benchmark per module.
They are built from the load generators in `harness/` and the tables and charts in `report/`.

This package may import anything from `dynakv`. It is not installed, and `dynakv` never imports it.
"""
