"""The adaptation of the client to the application's process: its threads and its forks.

* `loop_thread.py` runs the event loop of the synchronous `Client`. Start here.
* `fork.py` detects processes in which gRPC cannot work.

This package may import only `settings` from `dynakv.client`.
"""
