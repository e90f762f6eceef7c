"""Logging of individual requests."""

import asyncio
import logging

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.ids import encode_key
from dynamo.core.quorums.quorum import Conflicts, WriteQuorum
from dynamo.core.receipts import Outcome, decode_receipt
from dynamo.core.values import Value
from dynamo.errors import DynamoError
from dynamo.node.reports import request_log
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = key_of("secret-session")
TWO, ALL = WriteQuorum(n=3, w=2, dw=2), WriteQuorum(n=3, w=3, dw=3)


@pytest.fixture
def lines(caplog):
    """The records with a message."""
    caplog.set_level(logging.INFO, request_log.log.name)
    yield lambda message: [record for record in caplog.records if record.msg == message]
    own = [vars(one) for one in caplog.get_records("call") if one.name == request_log.log.name]
    assert "secret" not in repr(own)


async def put_with_id(world, at, request_id, quorum=TWO):
    def write(node):
        value = Value(body=b"v", modified_at_ms=node.wall_ms())
        return node.request_log.run_with_request_id(
            request_id,
            "PUT",
            KEY,
            lambda: node.coordinator.put(
                KEY, value, None, quorum, Conflicts.SIBLINGS, RequestScope(9)
            ),
        )

    await world.call(at, write)


def test_replicas_log_request_id_and_version_of_forwarded_write(lines):
    async def scenario(world):
        await world.start_all()
        primaries = world.node("n1").view.preference_list(encode_key(KEY), 3).primaries
        at = min(set(world.names) - set(primaries))
        world.crash(primaries[2])
        await until(
            lambda: all(len(n.view.reachable) == 4 for n in world.running_nodes()), within_s=9
        )
        await put_with_id(world, at, "r-1", ALL)
        await asyncio.sleep(1)
        return at, primaries[2]

    at, dead = in_world(1, WorldOptions(nodes=5), scenario)
    [request], replicas = lines("request"), lines("replica state after request")
    assert sorted(getattr(line, "stands_in_for", "") for line in replicas) == ["", "", dead]
    [(*logged, version)] = {(r.request_id, r.via, r.key_hash, r.version) for r in replicas}
    assert logged == ["r-1", at, request.key_hash]
    assert version != "none"


def test_slow_request_is_logged_with_id_and_trace(lines):
    async def scenario(world):
        await world.start_all()
        world.pause("n3")
        world.loop.call_later(0.2, world.resume, "n3")
        await asyncio.gather(put_with_id(world, "n1", "r-1", ALL), put(world, "n1", KEY, "v", ALL))

    in_world(1, WorldOptions(), scenario)
    slow = {getattr(line, "request_id", ""): line for line in lines("slow request")}
    assert slow.keys() == {"r-1", ""}
    answers = decode_receipt(slow["r-1"].receipt).write.replicas
    assert {answer.outcome for answer in answers} == {Outcome.STORED}
    assert [answer.node for answer in answers if answer.took_ms >= 200] == ["n3"]


def test_request_log_is_rate_limited_but_keeps_failures(lines):
    async def scenario(world):
        await world.start_all()
        await asyncio.sleep(1.01 - world.loop.time() % 1)
        for number in range(request_log.IDS_PER_S_MAX + 5):
            await put_with_id(world, "n1", f"r-{number}")
        with pytest.raises(DynamoError):
            await put_with_id(world, "n1", "fails", WriteQuorum(n=4, w=4, dw=4))

    in_world(1, WorldOptions(commit_s=(0.001, 0.001)), scenario)
    assert len(lines("request")) == request_log.IDS_PER_S_MAX + 1
    assert [(line.request_id, line.definite) for line in lines("failed request")] == [
        ("fails", True)
    ]
