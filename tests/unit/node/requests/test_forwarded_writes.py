"""A forwarded write is either rejected before it starts, or receives exactly one reply."""

from unittest.mock import Mock

import pytest

from dynamo.core.quorums.quorum import N_MAX, WriteQuorum
from dynamo.errors import BadRequest, NotReady, OutcomeUnknown, Overloaded, ProtocolError
from dynamo.node.part import IncomingCall
from dynamo.node.requests.writes import forwarded_writes
from dynamo.rpc.messages.replicas import ForwardPut
from tests.unit.node.contexts import node_context
from tests.unit.node.replicas import FixedStragglers
from tests.unit.storage.samples import key


class Primary:
    """Receives forwarded writes, which stay in flight until the test finishes them."""

    message_type = ForwardPut

    def __init__(self, *, is_serving=True):
        self.quorums, self.replies, self._callbacks = [], [], []
        self.handler = forwarded_writes.ForwardedWriteHandler(
            node_context(), FixedStragglers(), None, [self], lambda: is_serving
        )

    def from_message(self, message, key, quorum, asked):
        self.quorums.append(quorum)
        return Mock(begin=self._callbacks.append)

    def receive(self, quorum=(3, 2, 0, 2, 0, 1)):
        message = ForwardPut(key(b"k"), b"", b"", [*quorum], 0, return_state=False, trace=False)
        self.handler.handlers()[ForwardPut](message, IncomingCall("n2", 1.0, self.replies.append))

    def finish(self, outcome):
        self._callbacks.pop(0)(Mock(trace=None, result=Mock(side_effect=[outcome])))


def test_write_uses_the_senders_quorum():
    primary = Primary()
    primary.receive([5, 4, 1, 3, 2, 0])
    assert primary.quorums == [WriteQuorum(n=5, w=4, pw=1, dw=3, node_confirms=2, sloppy=False)]


@pytest.mark.parametrize("quorum", [[], [1] * 5, [1] * 8, [0] * 6, [N_MAX + 1, 1, 0, 0, 0, 0]])
def test_malformed_quorum_is_rejected(quorum):
    primary = Primary()
    with pytest.raises(ProtocolError):
        primary.receive(quorum)
    assert (primary.quorums, primary.handler.in_flight) == ([], 0)


def test_write_is_rejected_before_the_node_has_joined():
    primary = Primary(is_serving=False)
    with pytest.raises(NotReady):
        primary.receive()
    assert primary.quorums == []


@pytest.mark.parametrize("outcome", ["done", BadRequest("invalid")], ids=["success", "error"])
def test_overloaded_node_accepts_writes_again_after_one_finishes(outcome, monkeypatch):
    monkeypatch.setattr(forwarded_writes, "IN_FLIGHT_MAX", 1)
    primary = Primary()
    primary.receive()
    with pytest.raises(Overloaded) as rejected:
        primary.receive()
    assert rejected.value.definite
    primary.finish(outcome)
    primary.receive()
    assert (primary.replies, len(primary.quorums)) == ([outcome], 2)


def test_unexpected_exception_is_reported_as_an_unknown_outcome():
    primary = Primary()
    primary.receive()
    with pytest.raises(RuntimeError):
        primary.finish(RuntimeError("a bug in the coordinator"))
    [reply] = primary.replies
    assert isinstance(reply, OutcomeUnknown)
    assert primary.handler.in_flight == 0
