"""The commands and flags of `dynakv`, which runs a node or a local demo cluster.

Each command imports its implementation when it runs, so that `--help` and shell completion are
fast.

Exit codes: 0 for success, 1 if the command failed or the node could not start, 64 for a usage or
configuration error, and 70 if the node halted after a disk failure or an internal error, or if its
corrupt data directory needs an operator.
"""

# The parameters only declare the flags. `_flags` reads their values from the typer context.
# ruff: noqa: ARG001

import os
from enum import Enum
from pathlib import Path
from typing import Annotated, NoReturn

import typer

from dynakv.cli.common import terminal
from dynakv.cli.server import cert, encryption
from dynakv.cli.server.encryption import MasterKeyFile, load_master_keys
from dynakv.errors import EXIT_SOFTWARE, OperatorNeededError, UsageError

app = terminal.create_app(
    "dynakv",
    "DynaKV: a replicated key-value store with leaderless and Raft keyspaces.\n\n"
    "This program runs nodes. Start with 'dynakv demo'. Use dynakv-cli to read and write keys, "
    "and dynakv-admin to inspect and manage a cluster.",
)
config_app = typer.Typer(help="Check or show a configuration.", no_args_is_help=True)
app.add_typer(config_app, name="config")
app.add_typer(cert.app, name="cert")
app.add_typer(encryption.app, name="encryption")
demo_app = typer.Typer()
app.add_typer(demo_app, name="demo")


class OutputFormat(Enum):
    """The output format of `dynakv config show`."""

    TOML = "toml"
    JSON = "json"


class KeyDistribution(Enum):
    """The key distribution of the demo's background load."""

    UNIFORM = "uniform"
    ZIPF = "zipf"


class KeyspaceMode(Enum):
    """The mode of the keyspace `default` in a new cluster."""

    LEADERLESS = "leaderless"
    RAFT = "raft"


ConfigFile = Annotated[
    Path | None,
    typer.Option(
        "--config",
        "-c",
        metavar="FILE",
        envvar="DYNAKV_CONFIG",  # The container image's health check also reads this variable.
        help="TOML configuration file.",
    ),
]
NodeId = Annotated[
    str | None, typer.Option("--node-id", metavar="ID", help="ID of this node. Default: n1.")
]
DataDir = Annotated[
    str | None,
    typer.Option(
        "--data-dir", metavar="DIR", help="Directory for this node's data. Default: dynakv-data."
    ),
]
Cluster = Annotated[
    str | None,
    typer.Option(
        "--cluster",
        metavar="ID=HOST:PORT[,ZONE],...",
        help=(
            "Initial members of a new cluster, with their peer addresses. Must be the same on "
            "every node."
        ),
    ),
]
ClusterName = Annotated[
    str | None,
    typer.Option(
        "--cluster-name",
        metavar="NAME",
        help="Name that distinguishes a new cluster from others with the same initial members.",
    ),
]
Mode = Annotated[
    KeyspaceMode | None,
    typer.Option(
        "--mode",
        help=(
            "Mode of the default keyspace of a new cluster. With raft, it is linearizable and "
            "supports counters, locks and transactions. Must be the same on every node, and "
            "cannot be changed later. Default: leaderless."
        ),
    ),
]
Join = Annotated[
    str | None,
    typer.Option(
        "--join",
        metavar="HOST:PORT,...",
        help="Join a running cluster. Give the peer addresses of one or more of its members.",
    ),
]
Auto = Annotated[
    bool, typer.Option("--auto", help="With --join, do not wait for an operator's approval.")
]
ListenClient = Annotated[
    str | None,
    typer.Option(
        "--listen-client",
        metavar="HOST:PORT",
        help="Address for gRPC clients. Default: 127.0.0.1:50051.",
    ),
]
ListenPeer = Annotated[
    str | None,
    typer.Option(
        "--listen-peer",
        metavar="HOST:PORT",
        help=(
            "Address for connections from other nodes. Default: this node's address in the "
            "member list."
        ),
    ),
]
Advertise = Annotated[
    str | None,
    typer.Option(
        "--advertise",
        metavar="HOST:PORT",
        help="Address that other nodes should dial, if it differs from --listen-peer.",
    ),
]
ListenRedis = Annotated[
    str | None,
    typer.Option(
        "--listen-redis",
        metavar="HOST:PORT",
        help="Address for Redis clients. Default: the Redis API is disabled.",
    ),
]
ListenHttp = Annotated[
    str | None,
    typer.Option(
        "--listen-http",
        metavar="HOST:PORT",
        help="Address for the HTTP API, the metrics and the dashboard. Default: disabled.",
    ),
]
AdvertiseClient = Annotated[
    str | None,
    typer.Option(
        "--advertise-client",
        metavar="HOST:PORT",
        help="Address that gRPC clients should dial, if it differs from --listen-client.",
    ),
]
AdvertiseRedis = Annotated[
    str | None,
    typer.Option(
        "--advertise-redis",
        metavar="HOST:PORT",
        help="Address that Redis clients should dial, if it differs from --listen-redis.",
    ),
]
AdvertiseHttp = Annotated[
    str | None,
    typer.Option(
        "--advertise-http",
        metavar="HOST:PORT",
        help="Address that HTTP clients should dial, if it differs from --listen-http.",
    ),
]
PeerVia = Annotated[
    str | None,
    typer.Option(
        "--peer-via",
        metavar="ID=HOST:PORT,...",
        help=(
            "Dial these peers at other addresses than in the member list, for example through a "
            "tunnel."
        ),
    ),
]
Zone = Annotated[
    str | None,
    typer.Option(
        "--zone", metavar="NAME", help="Zone (failure domain) of this node, such as a rack."
    ),
]
Region = Annotated[
    str | None, typer.Option("--region", metavar="NAME", help="Region of this node.")
]
Weight = Annotated[
    int | None,
    typer.Option(
        "--weight",
        metavar="N",
        help="Relative share of the data that this node stores; 0 for none. Default: 1.",
    ),
]
CertsDir = Annotated[
    str | None,
    typer.Option(
        "--certs-dir",
        metavar="DIR",
        help="Turn on TLS with ca.crt, node.ID.crt and node.ID.key from this directory.",
    ),
]
Insecure = Annotated[
    bool,
    typer.Option(
        "--insecure",
        help="Allow non-loopback listen addresses even without TLS or without authentication.",
    ),
]

Secure = Annotated[
    bool,
    typer.Option(
        "--secure", help="Turn on TLS, authentication, the audit log and encryption at rest."
    ),
]
WithLoad = Annotated[
    KeyDistribution | None,
    typer.Option(
        "--with-load",
        help="Run a background load with this key distribution, and show live statistics.",
    ),
]
LoadRate = Annotated[
    int | None,
    typer.Option(
        "--load-rate", metavar="N", help="Operations per second for --with-load. [default: 500]"
    ),
]
Prompt = Annotated[
    bool | None,
    typer.Option(
        "--prompt/--no-prompt",
        help="Read interactive commands from stdin. [default: if stdin is a terminal]",
    ),
]
Links = Annotated[
    bool | None,
    typer.Option(
        "--links/--no-links",
        help=(
            "Route node-to-node traffic through proxies, which the partition and slow commands "
            "need. [default: if there is a prompt]"
        ),
    ),
]


@app.command()
def start(
    ctx: typer.Context,
    config: ConfigFile = None,
    node_id: NodeId = None,
    data_dir: DataDir = None,
    cluster: Cluster = None,
    cluster_name: ClusterName = None,
    mode: Mode = None,
    join: Join = None,
    auto: Auto = False,
    listen_client: ListenClient = None,
    listen_peer: ListenPeer = None,
    advertise: Advertise = None,
    listen_redis: ListenRedis = None,
    listen_http: ListenHttp = None,
    advertise_client: AdvertiseClient = None,
    advertise_redis: AdvertiseRedis = None,
    advertise_http: AdvertiseHttp = None,
    peer_via: PeerVia = None,
    zone: Zone = None,
    region: Region = None,
    weight: Weight = None,
    certs_dir: CertsDir = None,
    insecure: Insecure = False,
    until_stdin_closes: Annotated[bool, typer.Option("--until-stdin-closes", hidden=True)] = False,
) -> None:
    """Run one node until it receives SIGTERM or SIGINT.

    Without --cluster or --join, the node forms a single-node cluster. With --join, it joins a
    running cluster once an operator approves it (dynakv-admin join), or immediately with --auto.
    The members are stored in the data directory, so the same command also restarts the node.

    Every flag can also be set in the configuration file or as an environment variable, such as
    DYNAKV__NODE__ID. SIGHUP reloads the log level and the certificates.
    """
    from dynakv.server.config.load import load
    from dynakv.server.process import run_node

    code = run_node(lambda: load(config, _flags(ctx)).config, until_stdin_closes=until_stdin_closes)
    raise typer.Exit(code)


@app.command()
def restore(
    *,
    data_dir: Annotated[
        Path, typer.Option("--data-dir", metavar="DIR", help="Data directory of the stopped node.")
    ],
    snapshot: Annotated[
        Path,
        typer.Option("--snapshot", metavar="FILE", help="A snapshot that was taken on this node."),
    ],
    discard_old: Annotated[
        bool,
        typer.Option(
            "--discard-old", help="Delete the old database instead of keeping it. Requires --yes."
        ),
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Confirm --discard-old.")] = False,
    master_key_file: MasterKeyFile = None,
) -> None:
    """Replace a stopped node's database with a snapshot.

    The old database is kept in a separate directory. After the next start the node accepts writes,
    but it serves reads for a token range only once it has repaired that range from enough other
    replicas. Writes acknowledged after the snapshot are therefore not lost, and deleted keys do not
    reappear.
    """

    if discard_old and not yes:
        raise UsageError("--discard-old cannot be undone; add --yes to confirm")
    from dynakv.cli.server.restore import run_restore

    run_restore(data_dir, snapshot, load_master_keys(master_key_file), discard=discard_old)


@app.command()
def salvage(
    *,
    data_dir: Annotated[
        Path, typer.Option("--data-dir", metavar="DIR", help="Data directory of the stopped node.")
    ],
    master_key_file: MasterKeyFile = None,
) -> None:
    """Salvage the intact data of a corrupt database.

    This replaces a stopped node's database with a copy of everything in it that still verifies.
    A node normally does this by itself, and names this command when it does not. After the next
    start, the node repairs the damaged shard groups from other replicas and then deletes the
    damaged files.
    """
    from dynakv.cli.server.salvage import run_salvage

    run_salvage(data_dir, load_master_keys(master_key_file))


@app.command()
def reset_admin(
    *,
    data_dir: Annotated[
        Path, typer.Option("--data-dir", metavar="DIR", help="Data directory of a stopped node.")
    ],
    password_file: Annotated[
        Path, typer.Option("--password-file", metavar="FILE", help="File with the new password.")
    ],
    master_key_file: MasterKeyFile = None,
) -> None:
    """Reset the password of the user `admin`.

    This also gives the user the role `admin`, and creates the user if it does not exist.

    Run this on any one member while it is stopped. The node commits the change for the whole
    cluster after its next start. All other users and roles are kept.
    """
    from dynakv.security.passwords import hash_password, read_secret_file
    from dynakv.server.first_admin import request_admin_reset

    password_hash = hash_password(read_secret_file(password_file))
    request_admin_reset(data_dir, password_hash, load_master_keys(master_key_file))
    terminal.print_stderr(
        "Now start the node. The new password is valid once the node logs `admin_reset`."
    )


@app.command()
def unsafe_recover(
    *,
    data_dir: Annotated[
        Path,
        typer.Option(
            "--data-dir", metavar="DIR", help="Data directory of a stopped surviving node."
        ),
    ],
    lost: Annotated[
        str | None,
        typer.Option(
            "--lost",
            metavar="ID,...",
            help="IDs of the permanently lost nodes. Use this on the first survivor.",
        ),
    ] = None,
    layout: Annotated[
        Path | None,
        typer.Option(
            "--layout",
            metavar="FILE",
            help=(
                "The new cluster metadata, as written by the first survivor. Use this on all "
                "other survivors."
            ),
        ),
    ] = None,
    accept_loss: Annotated[
        bool,
        typer.Option(
            "--accept-loss",
            help="Apply the recovery and accept the data loss. This cannot be undone.",
        ),
    ] = False,
    master_key_file: MasterKeyFile = None,
) -> None:
    """Recover a cluster that has permanently lost its quorum. This can lose data.

    Stop all surviving nodes first. With --lost, the command only reports which data may be lost.
    Add --accept-loss to create a new layout (the cluster's members and replica placement) that
    contains only the survivors. Then apply that layout on every other survivor with --layout. The
    survivors form a new cluster, which rejects a lost node if it ever returns. If a majority is
    still available, use `dynakv-admin remove` instead.
    """

    from dynakv.cli.server.unsafe_recovery import run_unsafe_recovery

    run_unsafe_recovery(
        data_dir, lost, layout, load_master_keys(master_key_file), accept_loss=accept_loss
    )


@demo_app.callback(invoke_without_command=True)
def demo(
    ctx: typer.Context,
    nodes: Annotated[
        int | None, typer.Option("--nodes", "-n", metavar="N", help="Number of nodes. [default: 3]")
    ] = None,
    persist: Annotated[
        Path | None,
        typer.Option(
            "--persist",
            metavar="DIR",
            help="Keep the data in this directory and reuse it on the next run.",
        ),
    ] = None,
    in_memory: Annotated[
        bool,
        typer.Option("--in-memory", help="Write no data files. Nothing is durable."),
    ] = False,
    base_port: Annotated[
        int | None,
        typer.Option(
            "--base-port",
            metavar="P",
            help=(
                "Node i listens on port P+i for clients and P+100+i for peers. Use 0 to pick free "
                "ports. [default: 50050]"
            ),
        ),
    ] = None,
    mode: Mode = None,
    secure: Secure = False,
    with_load: WithLoad = None,
    load_rate: LoadRate = None,
    prompt: Prompt = None,
    links: Links = None,
    once: Annotated[
        bool, typer.Option("--once", help="Write and read one key, show the ring, and exit.")
    ] = False,
) -> None:
    """Run a local cluster to try DynaKV.

    The cluster has the leaderless keyspace 'default' and the Raft keyspace 'strong', which are
    Redis databases 0 and 1. Each node is a separate process, and Ctrl-C stops them all. On a
    terminal, the demo opens a prompt where you can read and write keys, and kill, restart, pause,
    partition or slow down nodes. Type 'help' there for the list of commands.
    """
    if ctx.invoked_subcommand is not None:
        # An omitted flag is None, except for the switches, which are False.
        switches = ("once", "in_memory", "secure")
        given = [p for p in ctx.params if ctx.params[p] is not (False if p in switches else None)]
        if given:
            flag = "--" + given[0].replace("_", "-")
            raise UsageError(
                f"{flag} is an option of 'dynakv demo', not of '{ctx.invoked_subcommand}'"
            )
        return
    from dynakv.cli.demo.load import Distribution
    from dynakv.cli.demo.main import DemoOptions, run_demo

    load = None if with_load is None else Distribution(with_load.value)
    name = None if mode is None else mode.value
    options = DemoOptions(
        nodes, persist, base_port, once, prompt, links, load, load_rate, in_memory, secure, name
    )
    raise typer.Exit(run_demo(options))


@demo_app.command("attach")
def demo_attach(
    directory: Annotated[
        Path | None, typer.Argument(metavar="[DIR]", help="The demo's --persist directory.")
    ] = None,
    base_port: Annotated[
        int | None,
        typer.Option(
            "--base-port",
            metavar="P",
            help="Base port of the demo. Needed only if several demos are running.",
        ),
    ] = None,
) -> None:
    """Open the prompt of a running demo in this terminal."""
    from dynakv.cli.demo.attach import attach

    if directory is not None and base_port is not None:
        raise UsageError("give either DIR or --base-port, not both")
    raise typer.Exit(attach(base_port, directory))


@config_app.command("check")
def config_check(
    ctx: typer.Context,
    config: ConfigFile = None,
    node_id: NodeId = None,
    data_dir: DataDir = None,
    cluster: Cluster = None,
    cluster_name: ClusterName = None,
    mode: Mode = None,
    join: Join = None,
    auto: Auto = False,
    listen_client: ListenClient = None,
    listen_peer: ListenPeer = None,
    advertise: Advertise = None,
    listen_redis: ListenRedis = None,
    listen_http: ListenHttp = None,
    advertise_client: AdvertiseClient = None,
    advertise_redis: AdvertiseRedis = None,
    advertise_http: AdvertiseHttp = None,
    peer_via: PeerVia = None,
    zone: Zone = None,
    region: Region = None,
    weight: Weight = None,
    certs_dir: CertsDir = None,
    insecure: Insecure = False,
) -> None:
    """Validate a configuration without starting a node. Exit with code 64 if it is invalid."""
    from dynakv.server.config.load import load

    settings = load(config, _flags(ctx)).config
    count = len(settings.cluster.members)
    summary = f"{count} member{'s'[: count != 1]}"
    if settings.cluster.join:
        summary = f"the node joins a cluster, whose members must reach it at {settings.advertised}"
    terminal.print_stderr(f"configuration is valid: {summary}")


@config_app.command("show")
def config_show(
    ctx: typer.Context,
    config: ConfigFile = None,
    node_id: NodeId = None,
    data_dir: DataDir = None,
    cluster: Cluster = None,
    cluster_name: ClusterName = None,
    mode: Mode = None,
    join: Join = None,
    auto: Auto = False,
    listen_client: ListenClient = None,
    listen_peer: ListenPeer = None,
    advertise: Advertise = None,
    listen_redis: ListenRedis = None,
    listen_http: ListenHttp = None,
    advertise_client: AdvertiseClient = None,
    advertise_redis: AdvertiseRedis = None,
    advertise_http: AdvertiseHttp = None,
    peer_via: PeerVia = None,
    zone: Zone = None,
    region: Region = None,
    weight: Weight = None,
    certs_dir: CertsDir = None,
    insecure: Insecure = False,
    output: Annotated[
        OutputFormat, typer.Option("--output", "-o", help="Output format.")
    ] = OutputFormat.TOML,
) -> None:
    """Print the effective configuration and the source of each value."""
    import json

    from dynakv.server.config import report
    from dynakv.server.config.load import load

    loaded = load(config, _flags(ctx))
    tables = report.as_tables(loaded.config)
    if output is OutputFormat.TOML:
        print(report.as_toml(tables, loaded.origins))
    else:
        print(json.dumps({"config": tables, "origins": dict(loaded.origins)}, indent=2))


def _flags(ctx: typer.Context) -> dict[str, object]:
    """Return the configuration flags by dotted name, with None for each omitted flag."""
    from dynakv.server.config.load import FLAGS

    given = {name: ctx.params[flag[2:].replace("-", "_")] for name, flag in FLAGS.items()}
    # An omitted boolean flag must not override `true` in the file or the environment.
    for name in ("insecure", "cluster.auto"):
        given[name] = given[name] or None
    return given


def main() -> NoReturn:
    """Run the `dynakv` command."""
    os.umask(0o077)  # Only the owner may read the files of a node, including those of SQLite.
    terminal.run("dynakv", app, {OperatorNeededError: EXIT_SOFTWARE})
