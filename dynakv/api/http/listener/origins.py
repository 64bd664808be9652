"""The checks that keep web pages of other origins from using a node through a visitor's browser.

A browser lets any page send requests to any address, including `localhost`. Three headers, which a
page cannot set, show where a request comes from:

* `Origin` names the page's origin. Browsers send it with every write and every cross-origin read
  whose response the page could see.
* `Sec-Fetch-Site` also marks the remaining cross-origin requests, such as those for images and
  scripts, whose success and duration a page could observe.
* `Host` reveals DNS rebinding, in which an attacker points the page's own host name at the node, so
  that the browser considers the node to be of the same origin. An IP address cannot be rebound.

Programs such as curl send neither of the first two headers.
"""

from collections.abc import Iterable
from http import HTTPStatus
from ipaddress import ip_address
from typing import Final

from dynakv import limits
from dynakv.api.http.listener.reader import HttpRequest, RejectedRequestError, quote_header

# Other sites may link to these pages, which contain no data and change nothing.
_LINKABLE_PATHS: Final = ("/", "/docs")


class OriginPolicy:
    """The host names under which a node may be addressed, and the origins that may use it."""

    def __init__(self, hosts: Iterable[str] = (), origins: Iterable[str] = ()) -> None:
        """Allow `localhost`, all IP addresses and the node's own pages, and also the arguments.

        Args:
            hosts: Host names without a port. "*" allows all names.
            origins: Origins such as "https://tools.example:8443", in lower case.
        """
        self._hosts = {"localhost", *(host.lower().removesuffix(".") for host in hosts)}
        self._origins = {origin.encode() for origin in origins}
        self._last_allowed_host = b"localhost"  # Nearly all requests have the same Host header.

    def check(self, request: HttpRequest) -> None:
        """Raise RejectedRequestError if the request may come from a page of another origin."""
        fields = request.fields
        host = fields.get(b"host", b"localhost")  # No browser omits the header.
        if host != self._last_allowed_host:
            if not self._allows_host(host.decode("latin-1").lower()):
                raise _forbidden(
                    f"the Host header is {quote_header(host)}, which is not an IP address,"
                    " localhost or a name of this node. Add the name to http.allowed_hosts."
                )
            self._last_allowed_host = host
        if (origin := fields.get(b"origin")) in self._origins:
            return
        if origin is not None and origin not in (b"http://" + host, b"https://" + host):
            raise _forbidden(
                f"the Origin header is {quote_header(origin)}, which is not this node's origin."
                " To let that site read and write all data, add it to http.allowed_origins."
            )
        site = fields.get(b"sec-fetch-site", b"none")
        if site not in (b"none", b"same-origin") and not _follows_link(request):
            raise _forbidden(
                f"the Sec-Fetch-Site header is {quote_header(site)}, so a page of another origin"
                " caused the request. Enter the address in the browser's address bar instead."
            )

    def _allows_host(self, host: str) -> bool:
        name, _, port = host.rpartition(":")
        if not port.isdecimal() or not name:
            name = host
        if "*" in self._hosts or name.removesuffix(".") in self._hosts:
            return True
        try:
            ip_address(name.removeprefix("[").removesuffix("]"))
        except ValueError:
            return False
        return True

    def cors_headers(self, request: HttpRequest) -> bytes:
        """Return the header lines that let an allowed origin read the response, or else b""."""
        origin = request.fields.get(b"origin")
        if origin not in self._origins:
            return b""
        lines = (
            b"access-control-allow-origin: %b\r\naccess-control-expose-headers: *\r\n"
            b"vary: origin\r\n" % origin
        )
        if is_preflight(request):
            lines += (
                b"access-control-allow-methods: *\r\n"
                b"access-control-allow-headers: *, authorization\r\n"  # * does not include it.
                b"access-control-max-age: %d\r\n" % limits.http.PREFLIGHT_CACHE_S
            )
        return lines


def is_preflight(request: HttpRequest) -> bool:
    """Return True if a browser asks for permission to send a cross-origin request (CORS)."""
    return request.method == "OPTIONS" and b"access-control-request-method" in request.fields


def _follows_link(request: HttpRequest) -> bool:
    return (
        request.method == "GET"
        and request.path in _LINKABLE_PATHS
        and request.fields.get(b"sec-fetch-dest") == b"document"
    )


def _forbidden(reason: str) -> RejectedRequestError:
    return RejectedRequestError(HTTPStatus.FORBIDDEN, reason)
