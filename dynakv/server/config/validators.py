"""Validators and parsers for single configuration values.

They run before pydantic's own type validation, so they return a value of an unexpected type
unchanged. An invalid value raises ValueError with a message that states the rule.
"""

import json
import re
from typing import Any
from urllib.parse import urlsplit

from dynakv import limits
from dynakv.core import address as addresses
from dynakv.core.topology.keyspace_changes import UNSUPPORTED_MODES

_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_ORIGIN = re.compile(r"https?://([a-z0-9._-]+|\[[0-9a-f:]+\])(:[0-9]{1,5})?")
_JSON_TEXT = re.compile(r'\s*(\{|\[\s*["{\]])')


def reject_boolean(value: object) -> object:
    """Reject a boolean in an integer field, which pydantic would convert to 0 or 1."""
    if isinstance(value, bool):
        raise ValueError("must be an integer")  # noqa: TRY004 - pydantic collects only ValueError
    return value


def check_http_url(value: object) -> object:
    """Reject text that is not an HTTP or HTTPS URL with a host."""
    if isinstance(value, str) and not re.fullmatch(r"https?://[^\s/?#]+(/[^\s?#]*)?", value):
        raise ValueError("must be a URL such as http://localhost:4318")
    return value


def check_jwks_url(value: object) -> object:
    """Reject the URL of a token issuer's public keys unless it uses HTTPS or a loopback address.

    Over plain HTTP, an attacker on the network could substitute other keys and then forge tokens.
    """
    if isinstance(value, str):
        try:
            url = urlsplit(value)
        except ValueError:  # The library's message can quote a password.
            raise ValueError("must be a URL such as https://example.com/jwks.json") from None
        is_local = url.scheme == "http" and addresses.is_loopback(url.hostname or "")
        if not ((url.scheme == "https" and url.hostname) or is_local) or "@" in url.netloc:
            raise ValueError("must be an https URL without a user name, or an http URL on loopback")
    return value


def check_node_id(value: object) -> object:
    """Reject an ID that is unsuitable for file names, environment variables or member lists."""
    if isinstance(value, str):
        if len(value) > limits.topology.NODE_ID_BYTES_MAX:
            raise ValueError(
                f"must be at most {limits.topology.NODE_ID_BYTES_MAX} bytes, not {len(value)}"
            )
        if not _ID.fullmatch(value):
            raise ValueError(
                "must contain only letters, digits, '.', '_' and '-', "
                "and start with a letter or digit"
            )
    return value


def check_keyspace_name(value: object) -> object:
    """Reject a keyspace name that is too long or has characters that a node ID may not have."""
    if isinstance(value, str) and len(value.encode()) > limits.topology.KEYSPACE_NAME_BYTES_MAX:
        raise ValueError(f"must be at most {limits.topology.KEYSPACE_NAME_BYTES_MAX} bytes")
    return check_node_id(value)


def check_zone(value: object) -> object:
    """Reject a zone or region name that is too long or cannot be written in a member list."""
    if isinstance(value, str):
        size = len(value.encode())
        if size > limits.topology.ZONE_BYTES_MAX:
            raise ValueError(f"must be at most {limits.topology.ZONE_BYTES_MAX} bytes, not {size}")
        if not value.isprintable() or any(c in ",=" or c.isspace() for c in value):
            raise ValueError("must have no spaces, commas or equal signs")
    return value


def normalize_address(value: object) -> object:
    """Normalize `host:port`. Port 0 is rejected, because peers and clients must know the port."""
    if not isinstance(value, str):
        return value
    host, port = addresses.parse_address(value)
    if port == 0:
        raise ValueError("must have a fixed port between 1 and 65535")
    return addresses.format_address(host, port)


def check_host_name(value: object) -> object:
    """Reject anything except a host name without a port, or `*`."""
    if isinstance(value, str) and value != "*" and not _ID.fullmatch(value):
        raise ValueError("must be a host name without a scheme or port, or '*' for all names")
    return value


def normalize_origin(value: object) -> object:
    """Convert a web origin to the form in which browsers send it."""
    if not isinstance(value, str):
        return value
    origin = value.lower().removesuffix("/")
    if not _ORIGIN.fullmatch(origin):
        raise ValueError("must be http://host[:port] or https://host[:port], without wildcards")
    return origin.removesuffix(":443" if origin.startswith("https:") else ":80")


def check_groups(value: object) -> object:
    """Reject a number of shard groups (token ranges) that is too large or not a power of two."""
    if isinstance(value, int) and not isinstance(value, bool):
        in_range = 1 <= value <= limits.topology.GROUPS_MAX
        if not in_range or value & (value - 1):
            raise ValueError(f"must be a power of two between 1 and {limits.topology.GROUPS_MAX}")
    return value


def check_mode(value: object) -> object:
    """Reject a planned keyspace mode that this version does not support yet."""
    for mode, description in UNSUPPORTED_MODES.items():
        if value in (mode, mode.value):
            raise ValueError(
                f"this version does not support {description} yet; use 'leaderless' or 'raft'"
            )
    return value


def parse_member(value: object) -> object:
    """Parse a member written as `n1=host:port` or `n1=host:port,zone` into a dict."""
    if not isinstance(value, str):
        return value
    name, equals, rest = value.partition("=")
    if not equals:
        raise ValueError("must be id=host:port or id=host:port,zone")
    host_port, comma, zone = rest.partition(",")
    entry = {"id": name.strip(), "address": host_port.strip()}
    return {**entry, "zone": zone.strip()} if comma else entry


def parse_member_list(value: object) -> object:
    """Split `n1=host:port,zone,n2=host:port` into members, or parse a JSON list.

    An item without an equals sign is the zone of the preceding member.
    """
    if not isinstance(value, str) or _is_meant_as_json(value):
        return parse_json_list(value)
    entries: list[str] = []
    for part in filter(None, (p.strip() for p in value.split(","))):
        if "=" in part or not entries:
            entries.append(part)
        else:
            entries[-1] += "," + part
    return entries


def parse_peers_via(value: object) -> object:
    """Parse `n2=host:port,n3=host:port` or a JSON object into a dict."""
    if not isinstance(value, str):
        return value
    if _is_meant_as_json(value):
        try:
            return json.loads(value)
        except ValueError as error:
            raise ValueError(f"must be a JSON object: {error}") from None
    table: dict[str, str] = {}
    for part in filter(None, (p.strip() for p in value.split(","))):
        name, equals, host_port = part.partition("=")
        if not equals:
            raise ValueError("must be id=host:port,id=host:port")
        if name.strip() in table:
            raise ValueError(f"names {name.strip()} twice")
        table[name.strip()] = host_port.strip()
    return table


def parse_address_list(value: object) -> object:
    """Parse `host:port,host:port` or a JSON list into a list."""
    if not isinstance(value, str) or _is_meant_as_json(value):
        return parse_json_list(value)
    return [part.strip() for part in value.split(",") if part.strip()]


def parse_json_list(value: object) -> object:
    """Parse a string, usually from an environment variable, as JSON."""
    if not isinstance(value, str):
        return value
    try:
        decoded: Any = json.loads(value)
    except ValueError as error:
        raise ValueError(f"must be a JSON list: {error}") from None
    return decoded


def _is_meant_as_json(text: str) -> bool:
    """Distinguish a JSON list or object of strings from a comma-separated list.

    A bracket alone does not decide this, because an IPv6 address starts with one too. In JSON, the
    bracket is followed by a string, an object or the closing bracket.
    """
    return _JSON_TEXT.match(text) is not None
