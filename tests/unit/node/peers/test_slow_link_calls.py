"""Calls that travel in pieces, between the two ends of one unreliable connection."""

import asyncio
import random
from collections import Counter
from types import SimpleNamespace

import pytest

from dynamo.errors import DynamoError, Overloaded, PeerLost, PeerUnreachable
from dynamo.node.calls import DONE, call, in_background
from dynamo.node.part import IncomingCall
from dynamo.node.peers.slow_links.handler import KEPT_S, SlowLinkRequestHandler
from dynamo.node.peers.slow_links.sender import CALLS_MAX, SlowLinkSender
from dynamo.node.tasks import Tasks
from dynamo.node.transfers.message_sizes import payload_bytes
from dynamo.node.transfers.slow_links import SlowLinks
from dynamo.node.transfers.staging import StagingArea
from dynamo.rpc.frames import encode_enclosed
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.membership import Heartbeat
from dynamo.rpc.messages.replicas import CopyReply, ForwardPut, PutDone, ReplicaGet, ReplicaPut
from dynamo.rpc.messages.transfers import EnclosedCall, ReadPiece, StorePiece
from tests.unit.node.contexts import node_context
from tests.unit.node.replicas import N1, N2

KEY = b"key"
STATE = random.Random(0).randbytes(100_000)
BYTES_PER_S = 100_000


class Holder:
    def __init__(self):
        self.process = 1
        self.held = Counter()

    def record_keys_in_transit(self, keys, change):
        for key in keys:
            self.held[key] += change


def context():
    loop = asyncio.get_running_loop()
    links = SlowLinks(StagingArea(loop, stalled_after_s=10))
    return node_context(loop=loop, clock_s=loop.time, tasks=Tasks(tasks_max=1000), slow_links=links)


class Pair:
    """N1 calls N2. A reset fails the open calls, of which only some have been handled."""

    def __init__(self):
        self._loop = asyncio.get_running_loop()
        self.caller, self.callee = context(), context()
        self.caller_keys, self.callee_keys = Holder(), Holder()
        self.handled = []
        self.sent = []
        self._open = {}
        self._free_s = 0.0
        self.served = {
            Heartbeat: lambda _, incoming: incoming.respond(DONE),
            ReplicaPut: self._handler(DONE),
            ReplicaGet: self._handler(CopyReply(STATE)),
            ForwardPut: self._handler(PutDone(2, STATE, "")),
        }
        handler = SlowLinkRequestHandler(self.callee, self.served, self.callee_keys, lambda _: None)
        self.served |= handler.handlers()
        self.peers = SimpleNamespace(send_whole=self.send_whole, divert=lambda *_: None)
        self.sender = SlowLinkSender(self.caller, self.peers, self.caller_keys, lambda _: 0.0)
        self.sender.suspect_link(N2)
        self.link = self.caller.slow_links.link_to(N2)
        self.link.is_slow = True

    def serve(self, kind, reply):
        self.served[kind] = self._handler(reply)

    def _handler(self, reply):
        def handle(request, incoming):
            self.handled.append((request, self.caller_keys.held[KEY]))
            incoming.respond(reply)

        return handle

    def _transmit(self, message, callback):
        size_bytes = 20 if isinstance(message, DynamoError) else payload_bytes(message)
        self._free_s = max(self._free_s, self._loop.time()) + size_bytes / BYTES_PER_S
        self._loop.call_at(self._free_s, callback)

    def send_whole(self, node, request, timeout_s, on_reply):
        self.sent.append(request)
        call_id = len(self.sent)
        self._open[call_id] = on_reply
        deadline_s = self._loop.time() + timeout_s

        def respond(reply):
            self._transmit(reply, lambda: self._open.pop(call_id, lambda *_: None)(node, reply))

        def handle():
            if call_id in self._open:
                try:
                    self.served[type(request)](request, IncomingCall(N1, deadline_s, respond))
                except DynamoError as error:
                    respond(error)

        self._transmit(request, handle)

    def reset(self):
        calls, self._open = self._open, {}
        for on_reply in calls.values():
            on_reply(N2, PeerLost("connection closed"))

    async def call(self, request, timeout_s, lane=Lane.CLIENT):
        send = in_background(self.sender.send) if lane is Lane.BACKGROUND else self.sender.send
        return await call(send, N2, request, timeout_s)

    async def assert_nothing_is_left(self):
        await asyncio.sleep(KEPT_S + 1)
        for ctx, keys in ((self.caller, self.caller_keys), (self.callee, self.callee_keys)):
            assert (ctx.slow_links.staging.reserved_bytes, ctx.tasks.failures) == (0, 0)
            assert not any(keys.held.values())
            assert not any(ctx.slow_links.writes_in_pieces.values())


REPAIR = ReplicaPut(KEY, STATE, "")
CLIENT_WRITE = ForwardPut(KEY, STATE, b"", [], 0, return_state=True, trace=False, epoch=1)
READ = ReplicaGet(KEY, "", version_only=False)


@pytest.mark.parametrize("seed", range(40))
async def test_request_is_handled_at_most_once_and_never_after_a_definite_error(seed):
    rng = random.Random(seed)
    pair = Pair()
    request, lane = rng.choice([(REPAIR, Lane.BACKGROUND), (CLIENT_WRITE, Lane.CLIENT)])
    for _ in range(rng.randrange(3)):
        asyncio.get_running_loop().call_later(rng.uniform(0, 3), pair.reset)
    try:
        outcome = await pair.call(request, rng.uniform(0.5, 4), lane)
    except DynamoError as error:
        outcome = error
    await pair.assert_nothing_is_left()
    if isinstance(outcome, DynamoError):
        assert pair.handled in ([], [] if outcome.definite else [(request, 1)])
    else:
        assert pair.handled == [(request, 1)]
        assert outcome in (DONE, PutDone(2, STATE, ""))


@pytest.mark.parametrize("request_", [REPAIR, READ], ids=["write", "read"])
async def test_repair_outlasts_its_timeout_and_resumes_after_resets(request_):
    pair = Pair()
    for at_s in (0.5, 1.4):
        asyncio.get_running_loop().call_later(at_s, pair.reset)
    assert await pair.call(request_, 0.5, Lane.BACKGROUND) in (DONE, CopyReply(STATE))
    pieces = [sent for sent in pair.sent if isinstance(sent, StorePiece | ReadPiece)]
    offsets = [piece.offset for piece in pieces if getattr(piece, "data", True)]
    assert offsets != sorted(set(offsets)), "no piece was in flight during a reset"
    assert offsets.count(0) == 1
    assert len(pair.handled) == 1
    await pair.assert_nothing_is_left()


async def test_source_holds_the_key_until_its_staged_reply_has_been_fetched():
    pair = Pair()
    reading = asyncio.ensure_future(pair.call(READ, 2, Lane.BACKGROUND))
    await asyncio.sleep(0.5)
    assert pair.callee_keys.held[KEY] == 1
    await reading
    await asyncio.sleep(0.1)
    assert pair.callee_keys.held[KEY] == 0


async def test_client_write_keeps_its_deadline_and_its_error_names_the_link():
    pair = Pair()
    began_s = asyncio.get_running_loop().time()
    with pytest.raises(PeerUnreachable, match="slow link to n2"):
        await pair.call(ReplicaPut(KEY, STATE, "", epoch=1), 0.5)
    assert asyncio.get_running_loop().time() - began_s == pytest.approx(0.5, abs=0.01)
    await asyncio.sleep(1)
    assert (pair.handled, pair.callee.slow_links.staging.reserved_bytes) == ([], 0)


async def test_client_write_is_sent_whole_while_the_link_is_only_suspected():
    pair = Pair()
    pair.link.is_slow = False
    await pair.call(CLIENT_WRITE, 10)
    assert pair.sent == [CLIENT_WRITE]


async def test_client_write_is_split_once_the_connection_has_been_blocked_twice():
    pair = Pair()
    pair.link.is_slow = False
    pair.sender.suspect_link(N2, is_reset=True)
    await pair.call(CLIENT_WRITE, 10)
    pair.sender.suspect_link(N2, is_reset=True)
    await pair.call(CLIENT_WRITE, 10)
    assert (len(pair.handled), pair.sent.count(CLIENT_WRITE)) == (2, 1)


async def test_link_that_replies_have_crowded_splits_reads_but_not_writes():
    pair = Pair()
    pair.link.is_slow = False
    await pair.call(READ, 10)
    assert pair.sent == [READ]
    pair.peers.on_crowded_out(N2)
    for _ in range(5):
        assert await pair.call(READ, 10) == CopyReply(STATE)
    await pair.call(CLIENT_WRITE, 10)
    assert (pair.sent.count(READ), pair.sent.count(CLIENT_WRITE)) == (1, 1)


async def test_futile_reads_leave_the_link_idle_for_most_of_the_time():
    pair = Pair()
    read_count = 60
    timeout_s = 0.2 * len(STATE) / BYTES_PER_S
    for _ in range(read_count):
        with pytest.raises(PeerLost):
            await pair.call(READ, timeout_s)
    fetched = {piece.transfer_id for piece in pair.sent if isinstance(piece, ReadPiece)}
    assert 0 < len(fetched) <= 2 * read_count // 3
    assert await pair.call(READ, 10) == CopyReply(STATE)
    await pair.assert_nothing_is_left()


async def test_futile_read_delays_neither_smaller_reads_nor_repairs_nor_writes():
    pair = Pair()
    now_s = asyncio.get_running_loop().time
    for request, lane, state in (
        (READ, Lane.CLIENT, STATE),
        (READ, Lane.BACKGROUND, 20 * STATE),
        (CLIENT_WRITE, Lane.CLIENT, 20 * STATE),
    ):
        pair.serve(ReplicaGet, CopyReply(20 * STATE))
        with pytest.raises(PeerLost):
            await pair.call(READ, 8)
        pair.serve(ReplicaGet, CopyReply(state))
        pair.serve(ForwardPut, PutDone(2, state, ""))
        began_s = now_s()
        await pair.call(request, 60, lane)
        assert now_s() - began_s < len(state) / BYTES_PER_S + 5
        await asyncio.sleep(60)


@pytest.mark.parametrize("lane", Lane)
async def test_requests_that_wait_for_one_link_are_limited_in_bytes(monkeypatch, lane):
    monkeypatch.setattr("dynamo.node.peers.slow_links.sender.CALL_BYTES_MAX", 3 * len(STATE) // 2)
    pair = Pair()
    calls = [pair.call(ReplicaPut(key, STATE, ""), 10, lane) for key in (b"a", b"b", b"c")]
    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    assert outcomes[:-1] == [DONE, DONE]
    assert isinstance(outcomes[-1], Overloaded)
    assert not any(pair.link.call_bytes.values())
    assert await pair.call(REPAIR, 10, lane) == DONE


async def test_small_requests_do_not_lower_the_speed_that_repair_has_measured():
    pair = Pair()
    await pair.call(ReplicaPut(KEY, 5 * STATE, ""), 2, Lane.BACKGROUND)
    assert pair.link.bytes_per_s == pytest.approx(BYTES_PER_S, rel=0.2)
    for _ in range(100):
        await pair.call(ReplicaPut(KEY, bytes(600), ""), 2, Lane.BACKGROUND)
        await asyncio.sleep(1)
    assert pair.link.bytes_per_s == pytest.approx(BYTES_PER_S, rel=0.2)


async def test_only_one_transfer_of_a_key_is_accepted_at_once():
    pair = Pair()
    calls = [pair.call(REPAIR, 2, Lane.BACKGROUND) for _ in range(2)]
    first, second = await asyncio.gather(*calls, return_exceptions=True)
    assert first == DONE
    assert isinstance(second, Overloaded)
    assert sum(len(sent.data) for sent in pair.sent if isinstance(sent, StorePiece)) < 101_000


async def test_calls_that_wait_for_one_link_are_limited():
    pair = Pair()
    calls = [
        pair.call(ReplicaPut(KEY, bytes(1000), ""), 2, Lane.BACKGROUND)
        for _ in range(CALLS_MAX + 1)
    ]
    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    assert outcomes[:-1] == [DONE] * CALLS_MAX
    assert isinstance(outcomes[-1], Overloaded)


@pytest.mark.parametrize(
    "message",
    [
        StorePiece(1, b"", 2**40, 0, b""),
        StorePiece(1, b"", 10, 0, b"never begun"),
        EnclosedCall(1, b"", 100),
        EnclosedCall(1, b"\xc1", 100),
        EnclosedCall(1, encode_enclosed(DONE), 100),
        EnclosedCall(1, encode_enclosed(EnclosedCall(2, encode_enclosed(READ), 100)), 100),
        ReadPiece(1, 0, 10),
    ],
    ids=["huge", "unopened", "unstaged", "garbage", "reply", "nested", "unknown"],
)
async def test_invalid_message_is_rejected_without_effect(message):
    pair = Pair()
    with pytest.raises(DynamoError):
        await call(pair.send_whole, N2, message, 2)
    assert (pair.handled, pair.callee.slow_links.staging.reserved_bytes) == ([], 0)


@pytest.mark.parametrize("full", ["caller", "callee"])
async def test_read_that_lacks_staging_memory_is_overloaded_rather_than_failed(full):
    pair = Pair()
    getattr(pair, full).slow_links.staging.reserve("other", 2**30)
    with pytest.raises(Overloaded):
        await pair.call(READ, 5)
