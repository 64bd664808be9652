"""The options and help texts of `dynakv-admin keyspace`. See `cli/admin/keyspace.py`."""

from enum import Enum
from typing import Annotated

import typer

from dynakv.cli.admin.commands.options import Endpoints, IfEpoch
from dynakv.cli.common import terminal
from dynakv.cli.common.formats import Output, OutputOption
from dynakv.errors import UsageError

app = typer.Typer(help="Create, list, alter and drop keyspaces.", no_args_is_help=True)


class LevelChoice(Enum):
    """The values of `--default-level`, as in `ConsistencyLevel` of `core/topology/layout.py`."""

    ONE = "one"
    QUORUM = "quorum"
    ALL = "all"


class ModeChoice(Enum):
    """The values of `--mode`, as in `Mode` of `core/topology/layout.py`."""

    LEADERLESS = "leaderless"
    RAFT = "raft"


Name = Annotated[str, typer.Argument(metavar="NAME", help="The name of the keyspace.")]
Timeout = Annotated[
    str | None,
    typer.Option(
        "--timeout",
        metavar="TIME",
        help="Time limit of the change. [default: $DYNAKV_TIMEOUT, else 10s]",
    ),
]
DefaultLevel = Annotated[
    LevelChoice | None,
    typer.Option("--default-level", help="Consistency level of requests that do not specify one."),
]
DefaultTtl = Annotated[
    str | None,
    typer.Option(
        "--default-ttl",
        metavar="TIME",
        help="TTL of writes that do not specify one, such as 1h. 0 means no expiry.",
    ),
]
RedisDb = Annotated[
    int | None,
    typer.Option(
        "--redis-db", metavar="N", help="Database number for the Redis SELECT command, 1 to 63."
    ),
]


@app.command()
def create(
    name: Name,
    *,
    replicas: Annotated[
        int | None,
        typer.Option("--replicas", "-n", metavar="N", help="Replication factor. [default: 3]"),
    ] = None,
    groups: Annotated[
        int | None,
        typer.Option(
            "--groups",
            metavar="N",
            help="Number of shard groups, a power of two. In Raft mode, one group is faster on a "
            "small cluster, but only more groups can use more nodes. "
            "[default: 256, or 16 in Raft mode]",
        ),
    ] = None,
    hash_tags: Annotated[
        bool,
        typer.Option("--hash-tags", help="Put keys with the same {tag} in the same shard group."),
    ] = False,
    mode: Annotated[
        ModeChoice,
        typer.Option(
            "--mode",
            help="leaderless uses quorums, and the last write wins. raft adds atomic operations "
            "such as compare-and-set.",
        ),
    ] = ModeChoice.LEADERLESS,
    default_level: DefaultLevel = None,
    default_ttl: DefaultTtl = None,
    redis_db: RedisDb = None,
    if_epoch: IfEpoch = None,
    timeout: Timeout = None,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Create an empty keyspace.

    A majority of the nodes must be up. The command returns when every node that is up has stored
    the keyspace on disk. --replicas, --groups, --hash-tags and --mode cannot be changed later.

    Exit codes: 0 done; 1 refused, nothing was done; 3 unknown outcome, check with 'keyspace list';
    4 no node answered, nothing was done; 64 usage error.
    """
    from dynakv.cli.admin import keyspace
    from dynakv.client.keyspaces import build_create_request

    request = build_create_request(
        name,
        replicas=replicas,
        groups=groups,
        hash_tags=hash_tags,
        mode=mode.value,
        default_level=None if default_level is None else default_level.value,
        default_ttl=keyspace.parse_default_ttl(default_ttl),
        redis_db=redis_db,
        if_epoch=if_epoch,
    )
    exit_code = keyspace.send_change(endpoints, "CreateKeyspace", request, timeout, output)
    if exit_code == 0 and mode is ModeChoice.RAFT:
        terminal.print_stderr(keyspace.describe_raft_groups(groups))
    raise typer.Exit(exit_code)


@app.command()
def alter(
    name: Name,
    *,
    default_level: DefaultLevel = None,
    default_ttl: DefaultTtl = None,
    redis_db: RedisDb = None,
    no_redis_db: Annotated[
        bool, typer.Option("--no-redis-db", help="Remove the keyspace's Redis database number.")
    ] = False,
    if_epoch: IfEpoch = None,
    timeout: Timeout = None,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Change a keyspace's defaults or its Redis database number.

    Settings that you do not give keep their values. The exit codes are those of 'keyspace create'.
    """
    from dynakv.cli.admin import keyspace
    from dynakv.client.keyspaces import build_alter_request

    request = build_alter_request(
        name,
        default_level=None if default_level is None else default_level.value,
        default_ttl=keyspace.parse_default_ttl(default_ttl),
        redis_db=redis_db,
        no_redis_db=no_redis_db,
        if_epoch=if_epoch,
    )
    raise typer.Exit(keyspace.send_change(endpoints, "AlterKeyspace", request, timeout, output))


@app.command()
def drop(
    name: Name,
    *,
    yes: Annotated[
        bool, typer.Option("--yes", help="Confirm the deletion. It cannot be undone.")
    ] = False,
    force: Annotated[
        bool, typer.Option("--force", help="Treat the nodes that are down as permanently lost.")
    ] = False,
    if_epoch: IfEpoch = None,
    timeout: Timeout = None,
    output: OutputOption = Output.TABLE,
    endpoints: Endpoints = None,
) -> None:
    """Delete a keyspace and all of its data.

    The nodes free the disk space in the background, and the name can be reused for a new, empty
    keyspace. The keyspace 'default' cannot be dropped.

    Without --force, the command is refused if the nodes that are down could keep serving the
    keyspace on their own. The exit codes are those of 'keyspace create'.
    """
    from dynakv.cli.admin import keyspace
    from dynakv.client.keyspaces import build_drop_request

    if not yes:
        terminal.print_stderr(f"this deletes keyspace {name} and all of its data on every node")
        if force:
            terminal.print_stderr(
                "--force drops the keyspace even if some of its replicas are down. If they are only"
                " partitioned and clients can still reach them, they keep serving its old data."
            )
        raise UsageError("nothing was deleted: add --yes to confirm")
    request = build_drop_request(name, if_epoch=if_epoch, force=force)
    raise typer.Exit(keyspace.send_change(endpoints, "DropKeyspace", request, timeout, output))


@app.command("list")
def list_(*, output: OutputOption = Output.TABLE, endpoints: Endpoints = None) -> None:
    """List all keyspaces.

    The list comes from the first node that answers. The first line says whether all nodes have the
    same list. REPLICAS reads "2 of 3" if there are too few nodes for the requested replication
    factor. LEVEL and TTL are the defaults for requests that do not specify them.
    """
    from dynakv.cli.admin import keyspace

    formatter = keyspace.format_json if output is Output.JSON else keyspace.format_table
    print(formatter(keyspace.fetch_keyspaces(endpoints)))


@app.command()
def show(name: Name, *, output: OutputOption = Output.TABLE, endpoints: Endpoints = None) -> None:
    """Show the settings of one keyspace."""
    from dynakv.cli.admin import keyspace

    formatter = keyspace.format_details_json if output is Output.JSON else keyspace.format_details
    print(formatter(keyspace.find_keyspace(keyspace.fetch_keyspaces(endpoints), name)))
