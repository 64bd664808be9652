"""Tests of `python -m loadtest`."""

import re
import shutil
from pathlib import Path

import pytest

from loadtest.benchmarks import compare
from loadtest.harness.generator import Result
from loadtest.report import tables

PAGES = ("README.md", "docs/concepts/performance.md")


@pytest.mark.slow
def test_every_installed_system_is_measured_without_a_failure(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    chart = tmp_path / "chart.svg"
    compare.main(f"--clients 4 --rounds 1 --seconds 0.2 --keys 50 --chart {chart}".split())
    measured = re.findall(r"^\|[^|]+\| (\S.*?) +\| +[1-9].* 0 \|$", capsys.readouterr().out, re.M)
    others = [program for program in ("etcd", "redis-server") if shutil.which(program)]
    assert measured == ["gRPC", "Redis API", "Raft, 1 group", "Raft, 16 groups", *others] * 2
    assert "get, 4 clients" in chart.read_text()


def test_update_docs_replaces_only_the_results_of_the_real_pages(tmp_path: Path) -> None:
    (tmp_path / "docs/concepts").mkdir(parents=True)
    for page in PAGES:
        shutil.copy(compare.ROOT / page, tmp_path / page)
    rows = tables.summarize("put", {"gRPC": [Result(1, 1.0, 0.0, [1.0] * 4_321)]})
    compare.update_docs(tmp_path, "Measured today.", rows)
    for page in PAGES:
        old, new = (compare.ROOT / page).read_text(), (tmp_path / page).read_text()
        assert "4,321" in new
        assert new.count("Measured ") == 1
        assert tables.replace_results(new, "") == tables.replace_results(old, "")
    assert "4,321" in (tmp_path / "docs/concepts/performance.svg").read_text()


def test_failed_requests_make_the_command_fail(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    failed = Result(1, 1.0)
    failed.failures["UNAVAILABLE"] += 1
    monkeypatch.setattr(compare, "write_keys", lambda *_: None)
    monkeypatch.setattr(compare, "measure", lambda *_, **__: failed)
    with pytest.raises(SystemExit, match="Some requests failed"):
        compare.main(["--endpoints", "127.0.0.1:1", "--chart", str(tmp_path / "chart.svg")])


def test_an_unreachable_cluster_is_an_error_message() -> None:
    with pytest.raises(SystemExit, match="The benchmark failed"):
        compare.main(["--endpoints", "127.0.0.1:1"])


@pytest.mark.parametrize("option", ["--clients", "--rounds", "--seconds", "--keys", "--endpoints"])
def test_invalid_options_are_rejected(option: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        compare.main([option, ":0" if option == "--endpoints" else "0"])
    assert option in capsys.readouterr().err.splitlines()[-1]
