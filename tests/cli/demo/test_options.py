import pytest

from dynakv.cli.common import terminal
from dynakv.cli.server.main import app


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["--nodes", "3", "attach"], "--nodes is an option of 'dynakv demo', not of 'attach'"),
        (["--no-links", "attach"], "--links is an option of 'dynakv demo', not of 'attach'"),
        (["attach", "dir", "--base-port", "1"], "give either DIR or --base-port, not both"),
        (["atach"], "No such command 'atach'"),
        (["--with-load", "bogus"], "'bogus' is not one of 'uniform', 'zipf'"),
        (["--load-rate", "0"], "--load-rate = 0: must be between 1 and 5000 operations/s"),
        (["--once", "--with-load", "zipf"], "cannot be used with --prompt, --links or --with-load"),
        (["--once", "--prompt"], "cannot be used with --prompt, --links or --with-load"),
        (["--once", "--links"], "cannot be used with --prompt, --links or --with-load"),
        (["--in-memory", "--persist", "x"], "--in-memory cannot be used with --persist"),
        (["--in-memory", "attach"], "--in-memory is an option of"),
        (["--load-rate", "5"], "--load-rate = 5: requires --with-load"),
    ],
)
def test_invalid_arguments_give_a_one_line_usage_error(
    words: list[str], text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert terminal.exit_code("dynakv", app, {}, ["demo", *words]) == 64
    output = capsys.readouterr()
    assert output.out == ""
    assert text in output.err
    assert output.err.count("\n") == 1


def test_help_lists_the_options_and_the_attach_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert terminal.exit_code("dynakv", app, {}, ["demo", "--help"]) == 0
    shown = capsys.readouterr().out
    assert "--with-load" in shown
    assert "attach" in shown
