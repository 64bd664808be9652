"""The names and the contents of the files that are saved from each release.

Each release has a folder here, which `write_fixtures.py` creates and `test_fixtures.py` reads:

    frames.jsonl      one frame per line, with the message that the release decoded from it
    plain.tar.xz      the data directory of a node that was killed, and the keys that it held
    encrypted.tar.xz  the same with encryption at rest and a user, and its master key file
"""

from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct

from dynakv import Client
from dynakv.client.security.credentials import Credentials
from dynakv.codec.frame import Frame
from dynakv.testing import Cluster

FOLDER: Final = Path(__file__).parent
DIRECTORY_KINDS: Final = ("plain", "encrypted")
FRAMES_FILE: Final = "frames.jsonl"
KEYS_FILE: Final = "keys.json"
MASTER_KEY_FILE: Final = "master.key"
ADMIN_PASSWORD: Final = "a password for the fixtures"


class SavedFrame(Struct):
    """A frame with one request or response, and the result of `describe_frame` for it."""

    name: str
    raw: bytes
    content: Any


class SavedKey(Struct):
    """A key of a saved data directory. Its value is None if the key was deleted or has expired."""

    keyspace: str
    key: str
    value: bytes | None
    has_expiry: bool = False


def describe_frame(frame: Frame) -> Any:
    """Return the header and the messages of a decoded frame as JSON values."""
    content = {"header": frame.header, "messages": [*frame.requests, *frame.responses]}
    return msgspec.json.decode(msgspec.json.encode(content))


def single_node(directory: Path, kind: str, **settings: object) -> Cluster:
    """Return an unstarted cluster of one node whose files are in `directory`."""
    if kind == "encrypted":
        settings |= {
            "encryption.master_key_file": directory / MASTER_KEY_FILE,
            "auth.enabled": True,
        }
    return Cluster(1, directory=directory, proxies=False, settings=settings)


def connect(cluster: Cluster, kind: str) -> Client:
    """Return a client of a node of this kind. It retries while the node starts."""
    admin = Credentials(user="admin", password=ADMIN_PASSWORD)
    credentials = admin if kind == "encrypted" else Credentials()
    return cluster.client(credentials=credentials, timeout=60)
