"""x"""

import json
import re
from typing import Any

from dynakv import limits
from dynakv.core import address as addresses
from dynakv.core.topology.keyspace_changes import UNSUPPORTED_MODES

_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")


def no_boolean(value: object) -> object:
    """Refuse true and false where a number belongs: pydantic would read them as 1 and 0."""
    if isinstance(value, bool):
        raise ValueError("must be an integer")  # noqa: TRY004 - pydantic collects only ValueError
    return value


def node_id(value: object) -> object:
    """Refuse an id that does not fit file names, environment variables and member lists."""
    if isinstance(value, str):
        if len(value) > limits.topology.NODE_ID_BYTES_MAX:
            raise ValueError(
                f"must be at most {limits.topology.NODE_ID_BYTES_MAX} bytes, not {len(value)}"
            )
        if not _ID.fullmatch(value):
            raise ValueError(
                "must be letters, digits, '.', '_' and '-', the first a letter or digit"
            )
    return value


def keyspace_name(value: object) -> object:
    """Refuse a name that breaks the rules of ids or the limit of keyspace names."""
    if isinstance(value, str) and len(value.encode()) > limits.topology.KEYSPACE_NAME_BYTES_MAX:
        raise ValueError(f"must be at most {limits.topology.KEYSPACE_NAME_BYTES_MAX} bytes")
    return node_id(value)


def place(value: object) -> object:
    """Refuse a zone or region that is too long or would not survive a member list."""
    if isinstance(value, str):
        size = len(value.encode())
        if size > limits.topology.ZONE_BYTES_MAX:
            raise ValueError(f"must be at most {limits.topology.ZONE_BYTES_MAX} bytes, not {size}")
        if not value.isprintable() or any(c in ",=" or c.isspace() for c in value):
            raise ValueError("must have no spaces, commas or equal signs")
    return value


def address(value: object) -> object:
    """Return `host:port` in its one spelling; refuse port 0: peers and clients dial it."""
    if not isinstance(value, str):
        return value
    host, port = addresses.parse_address(value)
    if port == 0:
        raise ValueError("must have a port between 1 and 65535: others have to know it")
    return addresses.format_address(host, port)


def parse_groups(value: object) -> object:
    """Refuse a number of shard groups that is no power of two, or too large."""
    if isinstance(value, int) and not isinstance(value, bool):
        in_range = 1 <= value <= limits.topology.GROUPS_MAX
        if not in_range or value & (value - 1):
            raise ValueError(f"must be a power of two between 1 and {limits.topology.GROUPS_MAX}")
    return value


def parse_mode(value: object) -> object:
    """Refuse by name the modes that this version does not have."""
    for later, what in UNSUPPORTED_MODES.items():
        if value in (later, later.value):
            raise ValueError(f"this version has no {what} yet; there are 'leaderless' and 'raft'")
    return value


def member(value: object) -> object:
    """Return the table of a member written as `n1=host:port` or `n1=host:port,zone`."""
    if not isinstance(value, str):
        return value
    name, equals, rest = value.partition("=")
    if not equals:
        raise ValueError("must be id=host:port or id=host:port,zone")
    where, comma, zone = rest.partition(",")
    entry = {"id": name.strip(), "address": where.strip()}
    return {**entry, "zone": zone.strip()} if comma else entry


def member_list(value: object) -> object:
    """Return the list of `n1=host:port,zone,n2=host:port` or of JSON; lists pass through.

    A part without an equal sign is the zone of the member before it.
    """
    if not isinstance(value, str) or value.lstrip().startswith("["):
        return json_list(value)
    entries: list[str] = []
    for part in filter(None, (p.strip() for p in value.split(","))):
        if "=" in part or not entries:
            entries.append(part)
        else:
            entries[-1] += "," + part
    return entries


def peers_via(value: object) -> object:
    """Return the table of `n2=host:port,n3=host:port` or of JSON; tables pass through."""
    if not isinstance(value, str):
        return value
    if value.lstrip().startswith("{"):
        try:
            return json.loads(value)
        except ValueError as error:
            raise ValueError(f"must be a JSON object: {error}") from None
    table: dict[str, str] = {}
    for part in filter(None, (p.strip() for p in value.split(","))):
        name, equals, where = part.partition("=")
        if not equals:
            raise ValueError("must be id=host:port,id=host:port")
        if name.strip() in table:
            raise ValueError(f"names {name.strip()} twice")
        table[name.strip()] = where.strip()
    return table


def address_list(value: object) -> object:
    """Return the list of `host:port,host:port` or of JSON; lists pass through."""
    if not isinstance(value, str) or value.lstrip().startswith("["):
        return json_list(value)
    return [part.strip() for part in value.split(",") if part.strip()]


def json_list(value: object) -> object:
    """Return the list that a JSON text (from the environment) holds; others pass through."""
    if not isinstance(value, str):
        return value
    try:
        decoded: Any = json.loads(value)
    except ValueError as error:
        raise ValueError(f"must be a JSON list: {error}") from None
    return decoded
