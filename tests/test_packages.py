"""The wheel and the sdist are complete, and the demo runs from each on each Python version.

Each installation uses a new virtual environment and the newest dependencies that `pyproject.toml`
allows, as a user's installation would. It therefore needs a package index.
"""

import os
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from email import message_from_bytes
from pathlib import Path

import pytest

from dynakv import __version__

pytestmark = pytest.mark.nightly

ROOT = Path(__file__).resolve().parents[1]
PYTHON_VERSIONS = ("3.11", "3.12", "3.13")
FILE_NAMES = {
    "wheel": f"dynakv-{__version__}-py3-none-any.whl",
    "sdist": f"dynakv-{__version__}.tar.gz",
}

# This finds a dependency that is not declared, even if the demo does not import it. It also uses
# the dashboard's files and the Lua sandbox, which are not Python modules.
CHECK_INSTALLATION = """
import importlib, pkgutil, socket, sys, urllib.request
import dynakv
from dynakv.testing import Cluster

assert dynakv.__file__.startswith(sys.prefix), dynakv.__file__
for module in pkgutil.walk_packages(dynakv.__path__, "dynakv."):
    if not module.name.endswith((".__main__", ".testing.plugin")):
        importlib.import_module(module.name)

with Cluster(nodes=1, mode="raft") as cluster:
    node = cluster["n1"]
    for path in ("", "dashboard/main.js", "docs/swagger-ui.css", "openapi.json", "metrics"):
        assert urllib.request.urlopen(f"http://{node.http}/{path}").read()
    with socket.create_connection(node.redis.split(":")) as connection:
        connection.sendall(b'EVAL "return 42" 0\\r\\n')
        reply = connection.makefile("rb").readline()
        assert reply == b":42\\r\\n", reply
"""


def run(*command: str | Path, cwd: Path) -> str:
    """Run a command without this checkout's settings, and return its output."""
    environment = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith(("DYNAKV", "PYTHON", "PIP_CONSTRAINT", "VIRTUAL_ENV"))
    }
    done = subprocess.run(
        command, cwd=cwd, env=environment, capture_output=True, check=False, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def tracked_files() -> set[str]:
    return set(run("git", "ls-files", cwd=ROOT).splitlines())


@pytest.fixture(scope="module")
def distributions(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the sdist, and the wheel from that sdist. Return their folder."""
    folder = tmp_path_factory.mktemp("dist")
    run(sys.executable, "-m", "build", "--outdir", folder, cwd=ROOT)
    return folder


@pytest.fixture(scope="module", params=PYTHON_VERSIONS)
def python(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return an interpreter from the PATH, or else install one with micromamba."""
    found = shutil.which(f"python{request.param}")
    # A version manager such as pyenv has commands for inactive versions, which fail.
    if found and subprocess.run([found, "-V"], capture_output=True, check=False).returncode == 0:
        return Path(found)
    if not shutil.which("micromamba"):
        pytest.skip(f"neither python{request.param} nor micromamba is installed")
    folder = tmp_path_factory.mktemp("python")
    options = ["--yes", "--prefix", folder / "prefix", "--channel", "conda-forge"]
    run("micromamba", "create", *map(str, options), f"python={request.param}", cwd=folder)
    return folder / "prefix/bin/python"


def test_the_wheel_has_exactly_the_files_of_the_package(distributions: Path) -> None:
    with zipfile.ZipFile(distributions / FILE_NAMES["wheel"]) as wheel:
        names = {name for name in wheel.namelist() if ".dist-info/" not in name}
    assert names == {name for name in tracked_files() if name.startswith("dynakv/")}


def test_the_sdist_has_exactly_the_files_of_the_repository(distributions: Path) -> None:
    with tarfile.open(distributions / FILE_NAMES["sdist"]) as sdist:
        names = {name.partition("/")[2] for name in sdist.getnames()}
    assert names == tracked_files() | {"PKG-INFO"}


def test_the_metadata_names_the_python_versions_and_all_licenses(distributions: Path) -> None:
    with zipfile.ZipFile(distributions / FILE_NAMES["wheel"]) as wheel:
        metadata = message_from_bytes(wheel.read(f"dynakv-{__version__}.dist-info/METADATA"))
    classifiers = {f"Programming Language :: Python :: {version}" for version in PYTHON_VERSIONS}
    assert classifiers <= set(metadata.get_all("Classifier", ()))
    licenses = {name for name in tracked_files() if re.search(r"\bLICENSE\b", name)}
    assert set(metadata.get_all("License-File", ())) == licenses


@pytest.mark.parametrize("kind", FILE_NAMES)
def test_a_clean_installation_runs_the_demo(
    distributions: Path, python: Path, kind: str, tmp_path: Path
) -> None:
    programs = tmp_path / "venv/bin"
    run(python, "-m", "venv", "venv", cwd=tmp_path)
    package = distributions / FILE_NAMES[kind]
    run(programs / "pip", "install", "--no-compile", package, cwd=tmp_path)
    for program in ("dynakv", "dynakv-admin", "dynakv-cli"):
        assert __version__ in run(programs / program, "--version", cwd=tmp_path)
    output = run(programs / "dynakv", "demo", "--once", "--base-port", "0", cwd=tmp_path)
    assert "get demo:hello via n2: world" in output
    run(programs / "python", "-c", CHECK_INSTALLATION, cwd=tmp_path)
    shutil.rmtree(tmp_path / "venv")  # Each one takes some hundred MiB.
