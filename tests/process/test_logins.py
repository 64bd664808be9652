"""A real node's logins, audit log and metrics, and the absence of secrets from its output."""

import signal
import time
from pathlib import Path

import httpx
import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from dynakv import limits
from dynakv.security.audit import data_file_of
from tests.support.access import read_audit
from tests.support.issuer import running_issuer
from tests.support.processes import async_test
from tests.support.security import ADMIN, ADMIN_PASSWORD, running_secure_cluster

pytestmark = pytest.mark.slow


@async_test
async def test_logins_are_checked_limited_and_audited_without_secrets(tmp_path: Path) -> None:
    key, now = ec.generate_private_key(ec.SECP256R1()), int(time.time())
    claims = {"iss": "idp", "aud": "kv", "sub": ADMIN, "iat": now, "exp": now + 3_600}
    external = jwt.encode(claims, key, "ES256", {"kid": "e1"})
    unsigned = jwt.encode(claims, "", "none", {"kid": "e1"})
    with running_issuer({"e1": key}) as issuer:
        env = {
            "DYNAKV__AUTH__JWKS_URL": issuer.url,
            "DYNAKV__AUTH__JWT_ISSUER": "idp",
            "DYNAKV__AUTH__JWT_AUDIENCE": "kv",
            "DYNAKV__AUTH__JWT_ALGORITHM": "ES256",
            "DYNAKV__AUDIT__KEYSPACES": "default",
        }
        async with running_secure_cluster(tmp_path, 1, env, http=True) as (cluster, _):
            (node,) = cluster.nodes
            verify = cluster.certificates.ssl_context()
            async with httpx.AsyncClient(
                base_url=f"https://{node.http}", verify=verify, trust_env=False
            ) as http:

                async def put(token: str) -> int:
                    headers = {"authorization": f"Bearer {token}", "x-request-id": "put-1"}
                    path = "/v1/keyspaces/default/keys/audited"
                    response = await http.put(path, content=b"secret value", headers=headers)
                    return response.status_code

                async def log_in(password: str) -> httpx.Response:
                    return await http.post("/v1/cluster/login", auth=(ADMIN, password))

                own = (await log_in(ADMIN_PASSWORD)).json()["token"]
                assert [await put(token) < 300 for token in (own, external)] == [True, True]
                assert await put(unsigned) == 401
                for number in range(10 * limits.security.USER_FAILURES_BURST):
                    if (await log_in(f"secret guess {number}")).status_code == 429:
                        break
                else:
                    pytest.fail("the node did not limit the guesses")
                metrics = (
                    await http.get("/metrics", headers={"authorization": f"Bearer {own}"})
                ).text
            node.send(signal.SIGTERM)
            assert await node.wait_for_exit() == 0
    assert 'dynakv_authentications_total{method="password",outcome="exhausted"} 1.0' in metrics
    file = cluster.audit_file(node)
    records = read_audit(file)
    assert {"login", "login_failed", "token_issued"} <= {record["event"] for record in records}
    assert "exhausted" in {record.get("error") for record in records}
    puts = [r for r in read_audit(data_file_of(file)) if r["keys"] == ["audited"]]
    assert [(r["user"], r["request_id"], r["source"].split(":")[0]) for r in puts] == [
        (ADMIN, "put-1", "127.0.0.1")
    ] * 2
    output = node.output() + metrics + file.read_text() + data_file_of(file).read_text()
    secrets = ("secret guess", "secret value", "$argon2", ADMIN_PASSWORD, own, external, unsigned)
    assert not [secret for secret in secrets if secret in output]
