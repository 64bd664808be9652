"""The dashboard, a web page that shows the state of the cluster (`docs/operations/dashboard.md`).

`files.py` serves the folder `static`, which holds plain ES modules and needs no build step. Start
with `static/main.js`. The page uses only the public HTTP API of the node that served it.
"""
