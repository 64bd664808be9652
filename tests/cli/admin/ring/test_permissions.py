"""The commands that report on the ring, for a user who may see only a part of it."""

import asyncio

import pytest

from dynakv.cli.admin.ring import plan, show, staging
from dynakv.cli.admin.status import outage
from dynakv.errors import PermissionDeniedError
from tests.support.access_matrix import PASSWORD
from tests.support.grpc_access import grpc_users
from tests.support.rpc import run_bounded


def test_reports_on_the_ring_need_the_monitor_permission(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DYNAKV_USER", "reader")
    monkeypatch.setenv("DYNAKV_PASSWORD", PASSWORD)
    options = show.RingOptions("default", groups=False, vnodes=False, output="table")

    async def scenario() -> None:
        async with grpc_users() as users:
            endpoints = [users.endpoint]
            with pytest.raises(PermissionDeniedError):
                await show.show(endpoints, options, 0, clear=False)
            with pytest.raises(PermissionDeniedError):
                await plan.show(endpoints, plan.ChangeOptions(), json_output=False)
            with pytest.raises(PermissionDeniedError):
                await outage.show(endpoints, "n1", json_output=False)
            with pytest.raises(PermissionDeniedError):
                await asyncio.to_thread(staging.show_plan, endpoints, json_output=False)
            monkeypatch.setenv("DYNAKV_USER", "monitor")
            assert await show.show(endpoints, options, 0, clear=False) == 0

    run_bounded(scenario())
