"""Parse and format network addresses of the form `host:port`, with IPv6 hosts in brackets."""

import ipaddress
import re

PORT_MAX = 65_535
HOST_CHARACTERS_MAX = 253  # the longest DNS name (RFC 1035, section 2.3.4)

# These patterns also apply to malformed URLs, whose passwords may contain any character.
_URL_USER = re.compile(r"(?<=://).*@|^[^/@]*:(?!//).*@", re.DOTALL)
_URL_QUERY = re.compile(r"([:/][^?#]*[?#]).+", re.DOTALL)


def parse_address(text: str) -> tuple[str, int]:
    """Split `host:port` into host and port, and remove the brackets from an IPv6 host.

    Port 0 is accepted; the caller decides whether it is meaningful.

    Raises:
        ValueError: The address is malformed. The message starts with "must", so that the caller can
            put the name of the setting in front of it.
    """
    if "://" in text:
        raise ValueError("must be host:port without a scheme, such as 127.0.0.1:50051")
    if "@" in text or "?" in text:  # The other messages could quote a part of a secret.
        raise ValueError("must be host:port without a user name, password or query")
    host, colon, port = text.rpartition(":")
    if not colon or not host:
        raise ValueError("must be host:port, such as 127.0.0.1:50051")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
        if host and (":" not in host or not _is_ip(host)):
            raise ValueError("must have an IPv6 address between its brackets, such as [::1]:50051")
    elif text.startswith("[") and text.endswith("]"):
        raise ValueError("must have a port after its IPv6 host, such as [::1]:50051")
    elif ":" in host:
        raise ValueError("must have its IPv6 host in brackets, such as [::1]:50051")
    if not port.isascii() or not port.isdigit() or len(port) > 5 or int(port) > PORT_MAX:
        raise ValueError(f"must have a port between 0 and {PORT_MAX}, not {port!r}")
    if not _is_host(host):
        raise ValueError(f"must have a host name or IP address, not {host!r}")
    return host, int(port)


def format_address(host: str, port: int) -> str:
    """Return `host:port`, with an IPv6 host in brackets. This is the inverse of `parse_address`."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def grpc_target(address: str) -> str:
    """Return the gRPC target for `host:port`.

    Given the bare address, gRPC would take a host that is named `unix` or `dns` for a scheme.
    """
    return f"dns:///{address}"


def redact_url(text: str) -> str:
    """Replace the user name, password, query and fragment of a URL or an address with `***`."""
    user, query = _URL_USER.search(text), _URL_QUERY.search(text)
    if user and query and query.end(1) < user.end():  # Either part may contain the other's marker.
        return text[: min(user.start(), query.end(1))] + "***"
    return _URL_QUERY.sub(r"\1***", _URL_USER.sub("***@", text, count=1), count=1)


def is_loopback(host: str) -> bool:
    """Return True if a socket bound to this host is reachable only from this machine.

    A host name other than `localhost` never counts as loopback, because the address that it
    resolves to may change.
    """
    return host == "localhost" or (_is_ip(host) and ipaddress.ip_address(host).is_loopback)


def is_wildcard(host: str) -> bool:
    """Return True for 0.0.0.0 and ::, which select all interfaces and name no machine."""
    return _is_ip(host) and ipaddress.ip_address(host).is_unspecified


def prefer_listed_address(listed: str, bound: str) -> bool:
    """Return True if a node should advertise its member-list address, not its listen address.

    The listed address is preferred in two cases. In the first, the node listens on a loopback
    address and is listed under a public one, as at the end of a tunnel. In the second, the node
    listens on an IP address and is listed under a host name with the same port, because the name
    stays valid if the IP address changes. A different port means that the node has moved.

    Args:
        listed: The node's `host:port` in the configured member list.
        bound: The `host:port` on which the node listens.
    """
    (listed_host, listed_port), (host, port) = parse_address(listed), parse_address(bound)
    if is_loopback(host) and not is_loopback(listed_host):
        return True
    return listed_port == port and _is_ip(host) and not _is_ip(listed_host)


def _is_host(host: str) -> bool:
    try:
        host.encode("idna")  # A resolver does this too, and fails on an empty or overlong label.
    except UnicodeError:
        return False
    has_valid_characters = host.isprintable() and not any(c in " /,=[]" for c in host)
    return has_valid_characters and 1 <= len(host) <= HOST_CHARACTERS_MAX


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
