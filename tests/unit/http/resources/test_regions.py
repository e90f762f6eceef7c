"""The status of regions names a key only to those who may list keys."""

import json

import pytest

from dynamo.core.reports.regions import Regions, RegionStatus, SlowKey
from dynamo.features.regions.node.admin.region_commands import RegionCommands
from tests.unit.http.authenticated import front_end

SLOW = SlowKey(bucket="redis/0", key="session:secret", size_bytes=1, waited_ms=1)


@pytest.mark.parametrize(
    ("grants", "shown"),
    [([], ""), ([("riak_kv.list_keys", "default")], ""), ([("riak_kv.list_keys",)], SLOW.key)],
)
async def test_name_of_slow_key_is_shown_only_with_unrestricted_grant(monkeypatch, grants, shown):
    async def status(_operating):
        return Regions(name="eu", regions=[RegionStatus(name="us", state="linked", slow_key=SLOW)])

    monkeypatch.setattr(RegionCommands, "status", status)
    async with front_end() as opened:
        login = await opened.user(("dynamo.observe",), *grants)
        response = await opened.client.ask("GET", "/admin/regions", login, b"")
    assert json.loads(response.body)["regions"][0]["slow_key"]["key"] == shown
