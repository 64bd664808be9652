"""`dynakv demo`: a local cluster with a prompt for trying out failures.

Read `main.py` first; it starts the cluster and stops it again.

* The cluster: `cluster.py` assigns ports, `process.py` runs one node, `membership.py` adds and
  removes nodes, and `network.py` partitions or delays their connections. `security.py` creates
  the certificates and secrets for `--secure`.
* The prompt: `repl.py` reads lines, `commands.py` parses them, `control.py` executes them with the
  help of `status.py`, and `attach.py` offers the same prompt to other terminals.
* The optional background load: `load.py` and `status_line.py`.

This package may import `cli/common`, `cli/admin` and every package below `cli` except `sim`.
"""
