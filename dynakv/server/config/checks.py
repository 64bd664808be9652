"""Checks of configuration values that are valid separately but conflict with each other.

The member list and the keyspaces become the initial cluster metadata, which must be identical on
every node. A zone, region or weight set for the node itself must therefore match its entry in the
member list.
"""

from collections.abc import Iterator
from itertools import combinations
from typing import Final

from dynakv import limits
from dynakv.core import address as addresses
from dynakv.core.topology.layout import (
    DEFAULT_KEYSPACE,
)
from dynakv.security.credentials import CLUSTER_ISSUER
from dynakv.server.config.schema import MemberEntry, ServerConfig

# A configuration error: dotted name, value (None if not set) and message.
Problem = tuple[str, object, str]

_BEYOND_LOOPBACK = (
    "listens beyond this machine without {missing}; see docs/operations/security.md, or "
    "set insecure = true (--insecure) if the network is trusted"
)


def find_conflicts(config: ServerConfig) -> Iterator[Problem]:
    """Yield an error for each setting that conflicts with another setting."""
    timing = config.timing
    if timing.suspect_timeout_ms < 2 * timing.heartbeat_interval_ms:
        message = (
            f"must be at least twice timing.heartbeat_interval_ms = {timing.heartbeat_interval_ms}"
        )
        yield "timing.suspect_timeout_ms", timing.suspect_timeout_ms, message
    if timing.recover_after_ms < timing.request_timeout_ms + 1_000:
        message = (
            f"must exceed timing.request_timeout_ms = {timing.request_timeout_ms} by at least 1000"
        )
        yield "timing.recover_after_ms", timing.recover_after_ms, message
    names = [k.name for k in config.keyspaces]
    count = len({DEFAULT_KEYSPACE, *names})
    if count > limits.topology.KEYSPACES_MAX:
        message = (
            f"has {count} keyspaces, including the default one; "
            f"must have at most {limits.topology.KEYSPACES_MAX}"
        )
        yield "keyspaces", None, message
    for i, name in enumerate(names):
        if name in names[:i]:
            yield f"keyspaces[{i}].name", name, "is listed twice"
    yield from _check_mode(config)
    yield from _check_join(config)
    yield from _check_bootstrap(config)
    yield from _check_advertised(config)
    yield from _check_auth(config)
    yield from _check_tls(config)
    if config.cluster.members:
        yield from _check_member_list(config.cluster.members)
        yield from _check_own_entry(config)
    completed = config.with_derived_values()
    if not any(m.weight for m in completed.cluster.members):
        yield "cluster.members", None, "must have a member whose weight is not 0"
    yield from _check_peers_via(completed)
    yield from _check_redis_dbs(config)
    yield from _check_master_key_file(completed)
    yield from check_listen_addresses(completed)


# The usual cause is a second node on one machine that has the same default address as the first.
_JOINS_ITSELF: Final = (
    "is this node's own peer address; use the address of an existing member or, if a member does"
    " listen there, give this node another address with listen.peer (--listen-peer)"
)


def _check_master_key_file(config: ServerConfig) -> Iterator[Problem]:
    path = config.encryption.master_key_file
    for directory in (config.node.data_dir, config.snapshots):
        if path and directory and path.resolve().is_relative_to(directory.resolve()):
            message = f"must be outside {directory}, or a copy of the data would include its key"
            yield "encryption.master_key_file", str(path), message
            return


def _check_join(config: ServerConfig) -> Iterator[Problem]:
    """Yield the errors in the settings for joining a running cluster."""
    cluster = config.cluster
    if not cluster.join:
        if cluster.auto:
            yield "cluster.auto", True, "requires cluster.join (--join)"
        return
    if cluster.members:
        message = "cannot be used with cluster.join, which fetches the members from the cluster"
        yield "cluster.members", None, message
    if cluster.name and not cluster.bootstrap:
        message = (
            "cannot be used with cluster.join, because the cluster already has a name; remove the"
            " name from this node's configuration"
        )
        yield "cluster.name", cluster.name, message
    if config.node.id is None:
        yield "node.id", None, "is required for a node that joins a cluster (--node-id)"
    completed = config.with_derived_values()
    if completed.advertised is None:
        message = (
            "is a wildcard address; set listen.advertise (--advertise) to the address that peers "
            "should use"
        )
        yield "listen.peer", completed.peer_address, message
    for i, address in enumerate(cluster.join):
        if cluster.bootstrap and address == completed.advertised:
            continue
        if address in (completed.peer_address, completed.advertised):
            yield f"cluster.join[{i}]", address, _JOINS_ITSELF


def _check_bootstrap(config: ServerConfig) -> Iterator[Problem]:
    """Yield the errors in the settings for forming a new cluster from `cluster.join`."""
    cluster = config.cluster
    if cluster.bootstrap and not cluster.auto:
        yield "cluster.bootstrap", True, "requires cluster.join (--join) and cluster.auto (--auto)"
    if cluster.bootstrap and len(cluster.join) > limits.topology.MEMBERS_MAX:
        message = f"must have at most {limits.topology.MEMBERS_MAX} with cluster.bootstrap"
        yield "cluster.join", None, f"has {len(cluster.join)} addresses; {message}"


_UNDIALABLE: Final = (
    "must be an address that others can dial: a host name or the IP address of one interface, and"
    " a port other than 0"
)


def _check_advertised(config: ServerConfig) -> Iterator[Problem]:
    """Yield errors for advertised addresses that cannot be dialed or that have no listener."""
    listen = config.listen
    for name in ("advertise", "advertise_client", "advertise_redis", "advertise_http"):
        if (text := getattr(listen, name)) is not None:
            host, port = addresses.parse_address(text)
            if addresses.is_wildcard(host) or not port:
                yield f"listen.{name}", text, _UNDIALABLE
    for name in ("redis", "http"):
        if (text := getattr(listen, f"advertise_{name}")) and getattr(listen, name) is None:
            yield f"listen.advertise_{name}", text, f"requires listen.{name} (--listen-{name})"


def find_unusable_advertised(config: ServerConfig) -> Iterator[tuple[str, str]]:
    """Yield the setting and the reason for each address that other machines probably cannot use.

    These are warnings, because all clients and peers may run on this machine.
    """
    advertised, listen = config.advertised_addresses, config.listen
    if "peer" not in advertised:
        reason = f"the node listens for peers on {config.peer_address} and has no other address"
        yield "listen.advertise", f"{reason}; set --advertise before other nodes join"
    if listen.advertise_client is not None:
        return
    host = addresses.parse_address(listen.client)[0]
    client_is_remote, peer_is_remote = (
        name in advertised
        and not addresses.is_loopback(addresses.parse_address(advertised[name])[0])
        for name in ("client", "peer")
    )
    if not client_is_remote and (addresses.is_wildcard(host) or peer_is_remote):
        reason = (
            f"the node advertises {advertised.get('client', 'no address')} to clients, so clients"
            " on other machines cannot discover it; set --listen-client or --advertise-client"
        )
        yield "listen.advertise_client", reason


def check_listen_addresses(completed: ServerConfig) -> Iterator[Problem]:
    """Yield errors for duplicate listen addresses, and for unprotected ones beyond loopback."""
    listens = {"listen.client": completed.listen.client, "listen.peer": completed.peer_address}
    if completed.listen.redis is not None:
        listens["listen.redis"] = completed.listen.redis
    if completed.listen.http is not None:
        listens["listen.http"] = completed.listen.http
    protections = {
        "TLS (tls.certs_dir)": completed.tls.cert_file is not None,
        "authentication (auth.enabled)": completed.auth.enabled,
    }
    missing = " and ".join(name for name, is_on in protections.items() if not is_on)
    if missing and not completed.insecure:
        for name, text in listens.items():
            if not addresses.is_loopback(addresses.parse_address(text)[0]):
                yield name, text, _BEYOND_LOOPBACK.format(missing=missing)
    for (earlier, taken), (name, text) in combinations(listens.items(), 2):
        if text == taken:
            yield name, text, f"must differ from {earlier}"


def _check_auth(config: ServerConfig) -> Iterator[Problem]:
    """Yield the errors in the settings for authentication and the audit log."""
    auth, audit = config.auth, config.audit
    if auth.admin_password is not None and auth.admin_password_file is not None:
        yield "auth.admin_password", None, "cannot be used with auth.admin_password_file"
    external = {name: getattr(auth, name) for name in ("jwks_url", "jwt_issuer", "jwt_audience")}
    for name, value in external.items():
        if not value and any(external.values()):
            yield f"auth.{name}", None, "is required to accept the tokens of an external issuer"
    if auth.jwt_issuer == CLUSTER_ISSUER:
        yield "auth.jwt_issuer", auth.jwt_issuer, "is reserved for the cluster's own tokens"
    if audit.keyspaces and audit.file is None:
        yield "audit.keyspaces", None, "requires audit.file"
    for name, value in (("audit.file", audit.file), ("auth.jwks_url", auth.jwks_url)):
        if value is not None and not auth.enabled:
            yield name, value, "requires auth.enabled = true"


def _check_tls(config: ServerConfig) -> Iterator[Problem]:
    """Yield errors if only some settings of `[tls]` are given, which would leave TLS off."""
    tls = config.tls
    files = {"ca_file": tls.ca_file, "cert_file": tls.cert_file, "key_file": tls.key_file}
    if config.node.id in tls.revoked_nodes:
        yield "tls.revoked_nodes", config.node.id, "must not contain this node's own ID"
    if tls.require_client_certificate or tls.revoked_nodes or any(files.values()):
        for name, path in files.items():
            if path is None:
                yield f"tls.{name}", None, "is required if any other setting of [tls] is given"


def _check_mode(config: ServerConfig) -> Iterator[Problem]:
    """Yield an error if another setting already determines the mode of the keyspace `default`."""
    mode = config.cluster.mode
    if mode is None:
        return
    if config.cluster.join and not config.cluster.bootstrap:
        message = "applies only to a new cluster; omit it on a node that has cluster.join (--join)"
        yield "cluster.mode", mode.value, message
    if any(keyspace.name == DEFAULT_KEYSPACE for keyspace in config.keyspaces):
        message = f"must be omitted if [[keyspaces]] lists {DEFAULT_KEYSPACE!r}; set the mode there"
        yield "cluster.mode", mode.value, message


def _check_redis_dbs(config: ServerConfig) -> Iterator[Problem]:
    """Yield errors for duplicate Redis database numbers. The default keyspace owns number 0."""
    entries = config.keyspaces
    for i, entry in enumerate(entries):
        number = entry.redis_db
        if number is None:
            continue
        if (number == 0) != (entry.name == DEFAULT_KEYSPACE):
            message = f"must be 0 for keyspace {DEFAULT_KEYSPACE!r} and above 0 for all others"
            yield f"keyspaces[{i}].redis_db", number, message
        elif any(number == other.redis_db for other in entries[:i]):
            yield f"keyspaces[{i}].redis_db", number, "is already used by another keyspace"


def _check_member_list(entries: tuple[MemberEntry, ...]) -> Iterator[Problem]:
    """Yield errors for a member list that is too long or has duplicate IDs or addresses."""
    if len(entries) > limits.topology.MEMBERS_MAX:
        message = f"has {len(entries)} members; must have at most {limits.topology.MEMBERS_MAX}"
        yield "cluster.members", None, message
    for i, entry in enumerate(entries):
        if any(entry.id == m.id for m in entries[:i]):
            yield f"cluster.members[{i}].id", entry.id, "is listed twice"
        if len(entries) > 1 and addresses.is_wildcard(addresses.parse_address(entry.address)[0]):
            message = f"{_UNDIALABLE}; to listen on all interfaces, set listen.peer (--listen-peer)"
            yield f"cluster.members[{i}].address", entry.address, message
        if any(entry.address == m.address for m in entries[:i]):
            yield (
                f"cluster.members[{i}].address",
                entry.address,
                "is already used by another member",
            )


def _check_own_entry(config: ServerConfig) -> Iterator[Problem]:
    """Yield errors if this node is missing from the member list or contradicts its entry."""
    node = config.node
    member_ids = ", ".join(dict.fromkeys(m.id for m in config.cluster.members))
    if node.id is None:
        yield "node.id", None, f"is required and must be one of the members: {member_ids}"
        return
    entry = next((m for m in config.cluster.members if m.id == node.id), None)
    if entry is None:
        yield "node.id", node.id, f"is not in cluster.members, which are {member_ids}"
        return
    for field in ("zone", "region", "weight"):
        own, listed = getattr(node, field), getattr(entry, field)
        if own not in (None, listed):
            message = f"contradicts cluster.members, where {entry.id} has {listed!r}"
            yield (
                f"node.{field}",
                own,
                f"{message}; change the member list instead, identically on every node",
            )


def _check_peers_via(completed: ServerConfig) -> Iterator[Problem]:
    """Yield an error if `peers.via`, which overrides the addresses of peers, names this node.

    Unknown node IDs are allowed, because those nodes may join later.
    """
    address = completed.peers.via.get(completed.node_id)
    if address is not None:
        message = "refers to this node itself; only peers can be listed"
        yield f"peers.via.{completed.node_id}", address, message
