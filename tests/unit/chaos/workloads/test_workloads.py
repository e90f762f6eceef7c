"""Workloads against a correct store, with working and failing connections."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Callable, Sequence
from random import Random

import pytest
from aiohttp import web

from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome
from chaos.errors import ClusterError
from chaos.experiments.catalogue import index
from chaos.experiments.trial.plan import PARTITIONS
from chaos.workloads.blind import UNSETTLED_MAX, BlindWrites
from chaos.workloads.bulk import PreloadedSiblings
from chaos.workloads.cart import ITEMS_MAX, ShoppingCarts
from chaos.workloads.claims import NameClaims
from chaos.workloads.clients.lab_client import LabClient, TrialRequests
from chaos.workloads.deletes import Deletes
from chaos.workloads.elements import cart_outcome, decode_elements, outcome_of_set
from chaos.workloads.multi_key import LongKeyLists
from chaos.workloads.registers import UNKNOWN_MAX, Registers
from chaos.workloads.set_add import SetAdd
from chaos.workloads.workload import PRELOAD, Workload
from dynamo.core.cluster.ring import Ring
from dynamo.core.ids import Key, encode_key
from dynamo.node.coverage.scans import PAGE_KEYS
from tests.unit.chaos.little_store import LittleStore, little_store

MODE = ConsistencyMode(r=2, w=2, sloppy=False)
LWW = ConsistencyMode(r=2, w=2, sloppy=False, conflicts=Conflicts.LWW)

REFUSED = 412
"""What a claim of a name that somebody has is answered with."""

ALL: dict[str, Callable[[], Workload]] = {
    "registers": lambda: Registers(MODE, keys=3),
    "set-add": lambda: SetAdd(MODE),
    "cart": lambda: ShoppingCarts(MODE),
    "deletes": lambda: Deletes(MODE),
    "blind": lambda: BlindWrites(MODE),
    "claims": lambda: NameClaims(MODE),
    "bulk": lambda: PreloadedSiblings(MODE, keys=4, each=2),
}


@pytest.fixture
async def store() -> AsyncIterator[LittleStore]:
    async with little_store() as made:
        yield made


@pytest.fixture
def history() -> TrialRequests:
    return TrialRequests(itertools.count(0.0, 0.5).__next__)


@pytest.fixture
async def clients(
    store: LittleStore, history: TrialRequests
) -> AsyncIterator[dict[str, LabClient]]:
    urls = {"n1": store.url, "n2": store.url}
    async with (
        LabClient("a1", "A", urls, history, 5.0) as one,
        LabClient("b1", "B", urls, history, 5.0) as other,
    ):
        yield {"a1": one, "b1": other}


async def walk(
    workload: Workload, clients: Sequence[LabClient], *, steps: int, seed: int = 1
) -> None:
    """All clients at once, each one step after the other."""

    async def one(client: LabClient) -> None:
        rng = Random(f"{seed} {client.name}")
        for _ in range(steps):
            await workload.run_step(client, rng, 0.0)

    await asyncio.gather(*map(one, clients))


def of_key(history: TrialRequests, key: str) -> list[Operation]:
    return [operation for operation in history.operations() if operation.key == key]


def values(store: LittleStore, workload: Workload, key: str) -> list[str]:
    return store.values(f"/types/{workload.mode.conflicts}/buckets/{workload.bucket}/keys/{key}")


@pytest.mark.parametrize("name", ALL)
async def test_workload_declares_all_keys_in_advance(
    name: str, clients: dict[str, LabClient], history: TrialRequests
) -> None:
    workload = ALL[name]()
    await workload.prepare(clients)
    await walk(workload, list(clients.values()), steps=20)
    operations = history.operations()
    assert {op.outcome for op in operations if op.status != REFUSED} == {RequestOutcome.OK}
    places = {("siblings", op.bucket, op.key) for op in operations}
    assert places <= set(workload.object_keys())
    assert {(op.workload, op.mode) for op in operations} == {(name, "strict 3/2/2")}
    assert {op.node for op in operations} == {"n1", "n2"}


@pytest.mark.parametrize("name", ALL)
async def test_step_completes_when_connections_abort(
    name: str, clients: dict[str, LabClient], history: TrialRequests, store: LittleStore
) -> None:
    async def hangs_up(request: web.Request) -> web.StreamResponse:
        assert request.transport is not None
        request.transport.abort()
        return web.Response()

    store.instead = hangs_up
    await walk(ALL[name](), list(clients.values()), steps=10)
    operations = history.operations()
    assert operations
    assert {(op.is_write, op.outcome) for op in operations} <= {
        (False, RequestOutcome.FAIL),
        (True, RequestOutcome.INFO),
    }


async def test_workload_keys_are_disjoint_across_modes_and_names() -> None:
    assert not set(SetAdd(MODE).object_keys()) & set(SetAdd(LWW).object_keys())
    assert not set(SetAdd(MODE).object_keys()) & set(
        SetAdd(MODE, name="set-add-locked").object_keys()
    )


@pytest.mark.usefixtures("instant_retries")
async def test_failed_preload_raises(clients: dict[str, LabClient], store: LittleStore) -> None:
    async def unavailable(request: web.Request) -> web.StreamResponse:
        return web.Response(status=503, text="no\n")

    store.instead = unavailable
    with pytest.raises(ClusterError, match="registers-strict-2-2"):
        await Registers(MODE, keys=2).prepare(clients)


# -- registers -----------------------------------------------------------------------------------


async def test_register_write_uses_latest_context_of_client(
    clients: dict[str, LabClient], history: TrialRequests, store: LittleStore
) -> None:
    registers = Registers(MODE, keys=3, read_fraction=0.4)
    await registers.prepare(clients)
    await walk(registers, list(clients.values()), steps=60)
    operations = history.operations()
    preload, rest = operations[:3], operations[3:]
    assert {op.note for op in preload} == {PRELOAD}
    assert len(rest) == 120, "a step is one request"
    assert 20 < sum(not op.is_write for op in rest) < 80
    for write in (op for op in rest if op.is_write):
        assert write.based_on is not None
        basis = operations[write.based_on]
        assert basis.key == write.key
        assert basis.client == write.client or basis.note == PRELOAD
        newest = [
            op.index
            for op in of_key(history, write.key)
            if op.client == write.client and op.returned_s < write.invoked_s
        ]
        assert basis.index == max(newest, default=basis.index)
    assert store.siblings <= 3, "as many as there are clients, and the preload"


async def test_lanes_share_client_context(
    clients: dict[str, LabClient], history: TrialRequests
) -> None:
    registers = Registers(MODE, keys=1, read_fraction=0.0)
    await registers.prepare(clients)
    for number in (1, 2):
        await registers.run_step(clients["a1"].copy_for_lane(number), Random(1), 0.0)
    assert [op.based_on for op in history.operations()] == [None, 0, 1]


async def test_indeterminate_writes_per_key_are_bounded(
    clients: dict[str, LabClient], history: TrialRequests, store: LittleStore
) -> None:
    async def no_answer(request: web.Request) -> web.StreamResponse:
        return web.Response(status=503, text="no\n")

    workload = ALL["registers"]()
    await workload.prepare(clients)
    store.instead = no_answer
    await walk(workload, [clients["a1"]], steps=100)
    store.instead = None
    keys = len(workload.keys)
    unknown = [op for op in history.operations() if op.outcome is RequestOutcome.INFO]
    assert len(unknown) == keys * UNKNOWN_MAX
    await walk(workload, [clients["a1"]], steps=30)
    assert any(op.is_write for op in history.operations()[-10:]), "it looked, and goes on"


# -- sets and carts ------------------------------------------------------------------------------


async def test_concurrent_set_adds_survive_with_siblings(
    clients: dict[str, LabClient], history: TrialRequests, store: LittleStore
) -> None:
    work = SetAdd(MODE)
    await walk(work, list(clients.values()), steps=50)
    outcome = outcome_of_set(of_key(history, "k0"), values(store, work, "k0"))
    assert len(outcome.acknowledged) == len(outcome.survivors) == 100
    assert outcome.losses == ()
    assert store.siblings == 2, "they did race"


async def test_concurrent_set_adds_are_lost_with_lww(
    clients: dict[str, LabClient], history: TrialRequests, store: LittleStore
) -> None:
    work = SetAdd(LWW)
    await walk(work, list(clients.values()), steps=50)
    outcome = outcome_of_set(of_key(history, "k0"), values(store, work, "k0"))
    assert len(outcome.acknowledged) == 100
    assert outcome.lost
    assert any(loss.hidden_by is not None for loss in outcome.losses)


async def test_locked_set_adds_survive_with_lww(
    clients: dict[str, LabClient], history: TrialRequests, store: LittleStore
) -> None:
    work = SetAdd(LWW, lock=asyncio.Lock())
    await walk(work, list(clients.values()), steps=50)
    outcome = outcome_of_set(of_key(history, "k0"), values(store, work, "k0"))
    assert len(outcome.survivors) == 100
    operations = history.operations()
    assert [op.action for op in operations] == [Action.GET, Action.PUT] * 100


async def test_cart_keeps_items_and_stays_bounded(
    clients: dict[str, LabClient], history: TrialRequests, store: LittleStore
) -> None:
    work = ShoppingCarts(MODE, keys=1, remove_fraction=0.1)
    await walk(work, list(clients.values()), steps=60)
    final = values(store, work, "k0")
    outcome = cart_outcome(of_key(history, "k0"), final)
    assert outcome.lost == set()
    assert outcome.removed
    assert len(decode_elements(final)) <= 2 * ITEMS_MAX


# -- deletes and blind writes --------------------------------------------------------------------


async def test_deletes_and_rewrites_use_read_context(
    clients: dict[str, LabClient], history: TrialRequests
) -> None:
    await walk(Deletes(MODE, keys=2), list(clients.values()), steps=60)
    operations = history.operations()
    deletes = [op for op in operations if op.action is Action.DELETE]
    anew = [
        op
        for op in operations
        if op.action is Action.PUT
        and op.based_on is not None
        and operations[op.based_on].shown == ()
        and operations[op.based_on].shown_deleted
    ]
    assert deletes
    assert anew
    assert all(op.based_on is not None and operations[op.based_on].shown for op in deletes)
    names = [op.written for op in operations if op.is_write]
    assert len(set(names)) == len(names)


async def test_blind_write_siblings_are_bounded(
    clients: dict[str, LabClient], history: TrialRequests, store: LittleStore
) -> None:
    await walk(BlindWrites(MODE, keys=1), list(clients.values()), steps=100)
    operations = history.operations()
    blind = [op for op in operations if op.is_write and op.based_on is None]
    assert len(blind) > 100
    assert UNSETTLED_MAX <= store.siblings < 30


def test_many_keys_workload_exceeds_one_page_per_partition():
    [plan] = index.find_experiments("many-keys")[0].plan_trials(["drop"], 1)
    [flow] = [flow for flow in plan.load if isinstance(flow.make_workload(), LongKeyLists)]
    ring = Ring(PARTITIONS)
    keys = {
        encode_key(Key(*map(str.encode, place))) for place in flow.make_workload().object_keys()
    }
    assert len({ring.partition_of(key) for key in keys}) == 1
    assert len(keys) > 1.1 * PAGE_KEYS  # clients delete some
