"""`dynakv demo`: a local cluster with a prompt for trying out failures.

Read `main.py` first; it starts the cluster and stops it again.

* The cluster is a `dynakv.testing.Cluster`, which runs the processes and the proxies between them.
  `cluster.py` assigns its ports, `process.py` supervises one node, and `membership.py` adds and
  removes nodes. `security.py` creates the certificates and secrets for `--secure`.
* The prompt: `repl.py` reads lines, `commands.py` parses them, `control.py` executes them with the
  help of `status.py`, and `attach.py` offers the same prompt to other terminals.
* The optional background load: `load.py` and `status_line.py`.

This package may import `cli/common`, `cli/admin` and every package below `cli` except `sim`.
"""
