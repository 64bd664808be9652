"""Run the examples of the how-to guides and the operations pages, and load their configurations.

Every command of a block must succeed. Its output is checked only if the page shows it. The tests
replace what the test machine does not have, such as host names and paths under /etc.
"""

import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from dynakv.cli.common import terminal
from dynakv.cli.server.main import app as server
from dynakv.server.ports import free_ports
from tests.docs.pages import ROOT, Block, parse_blocks, shift_ports
from tests.docs.test_commands import PAGES
from tests.docs.test_tutorial import Reader, free_base, reader
from tests.support.programs import needs

WAIT_UNTIL_HEALTHY = "dynakv-admin status --wait-for healthy --timeout 100s"
STOP_JOBS = "kill $(jobs -p); wait"


def examples(name: str, base: int, replacements: dict[str, str] | None = None) -> list[Block]:
    """Return the runnable blocks and the `toml` blocks of a page, with the replacements made."""
    text = (ROOT / "docs" / name).read_text()
    for old, new in (replacements or {}).items():
        assert old in text, f"{name} does not contain {old!r}"
        text = text.replace(old, new)
    blocks = parse_blocks(shift_ports(text, base))
    return [block for block in blocks if block.runs or block.language == "toml"]


def run(page: Reader, *steps: Block | str) -> None:
    """Run blocks of a page and shell commands of the test. Any command that fails is an error."""
    for step in steps:
        block = Block("sh", step, 0, "", runs=True) if isinstance(step, str) else step
        text = f"set -e\n{block.text}" if block.language == "sh" else block.text
        page.run(replace(block, text=text, expected_output=block.expected_output or "..."))


def in_background(block: Block) -> Block:
    """Return a block whose last command, a server, runs in the background and logs to a file."""
    return replace(block, text=f"{block.text.rstrip()} > server.log 2>&1 &\n")


def single_node_environment(base: int) -> str:
    """Return the command that moves a single node and its clients from the default ports."""
    return shift_ports(
        "export DYNAKV__LISTEN__CLIENT=127.0.0.1:50051 DYNAKV__LISTEN__PEER=127.0.0.1:50151 "
        "DYNAKV_ENDPOINTS=127.0.0.1:50051",
        base,
    )


@pytest.mark.parametrize(
    "text",
    [
        pytest.param(block.text, id=f"{page.relative_to(ROOT)}:{block.line}")
        for page in PAGES
        for block in parse_blocks(page.read_text())
        if block.language == "toml"
    ],
)
def test_a_documented_configuration_is_valid(
    text: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = tmp_path / "dynakv.toml"
    file.write_text(text)
    # The blocks are excerpts, so the test supplies the settings that they depend on.
    monkeypatch.setenv("DYNAKV__AUTH__ENABLED", "true")
    words = ["config", "check", "--config", str(file), "--node-id", "n1", "--insecure"]
    assert terminal.exit_code("dynakv", server, {}, words) == 0


@pytest.mark.nightly
@needs("redis-cli")
def test_the_redis_page() -> None:
    base = free_base()
    start, *commands = examples("how-to/redis.md", base)
    # The page shows the format that redis-cli uses on a terminal.
    terminal_format = 'redis-cli() { command redis-cli --no-raw "$@"; }'
    with reader(base, demo_runs=False) as page:
        run(page, single_node_environment(base), terminal_format)
        run(page, in_background(start), WAIT_UNTIL_HEALTHY, *commands, STOP_JOBS)


@pytest.mark.nightly
def test_the_load_testing_page() -> None:
    base = free_base()
    short = "--rounds 1 --seconds 0.2 --keys 200"
    replacements = {
        "loadtest --systems": f"loadtest {short} --systems",
        "loadtest --endpoints": f"loadtest {short} --endpoints",
        "-t 20s": "-t 3s",
    }
    with reader(base, demo_runs=True) as page:
        run(page, f"ln -s '{ROOT}/loadtest' .", WAIT_UNTIL_HEALTHY)
        run(page, *examples("how-to/load.md", base, replacements))
        run(page, "test -s build/performance.svg")


@pytest.mark.nightly
@needs("openssl")
def test_the_authentication_page() -> None:
    base = free_base()
    _, reset_admin, connect, create_user = examples(
        "operations/authentication.md", base, {"db1.example.com": "localhost"}
    )
    setup = """
        dynakv cert create-ca --ca-key ca.key
        dynakv cert create-node n1 --ca-key ca.key
        echo first-password > admin.password
        echo second-password > new-password
        export DYNAKV__AUTH__ENABLED=true DYNAKV__AUTH__ADMIN_PASSWORD_FILE=admin.password
        export DYNAKV_CA_FILE=certs/ca.crt DYNAKV_USER=admin DYNAKV_PASSWORD_FILE=admin.password
    """
    start = "dynakv start --data-dir data/n1 --certs-dir certs > server.log 2>&1 &"
    with reader(base, demo_runs=False) as page:
        run(page, single_node_environment(base), setup, start, WAIT_UNTIL_HEALTHY, STOP_JOBS)
        run(page, reset_admin, start, wait_for_event("admin_reset"))
        run(page, "export DYNAKV_PASSWORD_FILE=new-password", create_user, connect, STOP_JOBS)


def wait_for_event(event: str) -> str:
    """Return the command that waits until the server in the background has logged an event."""
    return f"until grep -qs '\"{event}\"' server.log; do kill -0 $!; sleep 0.2; done"


@pytest.mark.nightly
def test_the_encryption_page() -> None:
    base = free_base()
    create_key, config, rotate_key, status = examples(
        "operations/encryption.md", base, {"/etc/dynakv/": "etc/"}
    )
    start = "dynakv start --config dynakv.toml --data-dir data/n1 > server.log 2>&1 &"
    with reader(base, demo_runs=False) as page:
        run(page, single_node_environment(base), "mkdir etc", create_key)
        run(page, f"cat > dynakv.toml <<'END'\n{config.text}END", start, WAIT_UNTIL_HEALTHY)
        run(page, "dynakv-admin snapshot create --wait")
        run(page, rotate_key, wait_for_event("master_key_rotated"))
        run(page, status, STOP_JOBS)


@pytest.mark.nightly
@needs("prometheus", "openssl", "curl")
def test_the_monitoring_page(tmp_path: Path) -> None:
    base = free_base()
    address = f"127.0.0.1:{free_ports(1)[0]}"
    (start,) = examples("operations/monitoring.md", base, {"127.0.0.1:9090": address})
    config = shutil.copytree(ROOT / "deploy/monitoring", tmp_path / "monitoring") / "prometheus.yml"
    config.write_text(shift_ports(config.read_text(), base).replace("15s", "1s"))
    wait_for_three_targets = f"""
        until curl -sg 'http://{address}/api/v1/query?query=sum(up)' | grep '"3"'; do
            kill -0 $!; sleep 0.5
        done
    """
    with reader(base, demo_runs=False) as page:
        printed = page.start_demo("dynakv demo --secure").splitlines()
        run(page, *(line for line in printed if line.startswith("export ")))
        run(page, f"HOME=$PWD; ln -s '{tmp_path}' deploy", in_background(start))
        run(
            page, wait_for_three_targets, f"curl -s {address}/api/v1/rules | grep DynaKV", STOP_JOBS
        )


@pytest.mark.nightly
def test_the_ring_page() -> None:
    base = free_base()
    replacements = {
        "10.0.0.4:50051": "127.0.0.1:50054",
        "10.0.0.4:50151": "127.0.0.1:50154",
        "10.0.0.1:": "127.0.0.1:",
    }
    start, change, what_if, _ = examples("operations/ring.md", base, replacements)
    wait_for_new_members = """
        until [ "$(dynakv-admin ring | awk '/^UP/ {printf $2}')" = n1n3n4 ]; do sleep 0.5; done
    """
    with reader(base, demo_runs=True) as page:
        run(page, in_background(start), wait_for_event("join_awaiting_approval"))
        run(page, change, wait_for_new_members, what_if, STOP_JOBS)
