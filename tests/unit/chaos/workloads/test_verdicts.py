"""Bug-finding workloads pass on a correct store and fail on a faulty one."""

import asyncio
import itertools
from collections import Counter
from collections.abc import AsyncIterator
from random import Random

import pytest
from aiohttp import web

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action, RequestOutcome, Trial, TrialMetadata
from chaos.checkers.rules import (
    definite_failures,
    integrity,
    lost_writes,
    resurrection,
    sibling_sets,
)
from chaos.workloads.blind import BlindWrites
from chaos.workloads.bulk import PreloadedSiblings
from chaos.workloads.claims import NameClaims
from chaos.workloads.clients.lab_client import LabClient, TrialRequests
from chaos.workloads.multi_key import BulkReadsAndWrites, KeyLists
from chaos.workloads.registers import Registers
from chaos.workloads.workload import PRELOAD, Workload
from chaos.workloads.write_once import WriteOnce
from tests.unit.chaos.little_store import LittleStore, little_store

MODE = ConsistencyMode(r=1, w=1, sloppy=False, n=1)
RULES = (lost_writes, sibling_sets, resurrection, integrity, definite_failures)


class Try:
    """A workload's steps by two clients, and what the rules say of them."""

    def __init__(self, store: LittleStore, clients: list[LabClient]) -> None:
        self.store = store
        self._clients = clients
        self.history = clients[0].history

    async def run(self, workload: Workload, *, steps: int) -> None:
        async def one(client: LabClient) -> None:
            rng = Random(client.name)
            for _ in range(steps):
                await workload.run_step(client, rng, 0.0)

        await workload.prepare({client.name: client for client in self._clients})
        await asyncio.gather(*map(one, self._clients))

    def sizes(self) -> list[int]:
        """Of all values sent, in bytes."""
        puts = [request for request in self.store.requests if request.method == "POST"]
        return sorted(int(request.headers["Content-Length"]) for request in puts)

    def broken(self, workload: Workload) -> set[str]:
        """The rules that are broken, now that nobody asks any more."""
        head = TrialMetadata(name="t", title="", duration_s=1.0, nodes=("n1",), modes=(MODE,))
        trial = Trial(
            head=head,
            operations=self.history.operations(),
            final=tuple(self.store.state(*place) for place in workload.object_keys()),
        )
        outcomes = [rule.check(trial) for rule in RULES]
        assert LabVerdict.INVALID not in {outcome.verdict for outcome in outcomes}
        return {outcome.rule for outcome in outcomes if outcome.verdict is LabVerdict.FAIL}


@pytest.fixture
async def trial() -> AsyncIterator[Try]:
    history = TrialRequests(itertools.count(0.0, 0.5).__next__)
    async with little_store() as store:
        urls = dict.fromkeys(("n1", "n2", "n3"), store.url)
        async with (
            LabClient("a1", "A", urls, history, 5.0) as one,
            LabClient("b1", "B", urls, history, 5.0) as other,
        ):
            yield Try(store, [one, other])


# -- claims --------------------------------------------------------------------------------------


async def test_name_claims_pass_on_correct_store(trial: Try) -> None:
    claims = NameClaims(MODE, keys=2)
    await trial.run(claims, steps=100)
    operations = trial.history.operations()
    outcomes = Counter((op.action, op.outcome) for op in operations)
    assert outcomes[Action.PUT, RequestOutcome.OK] > 10
    assert outcomes[Action.PUT, RequestOutcome.FAIL] > 30
    assert outcomes[Action.DELETE, RequestOutcome.OK] > 10
    assert {op.status for op in operations if op.outcome is RequestOutcome.FAIL} == {412}
    assert trial.broken(claims) == set()


async def test_storing_rejected_claims_is_detected(trial: Try) -> None:
    trial.store.stores_refused = True
    claims = NameClaims(MODE, keys=2)
    await trial.run(claims, steps=30)
    assert definite_failures.RULE.name in trial.broken(claims)


# -- long values ---------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", [Registers, BlindWrites])
async def test_workloads_occasionally_write_long_values(
    kind: type[Registers | BlindWrites], trial: Try
) -> None:
    workload = kind(MODE, keys=3)
    await trial.run(workload, steps=200)
    sizes = trial.sizes()
    assert sizes[len(sizes) // 2] < 100
    assert sizes[-1] > 16_384
    assert trial.broken(workload) == set()


@pytest.mark.parametrize("kind", [Registers, BlindWrites])
async def test_truncating_long_values_is_detected(
    kind: type[Registers | BlindWrites], trial: Try
) -> None:
    trial.store.kept_bytes_max = 16_384
    workload = kind(MODE, keys=3)
    await trial.run(workload, steps=200)
    assert integrity.RULE.name in trial.broken(workload)


# -- bulk ----------------------------------------------------------------------------------------


async def test_preload_is_balanced_across_nodes_and_recorded(trial: Try) -> None:
    bulk = PreloadedSiblings(MODE, keys=30, each=4)
    await trial.run(bulk, steps=0)
    operations = trial.history.operations()
    assert {(op.note, op.outcome) for op in operations} == {(PRELOAD, RequestOutcome.OK)}
    assert Counter(op.key for op in operations) == dict.fromkeys(bulk.keys, 4)
    assert Counter(op.node for op in operations) == {"n1": 40, "n2": 40, "n3": 40}
    assert len({(op.key, op.node) for op in operations}) == 90
    await trial.run(bulk, steps=30)
    assert trial.broken(bulk) == set()


async def test_occasional_dropped_writes_are_detected(trial: Try) -> None:
    numbers = itertools.count(1)

    async def drops_one_in_50(request: web.Request) -> web.Response | None:
        is_dropped = request.method == "POST" and next(numbers) % 50 == 0
        return web.Response(status=204) if is_dropped else None

    trial.store.instead = drops_one_in_50
    bulk = PreloadedSiblings(MODE, keys=30, each=4)
    await trial.run(bulk, steps=10)
    assert lost_writes.RULE.name in trial.broken(bulk)


# -- metadata, lists, keys that are written once -------------------------------------------------


@pytest.mark.parametrize("header", ["content-type", "x-riak-meta-by"])
async def test_changed_value_header_is_detected(trial, header):
    trial.store.changed_headers = {header: "other/other"}
    once = WriteOnce(MODE, keys=2)
    await trial.run(once, steps=3)
    assert trial.broken(once) == {integrity.RULE.name}


async def test_each_key_is_written_once_and_then_read(trial):
    once = WriteOnce(MODE, keys=9, preloaded=2)
    await trial.run(once, steps=6)
    written = [op.key for op in trial.history.operations() if op.is_write]
    assert sorted(written) == sorted(once.acknowledged) == sorted(once.keys)
    assert len(trial.history.operations()) == 9 + 5
    assert trial.broken(once) == set()


async def test_key_listings_are_recorded_as_keys_change(trial):
    lists = KeyLists(MODE, keys=2)
    await trial.run(lists, steps=40)
    assert {len(one.keys) for one in trial.history.lists} >= {1, 2}
    assert {one.is_query for one in trial.history.lists} == {True, False}
    assert trial.broken(lists) == set()


async def test_batch_uses_bulk_requests_with_per_key_outcomes(trial):
    async def answer(request):
        count = len((await request.json())["keys"])
        done = {"status": 404 if request.path.endswith("/get") else 204}
        refused = {"status": 503, "error": "no quorum", "definite": False}
        return web.json_response({"failed": 1, "results": [refused, *[done] * (count - 1)]})

    trial.store.instead = answer
    await trial.run(BulkReadsAndWrites(MODE, keys=9), steps=1)
    assert Counter(one.path[-3:] for one in trial.store.requests)["put"] == 2
    writes = Counter(op.outcome for op in trial.history.operations() if op.is_write)
    assert writes == {RequestOutcome.INFO: 2, RequestOutcome.OK: 6}
