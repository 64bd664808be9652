"""The `dynakv encryption` commands, which manage the master key file of encryption at rest."""

import json
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dynakv.cli.common import terminal
from dynakv.cli.common.formats import Output, OutputOption
from dynakv.errors import StorageError

if TYPE_CHECKING:
    from dynakv.security.encryption import MasterKeys

app = typer.Typer(help="Manage the master key of encryption at rest.", no_args_is_help=True)

MasterKeyFile = Annotated[
    Path | None,
    typer.Option(
        "--master-key-file",
        metavar="FILE",
        envvar="DYNAKV__ENCRYPTION__MASTER_KEY_FILE",
        help="The node's master key file, if it uses encryption at rest.",
    ),
]
_KeyFile = Annotated[Path, typer.Argument(metavar="FILE", help="The master key file.")]


def load_master_keys(path: Path | None) -> "MasterKeys | None":
    """Return the keys that `--master-key-file` names, if any. Raises EncryptionKeyError."""
    from dynakv.security.encryption import MasterKeys

    return None if path is None else MasterKeys.load(path)


@app.command()
def create_key(file: _KeyFile) -> None:
    """Create a master key file. An existing file is never overwritten."""
    from dynakv.security.encryption import create_master_key

    key = create_master_key(file)
    terminal.print_stderr(
        f"Created master key {key.key_id} in {file}. Use it as a node's"
        " encryption.master_key_file, or as the --backup-key-file of backups.\n"
        "Keep a copy in a safe place, because nothing that it encrypts can be read without it."
    )


@app.command()
def rotate_key(file: _KeyFile) -> None:
    """Add a new master key to a file. Running nodes switch to it within seconds.

    The file keeps the older keys, which stopped nodes and older snapshots still need.
    """
    from dynakv.security.encryption import rotate_master_key

    key = rotate_master_key(file)
    terminal.print_stderr(f"The current master key is now {key.key_id}. Back up {file} again.")


@app.command()
def status(
    paths: Annotated[
        list[Path], typer.Argument(metavar="PATH...", help="Data directories or snapshots.")
    ],
    output: OutputOption = Output.TABLE,
) -> None:
    """Show which master key each data directory or snapshot needs. The node may be running."""
    for path in paths:
        try:
            data_key, master_keys = _read_key_ids(path)
        except OSError as error:
            raise StorageError(f"{path} cannot be read: {error.strerror}") from None
        if output is Output.JSON:
            print(json.dumps({"path": str(path), "data_key": data_key, "master_keys": master_keys}))
        elif data_key is None:
            print(f"{path}: not encrypted")
        else:
            needed = " or ".join(master_keys) or "unknown"
            print(f"{path}: encrypted, master key {needed}, data key {data_key}")


def _read_key_ids(path: Path) -> tuple[str | None, list[str]]:
    """Return the IDs of the data key, which is None without encryption, and of its master keys."""
    from dynakv.security.encryption import PUBLIC_KEY, parse_key_id
    from dynakv.storage import data_key
    from dynakv.storage.sqlite.directory import DATABASE

    database = path / DATABASE if path.is_dir() else path
    key_id = data_key.read_key_id(database)
    if key_id is None:
        raise StorageError(f"{database} is missing or damaged, or is not a DynaKV database")
    if key_id == PUBLIC_KEY.key_id:
        return None, []
    if path.is_dir():
        found = [data_key.read_key_id(path / name) for name in data_key.KEY_FILES]
    else:
        found = [parse_key_id(data_key.read_wrapped_key(path))]
    return key_id, list(dict.fromkeys(filter(None, found)))
