"""`dynakv-admin`: the operator's tool to inspect and change a running cluster.

Start with `commands/main.py`. The `commands` package declares the options and help texts, and each
other module implements one command or one group of commands. Most of them fetch responses from the
nodes, build a report from the responses in a pure function, and format it as a table or as JSON.

This package may import `dynakv.cli.common`, `dynakv.client`, `dynakv.codec`, `dynakv.core`,
`dynakv.errors`, `dynakv.limits`, `dynakv.reports` and `dynakv.v1`. It talks to nodes only through
their client ports.
"""
