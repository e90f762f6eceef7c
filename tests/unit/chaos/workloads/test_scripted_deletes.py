"""The scripted delete and cold data workloads."""

import itertools
from collections.abc import AsyncIterator
from random import Random

import pytest
from aiohttp import web

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action
from chaos.checkers.recordings.values import parse_value_name
from chaos.errors import ClusterError
from chaos.workloads.clients.lab_client import LabClient, TrialRequests
from chaos.workloads.cold_data import ColdData
from chaos.workloads.scripted_deletes import FINAL_READ, KeyGroup, ScriptedDeletes
from tests.unit.chaos.little_store import LittleStore, little_store

MODE = ConsistencyMode(r=2, w=2, sloppy=False)


@pytest.fixture
async def store() -> AsyncIterator[LittleStore]:
    async with little_store() as made:
        yield made


@pytest.fixture
def history() -> TrialRequests:
    return TrialRequests(itertools.count(0.0, 0.5).__next__)


@pytest.fixture
async def client(store: LittleStore, history: TrialRequests) -> AsyncIterator[LabClient]:
    urls = {"n1": store.url, "n2": store.url}
    async with LabClient("script", "A", urls, history, 5.0) as made:
        yield made


async def refused(_: web.Request) -> web.Response:
    return web.Response(status=503, headers={"X-Dynamo-Definite": "true"}, text="no")


async def test_key_groups_have_equal_size_and_rewrites_use_delete_context(
    client: LabClient, history: TrialRequests
) -> None:
    doomed, rng = ScriptedDeletes(MODE, each=2), Random(1)
    await doomed.prepare({"script": client})
    assert [len(doomed.keys_in(fate)) for fate in KeyGroup] == [2, 2, 2]
    await doomed.delete(client, doomed.keys_in(KeyGroup.GONE, KeyGroup.ANEW), rng)
    await doomed.write(client, doomed.keys_in(KeyGroup.ANEW, KeyGroup.KEPT), rng)
    await doomed.read_everywhere(client, doomed.keys)
    looks = [o for o in history.operations() if o.note == FINAL_READ]
    assert {look.node for look in looks} == {"n1", "n2"}
    shown = {look.key: len(look.shown or ()) for look in looks}
    assert shown == {key: key not in doomed.keys_in(KeyGroup.GONE) for key in doomed.keys}
    for put in history.operations():
        if put.action is Action.PUT and put.key in doomed.keys_in(KeyGroup.ANEW) and not put.note:
            assert put.based_on is not None


async def test_missing_keys_are_not_deleted(client: LabClient, history: TrialRequests) -> None:
    doomed = ScriptedDeletes(MODE, each=1)
    await doomed.delete(client, doomed.keys, Random(1))
    assert {operation.action for operation in history.operations()} == {Action.GET}


@pytest.mark.usefixtures("instant_retries")
async def test_failed_scripted_write_raises(client: LabClient, store: LittleStore) -> None:
    doomed = ScriptedDeletes(MODE, each=1)
    store.instead = refused
    with pytest.raises(ClusterError, match="failed to update key"):
        await doomed.write(client, doomed.keys, Random(1))


async def test_cold_data_workload_writes_fixed_size_values_and_can_replace_some(
    client: LabClient, store: LittleStore, history: TrialRequests
) -> None:
    archive = ColdData(MODE, keys=4, value_bytes=100)
    await archive.prepare({"script": client})
    await archive.replace(client, ["k1", "k3"], Random(1))
    puts = [o for o in history.operations() if o.action is Action.PUT]
    assert [put.key for put in puts[-2:]] == ["k1", "k3"]
    assert all(put.based_on is not None for put in puts[-2:])
    values = [parse_value_name(put.written or "") for put in puts]
    assert {len(value.payload) for value in values if value} == {100}
    assert store.siblings == 1


@pytest.mark.usefixtures("instant_retries")
async def test_failed_cold_data_replace_raises(client: LabClient, store: LittleStore) -> None:
    archive = ColdData(MODE, keys=1)
    store.instead = refused
    with pytest.raises(ClusterError, match="failed to overwrite key"):
        await archive.replace(client, ["k0"], Random(1))
