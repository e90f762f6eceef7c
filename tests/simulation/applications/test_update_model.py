"""Random updates of one key from tasks or threads, checked against a sequential model.

The value holds a set of items and a log of the changes that produced it, so each read and each
write shows which changes it contains. Each seed enables a random subset of the disturbances.
"""

import asyncio
import json
import random
import time
from dataclasses import dataclass
from functools import partial

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients, url
from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo import JSON, Client, Lost, SyncClient, Value
from dynamo.client.headers import VCLOCK
from dynamo.client.network.transport import Transport
from tests.search import SEARCH, sized
from tests.simulation.support.scenario import in_world
from tests.support.virtual_threads import block_on, in_thread, use_virtual_threads

pytestmark = pytest.mark.simulation

EMPTY = {"log": [], "items": []}
RACES = ("deletes", "second client", "overtaken changes")
FAULTS = ("cancellations", "lost responses", "stalls")
STALL_S = 0.99
READ_S = 0.02
RACE_WINDOW_S = 0.4
"""The longest time for which the workload delays a write and its response, with a margin."""

NORMALIZED_HEADERS = (
    {"content_type": "application/json;charset=utf-8"},
    {"content_type": " application/json ; version=2; Charset= utf-8 "},
    {"content_type": "application/json; version=2"},
    {"content_encoding": " identity"},
    {"meta": (("Owner", " ann\t"), ("note", ""))},
    {"meta": (("OWNER", "ann,bob"), ("Team", "a,  b "))},
    {"indexes": (("size_int", "+007"), ("size_int", "7"), ("size_int", "-0"))},
    {"indexes": (("Tag_bin", "b,a"), ("tag_bin", "c\td,"), ("tag_bin", ""))},
    {"links": ((b"a b", b"k+/", b"t,"), (b"a b", b"k+/", b"t,"))},
)
"""Attributes of a value that a read returns in a different form, or that HTTP has to escape."""


@dataclass
class Update:
    number: int
    action: str
    burst_began_at_s: float
    stall_s: float = 0
    calls: int = 0
    called_at_s: float = 0
    ended_at_s: float | None = None
    seen: dict | None = None
    outcome: str = "acknowledged"

    @property
    def is_change(self):
        return self.action in ("add", "remove")

    def apply(self, value):
        items = [*value["items"], self.number] if self.action == "add" else value["items"][1:]
        return {"log": [*value["log"], self.number], "items": items}


def union(values):
    return {name: sorted({entry for value in values for entry in value[name]}) for name in EMPTY}


class Workload:
    """Runs the operations, and records their history."""

    def __init__(self, seed, callers):
        self.random = random.Random(seed)
        self.uses_threads = callers == "threads"
        self.enabled = {fault for fault in FAULTS if self.random.random() < 0.7}
        if seed % 2:
            self.enabled.update(self.random.sample(RACES, self.random.randint(1, 3)))
        self.updates = []
        self.called = []
        self.writes = []
        self.refused = []
        self.lost = set()
        self.deletes = []
        self.final = EMPTY
        self.burst_began_at_s = 0

    def happens(self, disturbance, probability):
        return disturbance in self.enabled and self.random.random() < probability

    async def exchange(self, send, request):
        if request.is_read or not request.path.endswith("/keys/k"):
            return await send()
        log = json.loads(request.body)["log"]
        write = (time.monotonic(), request.headers.get(VCLOCK), log)
        self.writes.append(write)
        await asyncio.sleep(self.random.choice([0, 0.02, 0.15]))
        sending = asyncio.create_task(send())
        try:
            answer = await asyncio.shield(sending)
        finally:
            if (await sending).status == 412:  # an abandoned request would race with the next one
                self.writes.remove(write)  # the key was deleted, so its updates start over
                self.refused.append(write)
        await asyncio.sleep(self.random.choice([0, 0.02, 0.15]))
        if self.happens("lost responses", 0.15):
            self.lost.add(log[-1])
            raise Lost("injected", definite=False)
        return answer

    def change(self, update, task, value):
        update.calls += 1
        update.called_at_s = time.monotonic()
        update.seen = value or EMPTY
        self.called.append(update)
        if self.happens("cancellations", 0.2):
            task.get_loop().call_later(self.random.choice([0, 0.01, 0.12]), task.cancel)
        if update.stall_s:
            block_on(asyncio.sleep(update.stall_s))
        if update.action == "raise":
            raise LookupError
        if not update.is_change:
            return None
        headers = NORMALIZED_HEADERS[update.number % len(NORMALIZED_HEADERS)]
        body = json.dumps(update.apply(update.seen)).encode()
        return Value(body=body, **{"content_type": "application/json", **headers})

    async def update(self, bucket, *, is_blocking):
        action = self.random.choice(["add", "add", "add", "remove", "skip", "raise"])
        update = Update(len(self.updates), action, self.burst_began_at_s)
        self.updates.append(update)
        if is_blocking and self.happens("stalls", 0.15):
            may_be_overtaken = not update.is_change or "overtaken changes" in self.enabled
            update.stall_s = self.random.choice([0.1, 0.3, 3 if may_be_overtaken else 0.4])
        task = asyncio.current_task()
        if self.happens("cancellations", 0.05):
            task.get_loop().call_later(self.random.random(), task.cancel)
        call = partial(bucket.update, "k", partial(self.change, update, task))
        try:
            await (in_thread(call) if is_blocking else call())
        except LookupError:
            assert action == "raise"
        except asyncio.CancelledError:
            update.outcome = "cancelled"
        except Lost:
            update.outcome = "unknown"
        update.ended_at_s = time.monotonic()

    async def consume(self, bucket):
        await asyncio.sleep(self.random.uniform(0, 3))
        began_at_s = time.monotonic()
        if found := await bucket.get("k"):
            await bucket.delete("k", context=found.context)
            self.deletes.append((began_at_s, time.monotonic(), set(found.value["log"])))

    async def run(self, world):
        def exchange(transport, request, timeout_s):
            return self.exchange(partial(send, transport, request, timeout_s), request)

        send = Transport.exchange
        serve_clients(world)
        await world.start_all()
        with application(world), pytest.MonkeyPatch.context() as patch:
            patch.setattr(Transport, "exchange", exchange)
            async with Client(url("n1")) as first, Client(url("n2")) as second:
                await first.ensure_bucket_type("t", {"allow_mult": True})
                use_virtual_threads(patch, first._client_parts.connections)
                main, other = (
                    client.bucket("b", bucket_type="t", codec=JSON, resolve=union)
                    for client in (SyncClient(url("n1")) if self.uses_threads else first, second)
                )
                for _ in range(3):
                    await self.run_burst(main, other)
                self.final = (await other.get("k")).value or EMPTY

    async def run_burst(self, main, other):
        self.burst_began_at_s = time.monotonic()
        async with asyncio.TaskGroup() as tasks:
            for _ in range(self.random.randint(4, 24)):
                tasks.create_task(self.update(main, is_blocking=self.uses_threads))
                if self.happens("second client", 0.2):
                    tasks.create_task(self.update(other, is_blocking=False))
                if self.happens("deletes", 0.1):
                    tasks.create_task(self.consume(other))
                await asyncio.sleep(self.random.choice([0, 0, 0, 0.02]))
        await asyncio.sleep(RACE_WINDOW_S)


def check_changes_are_sent_once(history):
    first_contexts = {}
    for sent_at_s, context, log in history.writes:
        assert log[-1] not in first_contexts, "a write contains no new change"
        for number in log:
            if number not in first_contexts:
                first_contexts[number] = context
                assert sent_at_s <= history.updates[number].ended_at_s, "sent after returning"
            else:
                assert context != first_contexts[number], "a change was sent twice"


def check_outcomes(history):
    assert "deletes" in history.enabled or not history.refused
    stored = set(history.final["log"]).union(*(log for _, _, log in history.deletes))
    for update in history.updates:
        assert update.calls <= 1 + len(history.refused)
        if update.outcome == "unknown":
            assert any(
                log[-1] in history.lost and sent_at_s <= update.ended_at_s
                for sent_at_s, _, log in history.writes + history.refused
            ), "an update failed without a fault"
        if update.outcome == "acknowledged":
            assert stored.issuperset(update.seen["log"]), "a result is based on an unwritten value"
            assert (update.number in stored) == update.is_change


def check_deleted_data_stays_deleted(history):
    for began_at_s, ended_at_s, deleted in history.deletes:
        has_raced = any(
            update.is_change
            and update.called_at_s - RACE_WINDOW_S < ended_at_s
            and update.ended_at_s + RACE_WINDOW_S > began_at_s
            for update in history.called
        )
        if not has_raced:
            later = [
                one.seen for one in history.called if one.called_at_s > ended_at_s + RACE_WINDOW_S
            ]
            assert deleted.isdisjoint(union([history.final, *later])["log"])


def check_unsent_changes_are_not_overtaken(history):
    for sent_at_s, _, log in history.writes:
        author = history.updates[log[-1]]
        for update in history.called:
            if not author.stall_s and author.called_at_s < update.called_at_s < sent_at_s:
                assert author.number in update.seen["log"]


def check_updates_are_sequential(history):
    """Only a stalled queue may let updates race. The model does not apply after that."""
    model = EMPTY
    for update in history.called:
        if not set(model["log"]).issubset(update.seen["log"]):
            assert update.called_at_s - update.burst_began_at_s >= STALL_S
            assert not any(
                other.outcome == "acknowledged"
                and READ_S < update.called_at_s - other.ended_at_s < STALL_S
                for other in history.updates
            ), "an update missed an earlier change"
            return
        if update.outcome == "acknowledged":
            assert update.seen == model
        if update.number in history.final["log"]:
            model = update.apply(model)
    assert history.final == model


@pytest.mark.parametrize("callers", ["tasks", "threads"])
@pytest.mark.parametrize("offset", range(sized(6, thorough=200)))
def test_updates_match_the_model(offset, callers):
    seed = SEARCH.seed + offset
    history = Workload(seed, callers)
    options = WorldOptions(nodes=3, partitions=8, weather=LatencyProfile(spike_s=0.002))
    in_world(seed, options, history.run)
    check_changes_are_sent_once(history)
    check_outcomes(history)
    check_deleted_data_stays_deleted(history)
    if history.enabled.isdisjoint(RACES):
        check_unsent_changes_are_not_overtaken(history)
        check_updates_are_sequential(history)


def run_increments(count, before_request):
    """Returns the result or error of each of `count` simultaneous updates, and the elapsed time."""
    send = Transport.exchange

    async def exchange(transport, request, timeout_s):
        if request.path.endswith("/keys/k"):
            await before_request(request)
        return await send(transport, request, timeout_s)

    async def scenario(world):
        serve_clients(world)
        await world.start_all()
        with application(world), pytest.MonkeyPatch.context() as patch:
            patch.setattr(Transport, "exchange", exchange)
            async with Client(url("n1")) as client:
                await client.ensure_bucket_type("t", {"allow_mult": True})
                bucket = client.bucket("b", bucket_type="t", codec=JSON, resolve=max)
                began_at_s = time.monotonic()
                calls = [
                    bucket.update("k", lambda total: (total or 0) + 1, retry_s=10)
                    for _ in range(count)
                ]
                results = await asyncio.gather(*calls, return_exceptions=True)
                return results, time.monotonic() - began_at_s

    options = WorldOptions(nodes=3, partitions=8, weather=LatencyProfile(spike_s=0.002))
    return in_world(1, options, scenario)


def test_updates_fail_concurrently_if_only_writes_time_out():
    async def lose_writes(request):
        if not request.is_read:
            await asyncio.sleep(5)
            raise Lost("injected", definite=False)

    results, elapsed_s = run_increments(150, lose_writes)
    assert {*map(type, results)} == {Lost}
    assert elapsed_s < 11
