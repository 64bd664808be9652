"""`dynakv-admin doctor`: checks for common mistakes in a deployment, each with a remedy.

Start with `command.py`, which collects the evidence and prints the result. `checks.py` derives the
findings from that evidence without any I/O.
"""
