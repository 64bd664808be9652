"""Addresses as people write them: `host:port`, with an IPv6 host in brackets."""

import ipaddress

PORT_MAX = 65_535
HOST_CHARACTERS_MAX = 253  # of a DNS name, RFC 1035 section 2.3.4


def parse_address(text: str) -> tuple[str, int]:
    """Return host and port of `host:port`; brackets around an IPv6 host are taken off.

    Port 0 is let through: whether it has a meaning is the caller's rule. Raises ValueError with a
    sentence that begins with what the address must be.
    """
    if "://" in text:
        raise ValueError("must be host:port without a scheme, such as 127.0.0.1:50051")
    host, colon, port = text.rpartition(":")
    if not colon or not host:
        raise ValueError("must be host:port, such as 127.0.0.1:50051")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ValueError("must have its IPv6 host in brackets, such as [::1]:50051")
    if not port.isascii() or not port.isdigit() or int(port) > PORT_MAX:
        raise ValueError(f"must have a port between 0 and {PORT_MAX}, not {port!r}")
    if not host or len(host) > HOST_CHARACTERS_MAX or any(c.isspace() or c in "/,=" for c in host):
        raise ValueError(f"must have a host name or IP address, not {host!r}")
    return host, int(port)


def format_address(host: str, port: int) -> str:
    """Return the text of which `parse_address` makes this host and port."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_loopback(host: str) -> bool:
    """Say whether a bind to this host is reachable from this machine only.

    A name other than `localhost` counts as reachable: what it resolves to may change.
    """
    return host == "localhost" or (_is_ip(host) and ipaddress.ip_address(host).is_loopback)


def prefer_listed_address(listed: str, bound: str) -> bool:
    """Say whether others reach who listens at `bound` rather where a list has had him.

    So it is where only this machine reaches `bound`, as at the end of a tunnel, and where the list
    has a name for an IP address: that may change, and the name with it. Another port is a move.
    """
    (listed_host, listed_port), (host, port) = parse_address(listed), parse_address(bound)
    if is_loopback(host) and not is_loopback(listed_host):
        return True
    return listed_port == port and _is_ip(host) and not _is_ip(listed_host)


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
