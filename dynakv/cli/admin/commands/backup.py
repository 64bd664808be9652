"""The options and help texts of `dynakv-admin backup`. See `cli/admin/backup.py`."""

from pathlib import Path
from typing import Annotated, Any, Final

import typer

from dynakv import limits
from dynakv.cli.admin.commands.options import Endpoints, Yes, require_yes, run_and_exit
from dynakv.cli.common import formats
from dynakv.cli.common.formats import Output, OutputOption
from dynakv.client import settings
from dynakv.errors import UsageError

app = typer.Typer(help="Back up and restore the data of the whole cluster.", no_args_is_help=True)

_DEFAULT_RATE: Final = f"{limits.storage.BACKUP_BYTES_PER_SECOND >> 20}MiB"


def _location_option(name: str) -> Any:
    return typer.Option(
        name,
        metavar="URL",
        envvar="DYNAKV_BACKUP_URL",
        help="A directory, or s3://BUCKET/PREFIX with the usual AWS_ environment variables.",
    )


def _keyspace_option() -> Any:
    return typer.Option(
        "--keyspace", "-k", metavar="NAME", help="Only this keyspace; repeatable. [default: all]"
    )


Source = Annotated[str, _location_option("--from")]
BackupId = Annotated[
    str | None, typer.Option("--id", metavar="ID", help="The backup. [default: the newest]")
]
KeyFile = Annotated[
    Path | None,
    typer.Option(
        "--backup-key-file",
        metavar="FILE",
        envvar="DYNAKV_BACKUP_KEY_FILE",
        help="The encryption key of the backup, from 'dynakv encryption create-key'.",
    ),
]
Rate = Annotated[
    str,
    typer.Option(
        "--bytes-per-second",
        metavar="SIZE",
        help="Limit on the uncompressed data transferred each second. 0 means no limit.",
    ),
]
Parallel = Annotated[
    int,
    typer.Option(
        "--parallel",
        metavar="N",
        min=1,
        max=limits.storage.BACKUP_PARALLEL_MAX,
        help="Number of concurrent requests to the cluster.",
    ),
]
KeepLast = Annotated[
    int | None,
    typer.Option(
        "--keep-last",
        metavar="N",
        min=1,
        help="Keep the newest N complete backups, and delete older ones.",
    ),
]
KeepDays = Annotated[
    int,
    typer.Option(
        "--keep-days", metavar="N", min=0, help="Also keep all backups of the last N days."
    ),
]


@app.command()
def create(
    *,
    url: Annotated[str, _location_option("--to")],
    keyspace: Annotated[list[str] | None, _keyspace_option()] = None,
    key_file: KeyFile = None,
    keep_last: KeepLast = None,
    keep_days: KeepDays = 0,
    no_resume: Annotated[
        bool, typer.Option("--no-resume", help="Start a new backup even if one is unfinished.")
    ] = False,
    bytes_per_second: Rate = _DEFAULT_RATE,
    parallel: Parallel = limits.storage.BACKUP_PARALLEL,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Back up the cluster while it serves requests.

    The backup has the settings of the keyspaces, and every write that was acknowledged before it
    began. With --backup-key-file, it is encrypted and also has the users and roles. If the command
    is interrupted, run it again within an hour to resume. With --keep-last, the command prunes old
    backups after the new one is complete.

    Exit codes: 0 the backup is complete; 1 failed; 4 no node answered.
    """
    from dynakv.cli.admin import backup

    run_and_exit(
        backup.create(
            _job_options(endpoints, bytes_per_second, parallel),
            url,
            keyspace or (),
            key_file,
            backup.parse_retention(keep_last, keep_days),
            resume=not no_resume,
            json_output=output is Output.JSON,
        )
    )


@app.command("list")
def list_(*, url: Source, output: OutputOption = Output.TABLE) -> None:
    """List the backups, oldest first.

    This needs neither a cluster nor a key. A backup is "complete" if it has a manifest and all of
    its files have the right size. Only 'backup verify' reads their content.
    """
    from dynakv.cli.admin import backup

    run_and_exit(backup.show(url, json_output=output is Output.JSON))


@app.command()
def verify(*, url: Source, backup_id: BackupId = None, key_file: KeyFile = None) -> None:
    """Read a whole backup and check it, without a cluster.

    Without --backup-key-file, the command checks only the checksums of an encrypted backup.

    Exit codes: 0 intact; 1 damaged, unfinished or unreadable.
    """
    from dynakv.cli.admin import backup

    run_and_exit(backup.verify(url, backup_id, key_file))


@app.command()
def prune(
    *,
    url: Source,
    keep_last: KeepLast = None,
    keep_days: KeepDays = 0,
    backup_id: Annotated[
        str | None, typer.Option("--id", metavar="ID", help="Delete only this backup.")
    ] = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only print what would be deleted.")
    ] = False,
) -> None:
    """Delete old backups.

    --keep-last counts separately for each cluster and for each set of --keyspace options that
    backups were created with. An unfinished backup is deleted once a newer one is complete and it
    can no longer be resumed.
    """
    from dynakv.cli.admin import backup

    retention = backup.parse_retention(keep_last, keep_days)
    selection = retention or backup_id
    if selection is None or (retention and backup_id):
        raise UsageError("give either --keep-last or --id, but not both")
    run_and_exit(backup.prune(url, selection, dry_run=dry_run))


@app.command()
def restore(
    *,
    url: Source,
    backup_id: BackupId = None,
    keyspace: Annotated[list[str] | None, _keyspace_option()] = None,
    new_name: Annotated[
        str | None, typer.Option("--as", metavar="NAME", help="Another name for one keyspace.")
    ] = None,
    groups: Annotated[
        int | None, typer.Option("--groups", metavar="N", help="Another number of shard groups.")
    ] = None,
    replicas: Annotated[
        int | None, typer.Option("--replicas", metavar="N", help="Another replication factor.")
    ] = None,
    replace: Annotated[
        bool, typer.Option("--replace", help="Replace existing keyspaces. Requires --yes.")
    ] = False,
    users: Annotated[
        bool, typer.Option("--users", help="Also restore users and roles, if it is encrypted.")
    ] = False,
    yes: Yes = False,
    key_file: KeyFile = None,
    bytes_per_second: Rate = _DEFAULT_RATE,
    parallel: Parallel = limits.storage.BACKUP_PARALLEL,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Restore keyspaces from a backup into a running cluster of any size.

    Clients see nothing of the backup until all of it has been checked and written. Keys keep their
    expiry times. Every cluster has the keyspace 'default', so a full restore needs --replace even
    in a new cluster. If the command is interrupted, run it again to resume.

    Exit codes: 0 restored; 1 failed; 4 no node answered.
    """
    from dynakv.backup.restore import RestoreOptions
    from dynakv.cli.admin import backup

    if replace:
        require_yes("deletes the current data of every keyspace that it restores", yes=yes)
    run_and_exit(
        backup.restore(
            _job_options(endpoints, bytes_per_second, parallel),
            url,
            backup_id,
            key_file,
            RestoreOptions(keyspace or (), new_name, groups, replicas, replace, users),
            json_output=output is Output.JSON,
        )
    )


def _job_options(endpoints: str | None, bytes_per_second: str, parallel: int) -> Any:
    from dynakv.cli.admin.backup import JobOptions

    rate = formats.parse_size_bytes(bytes_per_second, "--bytes-per-second")
    return JobOptions(settings.endpoints(endpoints), rate, parallel)
