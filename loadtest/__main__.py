"""Run the main benchmark, which compares DynaKV with etcd and redis-server."""

import signal
import sys

from loadtest.benchmarks.compare import main

# SIGTERM then stops the servers and removes their data, as Ctrl-C does.
signal.signal(signal.SIGTERM, signal.default_int_handler)
try:
    main()
except KeyboardInterrupt:
    sys.exit("The benchmark was interrupted.")
