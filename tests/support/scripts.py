"""Python programs that need a process of their own, because they fork or patch it."""

import os
import subprocess
import sys


def run_script(script: str, **variables: str) -> list[str]:
    """Run a program with additional environment variables, and return the lines that it prints."""
    done = subprocess.run(
        [sys.executable, "-u", "-W", "ignore", "-c", script],
        capture_output=True,
        text=True,
        check=False,
        timeout=100,
        env={**os.environ, **variables},
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()
