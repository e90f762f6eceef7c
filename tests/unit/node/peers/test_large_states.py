"""States that are sent in several parts."""

import asyncio
import math
import tracemalloc

import pytest

from dynamo.core.encoding.codec import encode_siblings
from dynamo.core.ids import Actor
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import BadRequest, Overloaded, PeerLost
from dynamo.node.part import IncomingCall
from dynamo.node.peers import large_states as module
from dynamo.node.peers.large_states import (
    BYTES_PER_S_MIN,
    READS_MAX,
    LargeStateRequestHandler,
    LargeStateTransfer,
)
from dynamo.node.peers.outgoing import OutgoingCall
from dynamo.node.transfers.staging import StagingArea
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import Done
from dynamo.rpc.messages.replicas import (
    CopyPartReply,
    CopyReply,
    LargeCopyReply,
    ReplicaGet,
    ReplicaGetPart,
    ReplicaPut,
    ReplicaPutPart,
)
from tests.unit.node.asking import ask
from tests.unit.node.replicas import N1, Replicas

pytestmark = pytest.mark.core

A, B = Actor(b"actor__1"), Actor(b"actor__2")
SMALL = encode_siblings(EMPTY.write(A, b"small", {}, 0))
LARGE = encode_siblings(EMPTY.write(A, b"a" * 90, {}, 0).write(B, b"b" * 90, {}, 0))
OTHER = encode_siblings(EMPTY.write(A, b"c" * 210, {}, 0))


class Peer(Replicas):
    """A peer behind a transfer whose messages take 100 bytes of a state."""

    def __init__(self, held=LARGE, part_bytes_max=100, **known):
        super().__init__()
        self.held = CopyReply(held, **known)
        self.stored = []
        self.transfer = LargeStateTransfer(
            self.send, part_bytes_max=part_bytes_max, timeout_s_max=10.0
        )
        self.answers = LargeStateRequestHandler(
            lambda _: self.held,
            self.store,
            StagingArea(asyncio.get_running_loop(), stalled_after_s=10.0),
            part_bytes_max=part_bytes_max,
        )
        self.replies = []
        self.timeouts_s = []

    def send(self, node, request, timeout_s, on_reply, *lane):
        self.timeouts_s.append(timeout_s)
        super().send(node, request, timeout_s, on_reply, *lane)

    def store(self, request, respond):
        self.stored.append(request)
        respond(Done())

    def ask(self, request, timeout_s=2.0):
        def on_reply(_node, reply):
            self.replies.append(reply)

        follow_ups = self.transfer.follow_ups
        call = OutgoingCall(N1, request, timeout_s, on_reply, Lane.CLIENT, 0.0, follow_ups)
        if type(request) is ReplicaPut and len(request.state) > self.transfer.plain_bytes_max:
            self.transfer.put(call)
        else:
            self.send(N1, request, timeout_s, call.receive)

    def is_answered_by(self, other, before=lambda request: None):
        """Let another node answer until nothing is asked any more."""
        while not self.replies:
            request = self.asked[-1][1]
            before(request)
            replies = []
            ask(other.answers, request, replies.append)
            self.answer(N1, *replies)


async def test_large_state_is_reassembled_and_stored_once():
    sender, receiver = Peer(), Peer()
    sender.ask(ReplicaPut(b"key", LARGE, "n9"))
    sender.is_answered_by(receiver)
    assert sender.replies == [Done()]
    assert len(sender.timeouts_s) == math.ceil(len(LARGE) / 100) > 1
    assert receiver.stored == [ReplicaPut(b"key", LARGE, "n9")]


async def test_a_small_state_is_sent_unchanged():
    peer = Peer()
    request = ReplicaPut(b"key", SMALL, "")
    peer.ask(request)
    assert peer.asked[-1][1] is request
    peer.ask(ReplicaGet(b"key", "", False))
    peer.answer(N1, CopyReply(SMALL))
    assert peer.replies == [CopyReply(SMALL)]


@pytest.mark.parametrize("may_lack", [False, True])
async def test_large_state_is_read_in_parts(may_lack):
    asking, asked = Peer(), Peer(may_lack=may_lack)
    asking.ask(ReplicaGet(b"key", "n9", False))
    asking.is_answered_by(asked)
    assert asking.replies == [CopyReply(LARGE, may_lack)]


async def test_clock_only_read_uses_single_message():
    replies = []
    ask(Peer(part_bytes_max=10).answers, ReplicaGet(b"key", "", True), replies.append)
    assert replies == [CopyReply(LARGE)]


@pytest.mark.parametrize("other", [OTHER, SMALL, b""])
async def test_read_restarts_if_state_changes(other):
    asking, asked = Peer(), Peer()

    def change(request):
        if isinstance(request, ReplicaGetPart) and request.offset:
            asked.held = CopyReply(other)

    asking.ask(ReplicaGet(b"key", "", False))
    asking.is_answered_by(asked, change)
    assert asking.replies == [CopyReply(other)]


async def test_read_fails_if_state_keeps_changing():
    asking = Peer()
    asking.ask(ReplicaGet(b"key", "", False))
    asking.answer(N1, LargeCopyReply(200))
    for number in range(2 * READS_MAX):
        assert not asking.replies
        asking.answer(N1, CopyPartReply(b"x" * 100, 200, b"%d" % number, False))
    assert isinstance(asking.replies[0], PeerLost)


def part(offset, data, *, size_bytes=200, transfer=1):
    return ReplicaPutPart(b"key", "", transfer, offset, size_bytes, data)


async def test_out_of_order_part_is_rejected():
    receiver = Peer().answers
    with pytest.raises(BadRequest):
        ask(receiver, part(100, b"x" * 100))
    ask(receiver, part(0, b"x" * 100))
    for wrong in (part(50, b"x"), part(150, b"x"), part(100, b"")):
        with pytest.raises(BadRequest):
            ask(receiver, wrong)


async def test_total_size_of_incoming_transfers_is_limited(monkeypatch):
    monkeypatch.setattr("dynamo.node.transfers.staging.STAGED_BYTES_MAX", 300)
    peer = Peer()
    now_s = asyncio.get_running_loop().time()
    replies = []
    begin = part(0, b"x" * 100, size_bytes=400)
    peer.answers.handlers()[ReplicaPutPart](begin, IncomingCall(N1, now_s, replies.append))
    with pytest.raises(Overloaded):
        ask(peer.answers, part(0, b"x" * 100, transfer=2))
    await asyncio.sleep(0.01)  # the first one's deadline has passed
    ask(peer.answers, part(0, b"x" * 100, transfer=2), replies.append)
    assert replies == [Done(), Done()]
    with pytest.raises(BadRequest):
        ask(peer.answers, part(0, b"x", size_bytes=module.STATE_BYTES_MAX + 1, transfer=3))


async def test_completed_transfer_releases_memory():
    receiver = Peer()
    half = bytes(2**20)
    tracemalloc.start()
    try:
        for transfer in range(4):
            for offset in (0, len(half)):
                ask(receiver.answers, part(offset, half, size_bytes=2**21, transfer=transfer))
        assert len(receiver.stored) == 4
        receiver.stored.clear()
        assert tracemalloc.get_traced_memory()[0] < 2**20
    finally:
        tracemalloc.stop()


async def test_timeout_grows_with_state_size_up_to_limit():
    state = encode_siblings(EMPTY.write(A, bytes(BYTES_PER_S_MIN), {}, 0))
    peer = Peer(part_bytes_max=len(state) // 2)
    peer.ask(ReplicaPut(b"key", state, ""), timeout_s=2.0)
    assert peer.timeouts_s[0] == pytest.approx(3.0, abs=0.1)
    peer.ask(ReplicaPut(b"key", state, ""), timeout_s=9.5)
    assert peer.timeouts_s[-1] <= 10.0
    peer = Peer()
    peer.ask(ReplicaGet(b"key", "", False), timeout_s=2.0)
    peer.answer(N1, LargeCopyReply(BYTES_PER_S_MIN))
    assert peer.timeouts_s[-1] == pytest.approx(3.0, abs=0.1)
