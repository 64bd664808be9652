"""Parsers for the files in `deploy/`, shared by the tests."""

import shlex
from collections import defaultdict
from pathlib import Path
from typing import Any

import yaml

from dynakv.server.config.schema import ServerConfig

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
Instruction = tuple[str, str]  # the upper-case keyword, and its arguments


def instructions() -> list[Instruction]:
    """Return the Dockerfile's instructions, with continuation lines joined and no comments."""
    lines = (DEPLOY / "Dockerfile").read_text().splitlines()
    text = "\n".join(line for line in lines if not line.lstrip().startswith("#"))
    joined = text.replace("\\\n", " ").splitlines()
    parts = [line.strip().partition(" ") for line in joined if line.strip()]
    return [(word.upper(), " ".join(rest.split())) for word, _, rest in parts]


def image_environment() -> dict[str, str]:
    """Return the variables that the Dockerfile sets with ENV."""
    words = [w for word, rest in instructions() if word == "ENV" for w in shlex.split(rest)]
    return dict(word.split("=", 1) for word in words)


def compose() -> dict[str, Any]:
    """Return the contents of compose.yaml, with YAML merge keys resolved."""
    loaded = yaml.safe_load((DEPLOY / "compose.yaml").read_text())
    assert isinstance(loaded, dict)
    return loaded


def assert_secure(config: ServerConfig) -> None:
    """Assert that TLS, authentication, the audit log and encryption at rest are all on."""
    assert not config.insecure
    assert config.tls.cert_file is not None
    assert config.auth.enabled
    assert config.audit.file is not None
    assert config.encryption.master_key_file is not None


def unit() -> dict[str, dict[str, list[str]]]:
    """Return the systemd unit as {section: {key: values}}."""
    found: dict[str, dict[str, list[str]]] = defaultdict(lambda: defaultdict(list))
    section = ""
    for line in (DEPLOY / "dynakv@.service").read_text().splitlines():
        if line.startswith("["):
            section = line.strip("[]")
        elif line and not line.startswith("#"):
            key, _, value = line.partition("=")
            found[section][key].append(value)
    return found
