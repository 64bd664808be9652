r"""A Locust load test that sends puts and gets to a DynaKV cluster over gRPC.

    DYNAKV_ENDPOINTS=127.0.0.1:50051,127.0.0.1:50052,127.0.0.1:50053 \
        locust -f loadtest/locustfile.py --headless -u 20 -r 20 -t 20s --distribution zipfian

Without --headless, Locust serves its web UI on port 8089. `--host host:port,...` overrides
DYNAKV_ENDPOINTS. All keys are written once before the users start, unless `--no-fill` is given. A
get that then finds no value has detected data loss, and counts as a failure. TLS files and
credentials come from the same environment variables as for the Python client, such as
DYNAKV_CA_FILE.

Locust simulates users and does not measure capacity: one Locust process makes about a thousand
calls per second. Use `python -m loadtest` to measure capacity.

Every operation fires one event named `put` or `get`, so statistics are reported per operation.
Failures have no response time, and are counted by category: `refused` (nothing was done), `unknown`
(the write may have happened), `usage` (the request was invalid) and `lost` (a written key was not
found). After a failed call, a user switches to the next endpoint, as a client library would.
"""

import itertools
import os
import random
import sys
import time
from argparse import ArgumentParser
from typing import Any, Final

import grpc
import grpc.experimental.gevent
from locust import User, constant, events, task
from locust.env import Environment
from locust.runners import WorkerRunner

from dynakv import limits
from dynakv.client.security.loader import CredentialLoader
from dynakv.client.settings import DEFAULT_ENDPOINT, ENDPOINTS_VARIABLE
from dynakv.client.settings import endpoints as endpoints_of
from dynakv.errors import UsageError
from dynakv.v1 import kvstore_pb2 as pb
from dynakv.v1 import kvstore_pb2_grpc, ring_pb2
from loadtest.harness import failures
from loadtest.harness.workload import (
    Distribution,
    KeyGenerator,
    ValueGenerator,
    ValueSizes,
    key_name,
)

grpc.experimental.gevent.init_gevent()

LEVELS: Final = {
    "default": ring_pb2.LEVEL_UNSPECIFIED,
    "one": ring_pb2.LEVEL_ONE,
    "quorum": ring_pb2.LEVEL_QUORUM,
    "all": ring_pb2.LEVEL_ALL,
}
CALL_TIMEOUT_S: Final = 5.0
FAILURE_PAUSE_S: Final = 0.01  # without a pause, fast rejections would dominate the counts
PRELOAD_MESSAGE_BYTES: Final = 1 << 20  # approximate size of one preload message
PRELOAD_TIMEOUT_S: Final = 10.0  # time limit for one preload message, including retries
PRELOAD_RETRY_PAUSE_S: Final = 0.1
CHANNEL_OPTIONS: Final = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.initial_reconnect_backoff_ms", limits.transport.RECONNECT_MS),
    ("grpc.max_reconnect_backoff_ms", limits.transport.RECONNECT_MS_MAX),
    ("grpc.max_receive_message_length", limits.transport.MESSAGE_BYTES_MAX),
    ("grpc.max_send_message_length", limits.transport.MESSAGE_BYTES_MAX),
)


@events.init_command_line_parser.add_listener  # type: ignore[untyped-decorator]
def add_options(parser: ArgumentParser) -> None:
    """Add the DynaKV options to Locust's command line and web UI."""
    # The web UI does not show options that are added to an argument group.
    parser.add_argument(
        "--distribution",
        choices=[d.value for d in Distribution],
        default="uniform",
        help="distribution of key popularity; zipfian uses theta 0.99",
    )
    parser.add_argument(
        "--read-share", type=float, default=0.9, help="fraction of operations that are gets, 0 to 1"
    )
    parser.add_argument(
        "--value-bytes", default="1k", help="value size in bytes, or a range such as 1k-1m"
    )
    parser.add_argument("--keys", type=int, default=1_000, help="number of distinct keys")
    parser.add_argument(
        "--level", choices=[*LEVELS], default="default", help="consistency level of every operation"
    )
    parser.add_argument(
        "--no-fill",
        action="store_true",
        default=False,
        help="do not write every key before the test starts",
    )


class FailedError(Exception):
    """A failed operation. Locust groups failures by `repr`, so that is only the message."""

    def __repr__(self) -> str:
        """Return the failure category."""
        return str(self)


class Target:
    """The connections and the workload of a load test, shared by all users in one process."""

    def __init__(self, options: Any, host: str | None) -> None:
        """Open one channel per endpoint. Raises ValueError or UsageError for invalid options."""
        if not 0 <= options.read_share <= 1:
            raise ValueError(f"--read-share {options.read_share}: must be between 0 and 1")
        self.endpoints = endpoints_of(host or None)
        self.loader = CredentialLoader()
        self.stubs = [
            kvstore_pb2_grpc.KVStoreStub(
                self.loader.open_blocking_channel(endpoint, CHANNEL_OPTIONS)
            )
            for endpoint in self.endpoints
        ]
        self.read_share: float = options.read_share
        self.level: Any = LEVELS[options.level]
        self.preload = not options.no_fill
        self.keys_count: int = options.keys
        seed = random.randrange(1 << 32)  # each process of a distributed run needs its own seed
        self.keys = KeyGenerator(Distribution(options.distribution), options.keys, seed)
        self.sizes = ValueSizes.parse(options.value_bytes)
        self.values = ValueGenerator(self.sizes, seed)
        self.round_robin = itertools.count()

    def preload_keys(self) -> None:
        """Write every key once."""
        batch = max(min(PRELOAD_MESSAGE_BYTES // max(self.sizes.max_bytes, 1), 500), 1)
        for first in range(0, self.keys_count, batch):
            keys = [key_name(i) for i in range(first, min(first + batch, self.keys_count))]
            step = pb.Step(put=pb.PutStep(keys=keys, values=[self.values.next() for _ in keys]))
            self._write_with_retries(pb.PipelineRequest(steps=[step]))

    def _write_with_retries(self, request: pb.PipelineRequest) -> None:
        """Retry a batch of puts until all succeed, since nodes reject writes just after startup.

        Raises:
            FailedError: The pipeline still failed after PRELOAD_TIMEOUT_S.
        """
        deadline = time.monotonic() + PRELOAD_TIMEOUT_S
        while True:
            stub = self.stubs[next(self.round_robin) % len(self.stubs)]
            try:
                response = stub.Pipeline(
                    request, timeout=CALL_TIMEOUT_S, metadata=self.loader.metadata()
                )
                failure = "; ".join(errors.message for errors in response.results[0].errors)
            except grpc.RpcError as error:
                failure = failures.classify_rpc_error(error, is_write=True)
            if not failure:
                return
            if time.monotonic() > deadline or failure.startswith("usage"):
                raise FailedError(f"the keys could not be written: {failure}")
            time.sleep(PRELOAD_RETRY_PAUSE_S)


_targets: dict[int, Target] = {}  # by id() of the Locust environment; tests have several


def target_of(environment: Environment) -> Target:
    """Return the connections and workload of this load test, creating them on first use."""
    key = id(environment)
    if key not in _targets:
        _targets[key] = Target(environment.parsed_options, environment.host)
    return _targets[key]


@events.test_start.add_listener  # type: ignore[untyped-decorator]
def on_start(environment: Environment, **_: object) -> None:
    """Read the options and preload the keys. Locust calls this before it starts any user."""
    _targets.pop(id(environment), None)
    try:
        target = target_of(environment)
        # In a distributed run only the master preloads. Its event fires before the workers start.
        if target.preload and not isinstance(environment.runner, WorkerRunner):
            target.preload_keys()
    except (FailedError, UsageError, ValueError) as error:
        message = f"cannot start the test: {error}"
        if environment.web_ui is None:
            sys.exit(message)
        print(message, file=sys.stderr)  # the web UI shows the failures that follow


class KeyValueUser(User):
    """A simulated user that sends one put or get after another, without pausing."""

    host = os.environ.get(ENDPOINTS_VARIABLE, DEFAULT_ENDPOINT)  # the default in the web UI
    wait_time = constant(0)

    def on_start(self) -> None:
        """Choose the user's first endpoint round-robin, to spread users over all nodes."""
        self.target = target_of(self.environment)
        self.endpoint_index = next(self.target.round_robin)

    @task
    def operate(self) -> None:
        """Perform one put or get and report it to Locust."""
        key = self.target.keys.next()
        if random.random() < self.target.read_share:
            self.get(key)
        else:
            self.put(key, self.target.values.next())

    def put(self, key: bytes, value: bytes) -> None:
        """Write one key."""
        request = pb.PutRequest(key=key, value=value, level=self.target.level, skip_old_value=True)
        self._call("put", request, len(value))

    def get(self, key: bytes) -> None:
        """Read one key."""
        self._call("get", pb.GetRequest(key=key, level=self.target.level), 0)

    def _call(self, operation: str, request: Any, sent_bytes: int) -> None:
        """Send a request and fire Locust's event, with the value's size as the response length."""
        stubs = self.target.stubs
        stub = stubs[self.endpoint_index % len(stubs)]
        failure: FailedError | None = None
        length, metadata = sent_bytes, self.target.loader.metadata()
        started = time.perf_counter()
        try:
            if operation == "put":
                stub.Put(request, timeout=CALL_TIMEOUT_S, metadata=metadata)
            else:
                response = stub.Get(request, timeout=CALL_TIMEOUT_S, metadata=metadata)
                length = len(response.value)
                if self.target.preload and not response.exists:
                    failure = FailedError("lost: a key that was written was not found")
        except grpc.RpcError as error:
            failure = FailedError(failures.classify_rpc_error(error, is_write=operation == "put"))
            self.endpoint_index += 1
        duration_ms = (time.perf_counter() - started) * 1000
        self.environment.events.request.fire(
            request_type="grpc",
            name=operation,
            response_time=None if failure else duration_ms,  # None keeps it out of the percentiles
            response_length=length,
            exception=failure,
            context={},
        )
        if failure:
            time.sleep(FAILURE_PAUSE_S)
