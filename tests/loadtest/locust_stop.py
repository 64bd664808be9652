"""A second Locust file, which ends a test by the number of requests instead of by time.

It writes the final statistics to `--stats-file`. Locust's own `--csv` file is updated only once a
second, and can therefore lack the last requests.
"""

import csv
from argparse import ArgumentParser
from pathlib import Path
from typing import Any

import gevent  # type: ignore[import-untyped]
from locust import events
from locust.stats import PERCENTILES_TO_REPORT, StatsCSV

REQUESTS = 20  # The number of requests that each operation must reach.


@events.init_command_line_parser.add_listener  # type: ignore[untyped-decorator]
def add_options(parser: ArgumentParser) -> None:
    parser.add_argument("--stats-file")


@events.test_start.add_listener  # type: ignore[untyped-decorator]
def stop_after_enough_requests(environment: Any, **_: object) -> None:
    operations = ["get"] if environment.parsed_options.read_share == 1 else ["get", "put"]

    def watch() -> None:
        while any(environment.stats.get(o, "grpc").num_requests < REQUESTS for o in operations):
            gevent.sleep(0.05)
        environment.runner.quit()

    gevent.spawn(watch)


@events.quitting.add_listener  # type: ignore[untyped-decorator]
def write_stats(environment: Any, **_: object) -> None:
    with Path(environment.parsed_options.stats_file).open("w") as file:
        StatsCSV(environment, PERCENTILES_TO_REPORT).requests_csv(csv.writer(file))
