"""End-to-end tests that control a demo of real processes through its own and attached prompts."""

import fcntl
import os
import pty
import re
import select
import signal
import subprocess
import sys
import tempfile
import termios
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.support.demo import WITHIN_S, Prompt, running_demo

pytestmark = pytest.mark.slow


@pytest.fixture
def tmp() -> Iterator[str]:
    """Yield a temporary directory whose path is short enough for Unix sockets."""
    with tempfile.TemporaryDirectory(prefix="d", dir="/tmp", ignore_cleanup_errors=True) as where:
        yield where


def pids(status: str) -> dict[str, int]:
    return {name: int(pid) for name, pid in re.findall(r"(n\d) .*\(pid (\d+)\)", status)}


def alive(pid: int) -> bool:
    try:
        return ") Z " not in Path(f"/proc/{pid}/stat").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False


def test_all_nodes_are_up_at_the_start_and_stop_at_the_end_of_stdin(tmp: str) -> None:
    with running_demo(tmp) as prompt:
        status = prompt.run("status")
        assert status.startswith("OK: 3 of 3 nodes are serving")
        assert status.count("n1 n2 n3") == 3
        assert "DOWN" not in prompt.run("ring")
        nodes = pids(status)
        assert len(nodes) == 3
        assert prompt.end() == 0
        assert not any(alive(pid) for pid in nodes.values())


def test_the_cluster_survives_a_killed_node_which_returns_with_its_data(tmp: str) -> None:
    with running_demo(tmp) as prompt:
        first = pids(prompt.run("status"))
        assert prompt.run("put before 1").startswith("OK via n1, replicas n")
        assert prompt.run("kill 2").startswith(f"killed n2 (pid {first['n2']})")
        assert not alive(first["n2"])
        status = prompt.run("status")
        assert status.startswith("DEGRADED: n2 killed; every key has a quorum via n1, n3")
        assert prompt.run("put during 2 via 3").startswith("OK via n3")
        assert prompt.run("get during via 1").startswith("2\n")
        assert prompt.run("kill 2") == "n2 is killed, not running or paused"
        assert prompt.run("get during via 2") == "n2 is killed, not running"
        assert re.match(r"restarted n2 \(pid \d+\) in \d+ ms", prompt.run("restart 2"))
        assert prompt.run("status").startswith("OK: 3 of 3 nodes are serving")
        assert prompt.run("get before via 2").startswith("1\n")
        assert prompt.run("kill 1,3").count("killed n") == 2
        assert prompt.run("status").startswith("UNAVAILABLE: n1 killed; n3 killed; no key has")
        assert prompt.run("put after 3").startswith(("refused: ", "unknown outcome: "))
        assert prompt.end() == 0


def test_nodes_can_be_added_and_removed_whether_running_or_dead(tmp: str) -> None:
    with running_demo(tmp) as prompt:
        assert prompt.run("put k v").startswith("OK via n1")
        assert re.match(r"n4 \(pid \d+\) joined in", prompt.run("add"))
        prompt.run_until("ring", lambda answer: "the ring is changing" not in answer)
        assert prompt.run("partition n4").startswith(
            "partitioned n4 | n1, n2, n3"
        )  # An added node can be partitioned too.
        assert prompt.run("heal").startswith("removed all partitions")
        assert re.match(r"removed n1 in", prompt.run("remove 1"))
        assert prompt.run("status").startswith("OK: 3 of 3 nodes are serving")
        assert prompt.run("get k via 4").startswith("v\n")
        prompt.run("kill 2")
        assert re.fullmatch(r"removed n2 in .* taken over its data", prompt.run("remove 2"))
        assert prompt.run("remove 3").endswith(
            "\nonly n4 is left, so each key has only one copy; 'add' starts another node"
        )
        assert prompt.run("get k via 4").startswith("v\n")
        assert prompt.end() == 0


def admin(endpoints: str, *arguments: str) -> None:
    script = "from dynakv.cli.admin.commands.main import main; main()"
    command = [sys.executable, "-c", script, *arguments, "-e", endpoints]
    subprocess.run(command, check=True, capture_output=True, timeout=WITHIN_S)


def test_the_demo_follows_removals_made_with_dynakv_admin(tmp: str) -> None:
    with running_demo(tmp, "--nodes", "4") as prompt:
        (export,) = (line for line in prompt.output if line.startswith("export "))
        endpoints = export.partition("=")[2]
        admin(endpoints, "leave", "n4")
        admin(endpoints, "ring", "apply", "--wait")
        prompt.until("n4 has left the cluster")
        assert prompt.run("status").startswith("OK: 3 of 3 nodes are serving")
        prompt.run("kill 1,3")
        prompt.run("restart 1")
        admin(endpoints, "remove", "n3")
        admin(endpoints, "ring", "apply", "--wait")
        assert "n3 killed" in prompt.run("status")
        assert re.match(r"removed n3 in", prompt.run("remove 3"))
        assert prompt.run("status").startswith("OK: 2 of 2 nodes are serving")
        assert prompt.end() == 0


def test_the_majority_keeps_serving_during_a_partition_and_heal_ends_it(tmp: str) -> None:
    with running_demo(tmp) as prompt:
        assert prompt.run("partition n1 | n2,n3").startswith("partitioned n1 | n2, n3.")
        status = prompt.run("status")
        assert status.startswith(
            "DEGRADED: partitioned n1 | n2, n1 | n3; every key has a quorum via n2, n3"
        )
        assert prompt.run("put k minority via 1").startswith(("refused: ", "unknown outcome: "))
        assert prompt.run("get k via 1").startswith("refused: ")
        assert prompt.run("put k majority via 2").startswith("OK via n2")
        assert prompt.run("get k via 3").startswith("majority\n")
        # Once n1 has noticed the partition, it rejects writes without sending them. Use another
        # key, because earlier attempts have an unknown outcome and could overwrite the majority's
        # write.
        prompt.run_until("put other 1 via 1", lambda answer: answer.startswith("refused: "))
        assert prompt.run("put other 1").startswith(("OK via n2", "OK via n3"))
        assert prompt.run("heal").startswith("removed all partitions and delays")
        prompt.run_until("get k via 1", lambda answer: answer.startswith("majority\n"))
        prompt.run_until("put k healed via 1", lambda answer: answer.startswith("OK via n1"))
        assert prompt.run("status").startswith("OK: 3 of 3 nodes are serving")


def test_a_one_way_cut_makes_both_nodes_unreachable_to_each_other(tmp: str) -> None:
    with running_demo(tmp, "--nodes", "2") as prompt:
        prompt.run("partition 1 > 2")
        assert "partitioned n1 > n2" in prompt.run("status")
        assert prompt.run("put k v via 1").startswith(("refused: ", "unknown outcome: "))
        assert prompt.run("put k v via 2").startswith(("refused: ", "unknown outcome: "))
        prompt.run("heal")
        prompt.run_until("put k v via 2", lambda answer: answer.startswith("OK via n2"))


def test_a_slow_node_delays_writes_that_need_it(tmp: str) -> None:
    with running_demo(tmp, "--nodes", "2") as prompt:
        assert "300 ms per round trip" in prompt.run("slow 2 150")
        assert "slow: n2 +150 ms" in prompt.run("status")
        began = time.monotonic()
        assert prompt.run("put k v via 1").startswith("OK via n1")
        assert time.monotonic() - began >= 0.3


def test_a_paused_node_can_resume_and_exits_when_the_demo_is_killed(tmp: str) -> None:
    with running_demo(tmp) as prompt:
        nodes = pids(prompt.run("status"))
        assert prompt.run("pause 2").startswith("paused n2")
        assert ") T " in Path(f"/proc/{nodes['n2']}/stat").read_text()
        assert prompt.run("put k v").startswith("OK via n1")
        assert prompt.run("resume 2") == "resumed n2"
        prompt.run("pause 2")
        prompt.process.kill()
        end = time.monotonic() + WITHIN_S
        while any(alive(pid) for pid in nodes.values()):
            assert time.monotonic() < end
            time.sleep(0.02)


def test_a_node_that_dies_is_reported_at_the_prompt_and_can_be_restarted(tmp: str) -> None:
    with running_demo(tmp) as prompt:
        nodes = pids(prompt.run("status"))
        os.kill(nodes["n3"], signal.SIGKILL)
        prompt.until(rf"node n3 \(pid {nodes['n3']}\) exited unexpectedly \(SIGKILL\)\. Last lines")
        prompt.until("'restart n3' brings it back")
        assert "n3 died" in prompt.run("status")
        assert "restarted n3" in prompt.run("restart 3")
        assert prompt.end() == 0


def test_a_second_prompt_attaches_and_leaves_without_stopping_anything(tmp: str) -> None:
    with ExitStack() as stack, running_demo(tmp) as prompt:
        second, third = (stack.enter_context(closing(Prompt("attach", tmp=tmp))) for _ in range(2))
        for attached in (second, third):
            attached.until("Type 'help'")
        assert "killed n3" in second.run("kill 3")
        assert third.run("status").startswith("DEGRADED: n3 killed")
        assert prompt.run("put k 'from the first'").startswith("OK")
        assert third.run("get k").startswith("from the first\n")
        assert second.end() == 0
        assert "restarted n3" in prompt.run("restart 3")
        assert prompt.end() == 0
        assert third.end() == 0
    with closing(Prompt("attach", tmp=tmp)) as late:
        late.until("dynakv: no demo is running for this user")
        assert late.process.wait(WITHIN_S) == 1


def test_without_a_terminal_there_are_no_links_and_attaching_works(tmp: str) -> None:
    with closing(Prompt("--base-port", "0", "--nodes", "1", tmp=tmp)) as demo:
        demo.until("Ctrl-C stops the cluster")
        with closing(Prompt("attach", tmp=tmp)) as attached:
            attached.until("Type 'help'")
            assert attached.run("heal").startswith("partition, slow and heal are unavailable")
            assert attached.run("put k v").startswith("OK via n1")
            assert attached.end() == 1  # The heal command failed.
        demo.process.terminate()
        assert demo.process.wait(WITHIN_S) == 0


def test_ctrl_c_at_a_terminal_stops_the_nodes_and_restores_it(tmp: str) -> None:
    ours, theirs = pty.openpty()
    before = termios.tcgetattr(theirs)
    process = subprocess.Popen(
        [sys.executable, "-m", "dynakv", "demo", "--base-port", "0", "--nodes", "1"],
        stdin=theirs,
        stdout=theirs,
        stderr=theirs,
        env={**os.environ, "TMPDIR": tmp, "TERM": "xterm"},
        start_new_session=True,
        preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),  # noqa: PLW1509 - no lock taken
    )
    shown = b""

    def until(text: bytes) -> None:
        nonlocal shown
        end = time.monotonic() + WITHIN_S
        while text not in shown:
            assert time.monotonic() < end, shown
            if select.select([ours], [], [], 0.1)[0]:
                shown += os.read(ours, 4096)
        shown = shown.partition(text)[2]

    try:
        until(b"dynakv> ")
        os.write(ours, b"sta\t\n")
        until(b"OK: 1 of 1 nodes are serving")
        until(b"dynakv> ")
        os.write(ours, b"half a comm\x03")
        until(b"Stopping the cluster.")
        assert process.wait(WITHIN_S) == 0
        assert termios.tcgetattr(theirs) == before
    finally:
        process.kill()
        process.wait()
        os.close(ours)
        os.close(theirs)


def test_a_signal_cancels_the_running_command_and_leaves_nothing_behind(tmp: str) -> None:
    with running_demo(tmp) as prompt:
        prompt.run("kill 1 2")
        assert prompt.process.stdin is not None
        prompt.process.stdin.write("restart 1 2\n")
        prompt.process.stdin.flush()
        prompt.until("dynakv> restart")
        time.sleep(0.3)  # Wait until n1 is starting.
        prompt.process.send_signal(signal.SIGINT)
        assert prompt.process.wait(WITHIN_S) == 0
        prompt.close()
        assert prompt.output[prompt.output.index("dynakv> restart 1 2") + 1 :] == [
            "Stopping the cluster."
        ]
        assert not list(Path(tmp).glob("dynakv-demo-*/n*"))


def test_the_load_keeps_printing_statistics_when_a_node_dies(tmp: str) -> None:
    with running_demo(tmp, "--with-load", "zipf", "--load-rate", "50") as prompt:
        line = r"load zipf  [1-9]\d* ops/s  p50 [0-9.]+ ms  p99 [0-9.]+ ms  errors "
        prompt.until(line)
        prompt.run("kill 2")
        prompt.until(r".*errors [1-9]\d* \(total: \d+ UNAVAILABLE")
        prompt.until(line)
        assert prompt.end() == 0


def test_an_in_memory_demo_writes_no_data_files_and_restarts_nodes_empty(tmp: str) -> None:
    with running_demo(tmp, "--in-memory") as demo:
        assert "Nothing is durable: a node that stops loses all of its data." in demo.output
        assert "joined" in demo.run("add")  # The member list now differs from the initial one.
        assert "brings it back empty" in demo.run("kill n2")
        assert "it starts empty" in demo.run("restart n2")
        demo.run_until("status", lambda status: status.startswith("DEGRADED: n2 recovering"))
        demo.run_until("get demo:hello via n2", lambda found: found.startswith("world"))
        files = [path for path in Path(tmp).rglob("*") if path.is_file()]
        assert {path.suffix for path in files} == {".log"}
        demo.run("kill n1 n2 n3 n4")
        assert "starts again without any data" in demo.run("restart n2 n3 n4")
        demo.run_until("get demo:hello", lambda found: found.startswith("(no value)"))
