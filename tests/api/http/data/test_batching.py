"""Single-key requests share node requests, and still succeed or fail separately."""

import asyncio
from collections.abc import Callable
from typing import cast
from unittest.mock import Mock

from dynakv.api.http.data.batching import KeyBatcher
from dynakv.api.http.problems import ProblemError
from dynakv.core.caller import Api, Caller
from dynakv.errors import ErrorKind, Failure
from dynakv.interfaces import ClientHandler
from dynakv.node.messages.client import ClientResponse, ErrorResponse, PutRequest, PutResponse
from tests.support.processes import async_test


@async_test
async def test_an_invalid_or_cancelled_write_does_not_affect_the_others_in_its_batch() -> None:
    submitted = []

    def submit(put: PutRequest, respond: Callable[[ClientResponse], None], _: Caller) -> bool:
        submitted.append(put.keys)
        entries = list(range(len(put.keys)))
        if b"" in put.keys:
            respond(ErrorResponse(entries, Failure(ErrorKind.INVALID, "the key is empty")))
        else:
            respond(PutResponse(entries, [len(key) for key in put.keys], [7] * len(entries), None))
        return True

    batcher = KeyBatcher(cast("ClientHandler", Mock(submit=submit)))
    keys, options = [b"cancelled", b"a", b"", b"bb"], ("default", None, 0, 0, False, False)
    cancelled, *futures = [
        batcher.write(Caller(Api.HTTP), options, (key, b"v", 0, 0, 0, 0)) for key in keys
    ]
    cancelled.cancel()
    first, invalid, last = await asyncio.gather(*futures, return_exceptions=True)
    assert submitted[0] == keys
    assert (first, last) == ((1, 7), (2, 7))
    assert isinstance(invalid, ProblemError)
