"""Authentication of one request, by its `Authorization` header or its connection's certificate."""

import asyncio
from typing import Final

from msgspec.structs import replace

from dynakv import limits
from dynakv.api.http.listener.reader import HttpRequest
from dynakv.core.auth.model import Identity
from dynakv.core.caller import Caller
from dynakv.errors import Failure
from dynakv.interfaces import AccessControl
from dynakv.transport.listener import ConnectionSlot

_BEARER_CHALLENGE: Final = b'www-authenticate: Bearer realm="DynaKV"\r\n'
_BASIC_CHALLENGE: Final = b'www-authenticate: Basic realm="DynaKV", charset="UTF-8"\r\n'


class RequestLogin:
    """The credentials of one request. They are checked only on demand, so never for a probe.

    The application finds this object as `login` in the request's state. `caller` has an identity
    after `authenticate` has succeeded.
    """

    __slots__ = ("_access", "_header", "_slot", "caller")

    def __init__(
        self, access: AccessControl, slot: ConnectionSlot, request: HttpRequest, caller: Caller
    ) -> None:
        """Take the credentials from a request whose head is complete."""
        self._access = access
        self._slot = slot
        self._header = request.fields.get(b"authorization")
        self.caller = caller

    async def authenticate(self) -> Failure | None:
        """Check the credentials unless that has already succeeded, and return the failure."""
        if self.caller.identity is not None:
            return None
        certificate = self._slot.certificate
        pending = self._access.authenticate_request(self._header, certificate, self.caller)
        result = await pending if isinstance(pending, asyncio.Future) else pending
        if not isinstance(result, Identity):
            return result
        self.caller = replace(self.caller, identity=result)
        self._slot.finish_handshake()
        return None


def needs_login_for_body(request: HttpRequest) -> bool:
    """Return True if a login must precede a body, because it is too large or of unknown size."""
    return not 0 < request.remaining_bytes <= limits.http.ANONYMOUS_BODY_BYTES_MAX


def challenge_lines(request: HttpRequest) -> bytes:
    """Return the header lines of a response with the status 401."""
    # A browser opens its own password dialog for the scheme Basic, which would cover the page.
    if b"x-requested-with" in request.fields:
        return _BEARER_CHALLENGE
    return _BASIC_CHALLENGE + _BEARER_CHALLENGE
