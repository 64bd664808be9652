"""The adaptation of the client to the application's process: its threads and its forks.

* `loop_thread.py` runs the event loop of the synchronous `Client`. Start here.
* `threads.py` provides real threads in a process that gevent has patched.
* `fork.py` closes the connections for the duration of a fork, so that the child can use gRPC.

This package may import only `arguments` and `settings` from `dynakv.client`.
"""
