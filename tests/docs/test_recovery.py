"""Cause the failures that the operations pages describe, and run their commands on real clusters.

A command's output is compared with the page if the page shows it. Each test also checks the outcome
that the text of the page promises.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

import pytest
import redis

from dynakv.cli.common.terminal import EXIT_USAGE
from dynakv.errors import EXIT_SOFTWARE, DynaKVError, RefusedError, UnknownOutcomeError
from dynakv.security.encryption import PUBLIC_KEY
from dynakv.storage.sqlite import pages
from dynakv.storage.sqlite.directory import DATABASE
from dynakv.testing import Cluster
from dynakv.testing.process import NodeProcess
from tests.docs.pages import ROOT, Block, matches, parse_blocks
from tests.docs.terminals import STEP_TIMEOUT_S, Runner
from tests.process.test_clocks import LIBRARY, FakeClock
from tests.process.test_rolling_upgrade import start_with, write_next_build

pytestmark = pytest.mark.timeout(600)  # A busy machine is many times slower.

RECOVERY = "operations/recovery.md"
SNAPSHOTS = "operations/snapshots.md"
RUNBOOK = "operations/runbook.md"
TROUBLESHOOTING = "operations/troubleshooting.md"
UPGRADES = "operations/upgrades.md"
RAFT = "concepts/raft.md"
GUARANTEES = "concepts/guarantees.md"

KEYSPACES = ({"name": "default", "groups": 8}, {"name": "orders", "mode": "raft", "groups": 4})
# With the default settings, every recovery would begin with a wait of one minute.
SETTINGS = {
    "timing.request_timeout_ms": 700,
    "timing.recover_after_ms": 1700,
    "timing.heartbeat_interval_ms": 200,
    "repair.pause_ms": 0,
}
KEYS = [f"key-{number}" for number in range(40)]
EXAMPLE_SNAPSHOT = "20261124T120000Z"
WARNING, CRITICAL = 2, 3  # Exit codes of `dynakv-admin`.
YEAR_S = 365 * 86_400


def blocks(page: str, section: str) -> list[Block]:
    """Return the blocks of a section that must run. Tests unpack them, and so notice a new one."""
    found = parse_blocks((ROOT / "docs" / page).read_text())
    return [block for block in found if block.runs and block.section == section]


def edited(block: Block, replacements: Mapping[str, object]) -> Block:
    """Return a block with real values in place of the page's examples, without expected output."""
    text = block.text
    for example, value in replacements.items():
        assert example in text, f"line {block.line} does not contain {example!r}"
        text = text.replace(example, str(value))
    return Block(block.language, text, block.line, block.section, block.runs)


def confirmed(block: Block) -> Block:
    """Return a block whose command has the option `--yes`."""
    return edited(block, {"\n": " --yes\n"})


def wait_for(condition: Callable[[], object], description: str) -> None:
    """Poll until `condition` returns a true value. A failed request counts as false."""
    end = time.monotonic() + STEP_TIMEOUT_S
    error = None
    while time.monotonic() < end:
        try:
            if condition():
                return
        except (RefusedError, UnknownOutcomeError) as failure:
            error = failure
        time.sleep(0.1)
    raise AssertionError(f"not within {STEP_TIMEOUT_S:.0f} s: {description}") from error


class Operator:
    """A cluster, and a shell in whose working directory the nodes' data is in `data/`."""

    def __init__(self, cluster: Cluster) -> None:
        """Prepare the environment of the commands."""
        self.cluster = cluster
        self.directory = cluster.directory.parent
        self._env = {
            **{name: os.environ[name] for name in ("LANG", "PYTHONPATH") if name in os.environ},
            "HOME": str(self.directory),
            "PATH": f"{Path(sys.prefix) / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "DYNAKV_ENDPOINTS": cluster.endpoints,
            "DYNAKV_TIMEOUT": "20s",  # A node on a busy machine can miss the default.
            "NO_COLOR": "1",
            "COLUMNS": "200",
        }

    def shell(self, script: str, stdin: str = "") -> tuple[int, str]:
        """Run commands until one fails, and return the exit code and the output."""
        done = subprocess.run(
            ["bash", "-e", "-c", script],
            input=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd=self.directory,
            env=self._env,
            text=True,
            timeout=STEP_TIMEOUT_S,
            check=False,
        )
        print(f"$ {script.strip()}\n{done.stdout}[exit code {done.returncode}]")
        return done.returncode, done.stdout

    def run(self, block: Block, text: str = "", *, code: int = 0, stdin: str = "") -> str:
        """Run a block once. Check its exit code and that it prints `text`. Return its output."""
        actual, printed = self.shell(block.text, stdin)
        assert actual == code, f"line {block.line}: exit code {actual}\n{printed}"
        assert text in printed
        assert matches(printed, block.expected_output or "..."), printed
        return printed

    def repeat(self, block: Block, text: str = "", *, codes: tuple[int, ...] = (0,)) -> None:
        """Repeat a block until it exits with one of the codes and prints `text`.

        This is for commands whose result depends on the momentary health of the cluster.
        """

        def has_result() -> bool:
            code, printed = self.shell(block.text)
            expected = block.expected_output or "..."
            return code in codes and text in printed and matches(printed, expected)

        wait_for(has_result, f"the block in line {block.line} prints {text!r}")

    def wait_until_healthy(self) -> None:
        """Wait until `dynakv-admin status` reports HEALTHY."""
        wait_for(lambda: self.shell("dynakv-admin status")[0] == 0, "the cluster is healthy")

    def watch(self, block: Block, until: re.Pattern[str]) -> None:
        """Run a command that does not end by itself, and press Ctrl-C when it prints a match."""
        words = ["bash", "-c", f"exec {block.text}"]
        with Runner(words, "", self.directory, self._env) as terminal:
            printed = terminal.read([until], STEP_TIMEOUT_S)
            assert until.search(printed), printed
            terminal.process.send_signal(signal.SIGINT)
            terminal.process.wait(STEP_TIMEOUT_S)

    def write(self, value: bytes) -> None:
        """Set all keys to a value. In the leaderless keyspace, every replica must store it."""
        for keyspace in ("default", "orders"):
            level = "all" if keyspace == "default" else None
            with self.cluster.client(keyspace=keyspace, level=level) as client:
                for key in KEYS:
                    wait_for(partial(client.put, key, value), f"{key} is written")

    def read(self, keyspace: str, via: str | None = None) -> set[bytes | None]:
        """Wait until all keys can be read, and return the set of their values."""
        values: dict[str, bytes | None] = {}
        with self.cluster.client(via, keyspace=keyspace) as client:

            def read_all() -> bool:
                values.update((key, client.get(key)) for key in KEYS)
                return True

            wait_for(read_all, f"{keyspace} serves all keys")
        return set(values.values())

    def error_of_reads(self, keyspace: str) -> str:
        """Read the keys, and return the message of the first error, or "" if there is none."""
        with self.cluster.client(keyspace=keyspace, timeout=2) as client:
            try:
                for key in KEYS:
                    client.get(key)
            except DynaKVError as error:
                return str(error)
        return ""

    def wait_for_advice(self, keyspace: str) -> None:
        """Wait until reads fail with a message that names the command to run."""
        wait_for(lambda: "accept-data-loss" in self.error_of_reads(keyspace), "reads give advice")


@contextmanager
def operating(directory: Path, nodes: int) -> Iterator[Operator]:
    """Start a cluster in which all keys have the value `old`."""
    data = directory / "data"
    with Cluster(
        nodes, keyspaces=KEYSPACES, settings=SETTINGS, directory=data, proxies=False
    ) as cluster:
        operator = Operator(cluster)
        operator.write(b"old")
        yield operator


def start(*nodes: NodeProcess) -> None:
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_until_ready()


def stop(*nodes: NodeProcess) -> None:
    """Shut nodes down cleanly. `NodeProcess.stop` would kill a node that is slow."""
    for node in nodes:
        node.request_stop()
    wait_for(lambda: not any(node.running for node in nodes), "the nodes exit")


def lose_disk(node: NodeProcess) -> None:
    node.kill()
    shutil.rmtree(node.data_dir)


def corrupt_record(node: NodeProcess, key: str) -> None:
    """Stop a node, and make its records of a key fail their checksums."""
    stop(node)
    with closing(pages.connect(node.data_dir / DATABASE, "write", PUBLIC_KEY)) as connection:
        connection.execute("UPDATE records SET checksum = ~checksum WHERE key = ?", (key.encode(),))
        assert connection.changes() > 0


@pytest.mark.parametrize(
    "page", [RECOVERY, SNAPSHOTS, RUNBOOK, TROUBLESHOOTING, UPGRADES, RAFT, GUARANTEES]
)
def test_every_section_with_commands_has_a_test(page: str) -> None:
    text = (ROOT / "docs" / page).read_text()
    source = Path(__file__).read_text()
    sections = {block.section for block in parse_blocks(text) if block.runs}
    assert not [section for section in sections if f', "{section}")' not in source]
    assert not re.findall(r"\n\n {4,}(?:dynakv|python).*", text), "use a fenced block"


@pytest.mark.nightly
def test_two_of_five_nodes_continue_after_unsafe_recovery(tmp_path: Path) -> None:
    preview, accept, apply, watch = blocks(RECOVERY, "Procedure")
    with operating(tmp_path, 5) as operator:
        n1, n2, *lost = operator.cluster
        for node in lost:
            lose_disk(node)
        stop(n1, n2)
        printed = operator.run(preview, "nothing was changed")
        assert re.search(r"layout epoch \d+.*keyspace default.*keyspace orders", printed, re.S)
        assert not list(n1.data_dir.glob("recovery-*"))
        operator.run(accept)
        (file,) = n1.data_dir.glob("recovery-" + "?" * 16)
        shutil.copy(file, tmp_path)
        operator.run(edited(apply, {"recovery-0123456789abcdef": file.name}))
        start(n1, n2)
        # In the end, the ring has only the survivors, and each of them stores all keys.
        operator.watch(watch, re.compile(r"OWNS\nUP +n1 .* 100.0 %.*\nUP +n2 .* 100.0 %.*\n\n"))
        operator.wait_until_healthy()
        for keyspace in ("default", "orders"):
            # A shard group whose replicas were n3, n4 and n5 starts again empty.
            assert operator.read(keyspace) - {None} == {b"old"}
        operator.write(b"new")
        assert operator.read("default", via="n2") == operator.read("orders", via="n2") == {b"new"}


@pytest.mark.nightly
def test_a_dead_node_with_replicas_of_small_keyspaces_is_removed(tmp_path: Path) -> None:
    force, drop = blocks(RECOVERY, "A dead node cannot be removed")
    with operating(tmp_path, 4) as operator:
        operator.wait_until_healthy()
        for name, replicas in (("pair", 2), ("scratch", 1)):
            create = f"dynakv-admin keyspace create {name} --replicas {replicas} --groups 16"
            assert operator.shell(create)[0] == 0
        with operator.cluster.client(keyspace="pair") as client:
            for key in KEYS:
                wait_for(partial(client.put, key, b"old"), f"{key} is written")
        lose_disk(operator.cluster["n4"])
        wait_for(lambda: operator.shell("dynakv-admin remove n4")[0] == 0, "the removal is staged")
        assert operator.shell("dynakv-admin ring apply --yes")[0] == 0
        wait_for(lambda: "too few" in operator.shell("dynakv-admin ring")[1], "the removal waits")
        operator.run(force)
        operator.run(drop)
        operator.wait_until_healthy()
        assert operator.read("pair") == operator.read("orders") == {b"old"}


@pytest.mark.nightly
def test_a_node_that_is_restored_from_a_snapshot_catches_up(tmp_path: Path) -> None:
    create, delete = blocks(SNAPSHOTS, "Take a snapshot")
    restore, watch = blocks(SNAPSHOTS, "Restore a node")
    (list_snapshots,) = blocks(RUNBOOK, "DynaKVDiskFilling")
    with operating(tmp_path, 3) as operator:
        n1, n2, _ = operator.cluster
        printed = operator.run(create)
        (file,) = n2.data_dir.glob("snapshots/*.db")
        assert re.fullmatch(r"\d{8}T\d{6}Z", file.stem)
        assert file.stem in printed
        operator.run(list_snapshots, file.stem)
        (tmp_path / "backup/n2").mkdir(parents=True)
        shutil.copy(file, tmp_path / f"backup/n2/{EXAMPLE_SNAPSHOT}.db")
        operator.run(edited(delete, {EXAMPLE_SNAPSHOT: file.stem}))
        assert not file.exists()

        operator.write(b"new")
        lose_disk(n2)
        operator.run(edited(restore, {"/var/lib/dynakv/": "data/", "/backup/": "backup/"}))
        start(n2)
        operator.repeat(watch, "restored from a snapshot")
        n1.kill()  # From now on, every quorum needs the restored node.
        assert operator.read("default") == operator.read("orders") == {b"new"}


@pytest.mark.nightly
def test_accepting_the_loss_of_two_disks_makes_the_keyspaces_available(tmp_path: Path) -> None:
    (accept_leaderless,) = blocks(SNAPSHOTS, "When the other replicas are gone")
    (accept_raft,) = blocks(RAFT, "Restarting a group without a majority")
    (list_groups,) = blocks(RUNBOOK, "DynaKVNoLeader")
    with operating(tmp_path, 3) as operator:
        n1, n2, _ = operator.cluster
        operator.wait_until_healthy()
        lose_disk(n1)
        lose_disk(n2)
        start(n1, n2)
        operator.wait_for_advice("default")
        operator.wait_for_advice("orders")
        operator.repeat(list_groups, "without a reachable leader", codes=(WARNING,))
        operator.run(accept_leaderless, "writes may be lost", code=EXIT_USAGE)
        assert operator.error_of_reads("default")
        operator.run(confirmed(accept_leaderless))
        assert operator.read("default") == {b"old"}
        assert operator.error_of_reads("orders")
        operator.run(accept_raft)
        assert operator.read("orders") == {b"old"}
        operator.wait_until_healthy()
        operator.repeat(list_groups)


@pytest.mark.nightly
def test_a_single_node_continues_after_corruption(tmp_path: Path) -> None:
    (accept,) = blocks(RECOVERY, "A shard group that cannot recover")
    (salvage,) = blocks(RECOVERY, "The node needs an operator")
    (open_database,) = blocks(RECOVERY, "Opening the files")
    (tasks,) = blocks(RUNBOOK, "DynaKVCorruption")
    with operating(tmp_path, 1) as operator:
        (node,) = operator.cluster
        corrupt_record(node, KEYS[0])
        node.start()
        operator.wait_for_advice("default")
        operator.run(tasks, "groups that may have lost data")
        operator.run(accept, "writes may be lost", code=EXIT_USAGE)
        assert operator.error_of_reads("default")
        operator.run(confirmed(accept))
        assert operator.read("default") == operator.read("orders") == {b"old", None}

        operator.write(b"new")
        corrupt_record(node, KEYS[1])  # The node salvages by itself only once a day.
        node.start()
        wait_for(lambda: operator.error_of_reads("default") and not node.running, "the node exits")
        assert node.exit_code == EXIT_SOFTWARE
        assert "dynakv salvage" in node.output()
        operator.run(salvage)
        node.start()
        operator.wait_for_advice("default")
        operator.run(confirmed(accept))
        assert operator.read("default") == operator.read("orders") == {b"new", None}

        stop(node)
        shutil.copy(node.data_dir / DATABASE, tmp_path)
        query = f"SELECT CAST(value AS TEXT) FROM records WHERE key = CAST('{KEYS[2]}' AS BLOB);\n"
        assert operator.run(open_database, stdin=query).count("new") == len(KEYSPACES)


@pytest.mark.nightly
def test_the_commands_that_examine_and_repair_a_cluster(tmp_path: Path) -> None:
    (status,) = blocks(RUNBOOK, "Runbook")
    (safe_to_stop,) = blocks(RUNBOOK, "DynaKVQuorumAtRisk")
    resume, start_repair = blocks(RUNBOOK, "DynaKVRepairOverdue")
    (repair,) = blocks(RUNBOOK, "DynaKVReplicasDiverge")
    (examine,) = blocks(TROUBLESHOOTING, "Troubleshooting")
    (show_key,) = blocks(TROUBLESHOOTING, "A key has an unexpected value")
    (operate_raft,) = blocks(RAFT, "Operating Raft keyspaces")
    (certificate,) = blocks(RUNBOOK, "DynaKVCertificate")
    with operating(tmp_path, 3) as operator:
        n3 = operator.cluster["n3"]
        operator.wait_until_healthy()
        operator.repeat(examine, "Checked 3 of 3 nodes", codes=(WARNING, CRITICAL))  # No backup.
        operator.repeat(certificate)
        transfer = "dynakv-admin raft transfer-leader --keyspace orders --group 3 --to n3"
        wait_for(lambda: operator.shell(transfer)[0] == 0, "n2 does not lead the group")
        operator.repeat(operate_raft, "n2 is now the leader of group 3")

        n3.kill()
        operator.repeat(status, "n3 has been down", codes=(WARNING,))
        operator.repeat(safe_to_stop, "because n3 is down", codes=(CRITICAL,))
        with operator.cluster.client() as client:
            wait_for(lambda: client.put("greeting", "hello"), "the key is written")
        start(n3)
        operator.repeat(safe_to_stop)

        assert operator.shell("dynakv-admin repair --pause")[0] == 0
        operator.run(resume, "resumed on 3 of 3 nodes")
        operator.run(start_repair, "repair tasks on 3 of 3 nodes")
        operator.repeat(repair, "all replicas are in sync")
        operator.repeat(show_key, "all 3 replicas agree")


@pytest.mark.nightly
def test_the_status_names_the_node_that_an_upgrade_waits_for(tmp_path: Path) -> None:
    (status,) = blocks(UPGRADES, "The cluster version")
    build = write_next_build(tmp_path / "next")
    with operating(tmp_path, 3) as operator:
        for node in operator.cluster.nodes[:2]:
            stop(node)
            start_with(build, node).wait_until_ready()
        operator.repeat(status)


@pytest.mark.nightly
@pytest.mark.skipif(not LIBRARY.exists(), reason=f"libfaketime is not installed: {LIBRARY}")
def test_data_that_was_written_a_year_ahead_moves_to_a_new_cluster(tmp_path: Path) -> None:
    export, import_ = blocks(GUARANTEES, "Recovering from a clock that was ahead")
    clock = FakeClock(tmp_path)
    clock.set(YEAR_S)
    with operating(tmp_path, 1) as operator:
        (node,) = operator.cluster
        stop(node)
        node.start(env=clock.env).wait_until_ready()
        operator.write(b"ahead")
        with redis.Redis.from_url(node.redis_url) as connection:
            connection.set(KEYS[0], b"ahead")  # The node itself issues the stamp of this write.
        stop(node)
        start(node)
        assert operator.read("default") == {b"ahead"}
        code, printed = operator.shell("dynakv-cli put greeting hello --timeout 5s")
        assert code != 0
        assert "ms behind" in printed

        operator.run(export)
        operator.run(edited(export, {"default.json": "orders.json --keyspace orders"}))
        lose_disk(node)
        start(node)
        operator.cluster.wait_until_healthy()
        operator.run(import_)
        operator.run(edited(import_, {"default.json": "orders.json --keyspace orders"}))
        assert operator.read("default") == operator.read("orders") == {b"ahead"}
        operator.write(b"new")
        assert operator.read("default") == operator.read("orders") == {b"new"}
