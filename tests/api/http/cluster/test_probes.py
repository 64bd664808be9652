"""The problems that make a node not ready."""

import asyncio
from unittest.mock import Mock

import httpx

from dynakv.api.http.app import create_app
from dynakv.api.http.services import Services
from dynakv.node.state.problems import Problem, ProblemKind


def test_only_a_node_that_rejects_requests_itself_is_not_ready() -> None:
    admin = Mock()
    transport = httpx.ASGITransport(create_app(Services(Mock(access=None), admin, Mock())))

    async def find_unready_kinds() -> set[str]:
        kinds = set()
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
            for kind in ProblemKind:
                admin.status().node.problems = [Problem(kind, "has a problem")]
                assert (await client.get("/livez")).status_code == 200
                response = await client.get("/readyz")
                if response.status_code != 200:
                    assert response.status_code == 503
                    assert response.json()["detail"].endswith("has a problem")
                    kinds.add(kind.value)
        return kinds

    expected = {"clock_out_of_sync", "clock_behind", "restored_alone", "shutting_down"}
    assert asyncio.run(find_unready_kinds()) == expected
