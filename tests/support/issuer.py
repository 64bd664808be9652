"""An external issuer of tokens, which publishes its keys on a loopback port."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import orjson
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from jwt.algorithms import ECAlgorithm


class Issuer(HTTPServer):
    """A server of a JWK Set. It sends `body` instead if that is set."""

    def __init__(self, keys: dict[str, EllipticCurvePrivateKey]) -> None:
        super().__init__(("127.0.0.1", 0), _KeySetHandler)
        self.url = f"http://127.0.0.1:{self.server_port}/keys"
        self.keys = keys
        self.body: bytes | None = None
        self.fetches = 0


class _KeySetHandler(BaseHTTPRequestHandler):
    server: Issuer

    def do_GET(self) -> None:
        self.server.fetches += 1
        keys = [
            {**ECAlgorithm.to_jwk(key.public_key(), as_dict=True), "kid": key_id}
            for key_id, key in self.server.keys.items()
        ]
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.server.body or orjson.dumps({"keys": keys}))


@contextmanager
def running_issuer(keys: dict[str, EllipticCurvePrivateKey]) -> Iterator[Issuer]:
    """Publish the public halves of the keys under their key IDs."""
    with Issuer(keys) as server:
        threading.Thread(target=server.serve_forever, args=(0.002,)).start()
        try:
            yield server
        finally:
            server.shutdown()
