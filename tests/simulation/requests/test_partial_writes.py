"""A write stored on only one primary has an unknown outcome and is not repeated."""

import asyncio
from unittest.mock import patch

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import AddInteger, Update
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.errors import DeadlineExceeded, NotReady, PeerLost, QuorumError, StaleEpoch
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.writes.put import PutSteps
from dynamo.rpc.messages.replicas import ReplicaPut
from dynamo.rpc.peers import Peers
from tests.planted.replacing import replaced
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = key_of("k")
R2, W2 = ReadQuorum(n=3, r=2, sloppy=False), WriteQuorum(n=3, w=2, sloppy=False)


def error_of(write, *, replicas_answer):
    """The error of `write`, which must leave the key on its first primary alone."""
    others = []

    def refusing(send):
        def refuse(peers, node, request, timeout_s, on_reply, *lane):
            if isinstance(request, ReplicaPut) and node in others:
                asyncio.get_running_loop().call_later(0.05, on_reply, node, replicas_answer("no"))
            else:
                send(peers, node, request, timeout_s, on_reply, *lane)

        return refuse

    async def scenario(world):
        await world.start_all()
        first, *rest = primaries(world.node("n1"), KEY)
        others.extend(rest)
        [outsider] = {*world.names} - {first, *others}
        with pytest.raises((QuorumError, DeadlineExceeded)) as failed:
            await write(world, first, outsider)
        assert holders(world, KEY) == {first}
        return failed.value

    with replaced(Peers, "send", refusing):
        return in_world(1, WorldOptions(nodes=4, partitions=8), scenario)


def test_partly_stored_put_is_not_forwarded_to_next_primary():
    def write(world, _first, outsider):
        return put(world, outsider, KEY, "x", W2)

    assert not error_of(write, replicas_answer=PeerLost).definite


def test_put_has_unknown_outcome_if_coordinator_cannot_retry_in_new_epoch():
    async def write(world, _first, outsider):
        with patch.object(PutSteps, "from_message", side_effect=NotReady("it cannot coordinate")):
            await put(world, outsider, KEY, "x", W2, timeout_s=0.3)

    assert not error_of(write, replicas_answer=StaleEpoch).definite


def test_increment_without_quorum_has_unknown_outcome():
    def write(world, first, _outsider):
        add = Update((AddInteger(Kind.COUNTER, 1),))
        return world.call(
            first, lambda it: it.coordinator.update(KEY, add, R2, W2, RequestScope(5))
        )

    assert not error_of(write, replicas_answer=PeerLost).definite
