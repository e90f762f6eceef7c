"""Request receipts are complete, and match what the replicas have stored."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import World, WorldOptions, until
from dynamo.core.encoding.codec import clock_of, encode_siblings
from dynamo.core.ids import ACTOR_BYTES, Actor, Key, NodeId, encode_key
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.receipts import Outcome, QuorumTrace, Receipt, decode_receipt, version_tag
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import DeadlineExceeded, DynamoError, OutcomeUnknown, QuorumError
from dynamo.node.node import Node
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.tracing import Trace
from dynamo.rpc.failures import TEXT_CHARS_MAX, to_error
from dynamo.rpc.messages.base import Failed, Reply, Request
from dynamo.rpc.messages.replicas import ForwardPut, PutDone, ReplicaPut
from tests.simulation.support.asking import key_of, put
from tests.simulation.support.copies import copies_by_node, primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

FIVE = WorldOptions(nodes=5)
UNHEDGED = replace(FIVE, settings=replace(FIVE.settings, hedge_delay_s=0))
READ_REPAIR_ALONE = WorldOptions(
    nodes=3,
    settings=replace(WorldOptions().settings, hinted_handoff=False, anti_entropy_interval_s=3600.0),
)
NOTICED_S = 3.0
WRITE = WriteQuorum(n=3, w=2, dw=2)
READ = ReadQuorum(n=3, r=2)


async def traced(
    world: World,
    at: str,
    request: Callable[[Node, Trace], Awaitable[object]],
    within_s: float = 10.0,
) -> tuple[Receipt, DynamoError | None]:
    """Make a request as the HTTP interface would; its receipt, and how it failed."""

    async def made(node: Node) -> tuple[Receipt, DynamoError | None]:
        trace = Trace(world.loop.time, node.stragglers)
        until_s = world.loop.time() + within_s
        failure: DynamoError | None = None
        try:
            await request(node, trace)
        except DynamoError as error:
            failure = error
        await trace.wait_for_all_answers(until_s)
        if failure is not None:
            trace.attach_to(failure)
        return trace.receipt(), failure

    return await world.call(at, made)


async def write(
    world: World, at: str, key: Key, quorum: WriteQuorum = WRITE, *, timeout_s: float = 10.0
) -> tuple[QuorumTrace, DynamoError | None]:
    def request(node: Node, trace: Trace) -> Awaitable[object]:
        return node.coordinator.put(
            key,
            Value(body=b"x", modified_at_ms=node.wall_ms()),
            None,
            quorum,
            Conflicts.SIBLINGS,
            RequestScope(timeout_s, trace),
        )

    receipt, failure = await traced(world, at, request, timeout_s)
    assert receipt.write is not None
    return receipt.write, failure


async def read(
    world: World, at: str, key: Key, quorum: ReadQuorum = READ
) -> tuple[QuorumTrace, DynamoError | None]:
    receipt, failure = await traced(
        world,
        at,
        lambda node, trace: node.coordinator.get(key, quorum, RequestScope(10.0, trace)),
    )
    assert receipt.read is not None
    return receipt.read, failure


def primaries_and_others(world: World, key: Key) -> tuple[list[NodeId], list[NodeId]]:
    first = primaries(next(world.running_nodes()), key)
    return first, [name for name in world.names if name not in first]


def state_of_no_value() -> bytes:
    return encode_siblings(EMPTY.write(Actor(bytes(ACTOR_BYTES)), b"no value", {}, 0))


def forwarding_to_a_liar(world: World, garbled: Callable[[Reply], Reply]) -> tuple[NodeId, Key]:
    """A node that is no primary of a key, and hears something else of the writes it forwards."""
    key = key_of("k0")
    node = world.node(primaries_and_others(world, key)[1][0])
    peers = node.links.peers
    call, send = peers.call, peers.send

    def heard(request, reply):
        reply = garbled(reply) if isinstance(request, ForwardPut) else reply
        return to_error(reply) if isinstance(reply, Failed) else reply

    async def lied_to(to: NodeId, request: Request, timeout_s: float, *lane) -> Reply:
        if isinstance(
            reply := heard(request, await call(to, request, timeout_s, *lane)), Exception
        ):
            raise reply
        return reply

    def batch_lied_to(to, request, timeout_s, on_reply, *lane):
        send(to, request, timeout_s, lambda by, reply: on_reply(by, heard(request, reply)), *lane)

    peers.call, peers.send = lied_to, batch_lied_to
    return node.view.me, key


def agrees(account: QuorumTrace, world: World, key: Key) -> None:
    """Assert that exactly the nodes listed as storing the write hold it, in the traced version."""
    reported = {
        (answer.node, answer.stands_in_for): account.version
        for answer in (*account.replicas, *account.hints)
        if answer.outcome is Outcome.STORED
    }
    found: dict[tuple[NodeId, NodeId | None], str] = {}
    for name, (copy, hints) in copies_by_node(world, key).items():
        if copy:
            found[name, None] = version_tag(clock_of(copy))
        for target, state in hints.items():
            found[name, target] = version_tag(clock_of(state))
    assert found == reported


def outcomes(account: QuorumTrace) -> dict[NodeId, Outcome]:
    return {answer.node: answer.outcome for answer in account.replicas}


def test_request_trace_lists_three_matching_replicas_in_healthy_cluster() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = key_of("k")
        first, _ = primaries_and_others(world, key)
        wrote, _ = await write(world, first[0], key)
        assert (wrote.coordinator, outcomes(wrote)) == (
            first[0],
            dict.fromkeys(first, Outcome.STORED),
        )
        assert wrote.met_ms is not None
        assert 0 < wrote.met_ms <= max(answer.took_ms or 0.0 for answer in wrote.replicas)
        agrees(wrote, world, key)
        was_read, _ = await read(world, first[1], key)
        assert outcomes(was_read) == dict.fromkeys(first, Outcome.FOUND)
        assert {answer.version for answer in was_read.replicas} == {wrote.version}
        assert was_read.version == wrote.version
        nothing, _ = await read(world, first[1], key_of("other"))
        assert {answer.outcome for answer in nothing.replicas} == {Outcome.MISSING}

    in_world(1, FIVE, scenario)


def test_request_trace_names_coordinator_of_forwarded_write() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = key_of("k")
        first, others = primaries_and_others(world, key)
        wrote, _ = await write(world, others[0], key)
        assert (wrote.coordinator, wrote.forwarded_by) == (first[0], others[0])
        assert wrote.hop_ms is not None
        assert wrote.hop_ms > 0
        assert outcomes(wrote) == dict.fromkeys(first, Outcome.STORED)
        agrees(wrote, world, key)

    in_world(1, FIVE, scenario)


@pytest.mark.parametrize("forwards", [False, True])
def test_request_trace_maps_stand_ins_to_their_primaries(forwards: bool) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = key_of("k")
        first, others = primaries_and_others(world, key)
        world.crash(first[2])
        await asyncio.sleep(NOTICED_S)
        wrote, _ = await write(world, others[0] if forwards else first[0], key)
        [stand_in] = [answer for answer in wrote.replicas if answer.stands_in_for]
        assert stand_in.node in others
        assert stand_in.stands_in_for == first[2]
        agrees(wrote, world, key)
        was_read, _ = await read(world, first[0], key)
        assert outcomes(was_read)[stand_in.node] is Outcome.FOUND

    in_world(1, FIVE, scenario)


def test_request_trace_names_unresponsive_replica_and_its_stand_in() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = key_of("k")
        first, others = primaries_and_others(world, key)
        world.pause(first[2])
        wrote, failure = await write(world, first[0], key)
        assert failure is None
        assert outcomes(wrote)[first[2]] is Outcome.NO_ANSWER
        [stand_in] = [answer for answer in wrote.replicas if answer.stands_in_for]
        assert stand_in.stands_in_for == first[2]
        assert stand_in.node in others
        assert stand_in.outcome is Outcome.STORED
        assert wrote.met_ms is not None
        assert stand_in.took_ms is not None
        assert wrote.met_ms < 1000 < stand_in.took_ms, "a request without a receipt does not wait"
        agrees(wrote, world, key)

    in_world(1, UNHEDGED, scenario)


def test_request_trace_lists_coordinator_hint_when_no_stand_in_is_available() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = key_of("k")
        first, _ = primaries_and_others(world, key)
        world.crash(first[2])
        await asyncio.sleep(NOTICED_S)
        wrote, _ = await write(world, first[0], key)
        [hint] = wrote.hints
        assert (hint.node, hint.stands_in_for) == (first[0], first[2])
        assert hint.outcome is Outcome.STORED
        assert wrote.acks == 2, "a hint of the coordinator is no copy that counts"
        agrees(wrote, world, key)

    in_world(1, WorldOptions(nodes=3), scenario)


def test_trace_of_read_lists_repaired_replicas() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = key_of("k")
        first, _ = primaries_and_others(world, key)
        stale = first[2]
        world.crash(stale)
        await put(world, first[0], key, "x", WRITE)
        await world.start(stale)
        await world.wait_until_healthy()
        was_read, _ = await read(world, first[0], key)
        assert outcomes(was_read)[stale] is Outcome.MISSING
        assert [(answer.node, answer.outcome) for answer in was_read.repairs] == [
            (stale, Outcome.STORED)
        ]
        copy, _ = copies_by_node(world, key)[stale]
        assert copy is not None
        assert version_tag(clock_of(copy)) == was_read.repairs[0].version == was_read.version

    in_world(1, READ_REPAIR_ALONE, scenario)


@pytest.mark.parametrize("forwards", [False, True])
def test_trace_of_failed_write_lists_replicas_that_stored_it(forwards: bool) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = key_of("k")
        first, others = primaries_and_others(world, key)
        for name in first[1:]:
            world.pause(name)
        at = others[0] if forwards else first[0]
        wrote, failure = await write(world, at, key, WriteQuorum(n=3, w=3, pw=3))
        assert isinstance(failure, QuorumError)
        assert not failure.definite
        assert (failure.what, failure.got, failure.needed) == ("PW", 1, 3)
        assert failure.acks == wrote.acks == 3, "stand-ins do not count, but they have it"
        assert decode_receipt(failure.receipt).write == wrote
        assert wrote.met_ms is None
        agrees(wrote, world, key)

    in_world(1, FIVE, scenario)


def test_trace_of_timed_out_write_shows_partial_progress() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = key_of("k")
        first, _ = primaries_and_others(world, key)
        for name in first[1:]:
            world.pause(name)
        wrote, failure = await write(world, first[0], key, timeout_s=0.5)
        assert isinstance(failure, DeadlineExceeded)
        assert failure.acks == wrote.acks == 1
        assert outcomes(wrote) == {
            first[0]: Outcome.STORED,
            first[1]: Outcome.NO_ANSWER,
            first[2]: Outcome.NO_ANSWER,
        }

    in_world(1, UNHEDGED, scenario)


def test_traced_forwarded_write_succeeds_despite_paused_replica() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = key_of("k")
        first, others = primaries_and_others(world, key)
        world.pause(first[2])
        wrote, failure = await write(world, others[0], key, timeout_s=1.0)
        assert failure is None
        assert wrote.acks == 2
        assert outcomes(wrote)[first[2]] is Outcome.NO_ANSWER

    in_world(1, UNHEDGED, scenario)


def test_request_trace_contains_only_route_when_coordinator_crashes() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = key_of("k")
        first, others = primaries_and_others(world, key)
        world.crash(first[0])
        wrote, failure = await write(world, others[0], key)
        assert isinstance(failure, OutcomeUnknown)
        assert wrote == QuorumTrace(coordinator=first[0], forwarded_by=others[0])
        assert decode_receipt(failure.receipt).write == wrote

    in_world(1, UNHEDGED, scenario)


def test_put_latency_excludes_time_waiting_for_trace() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = key_of("k")
        first, others = primaries_and_others(world, key)
        world.pause(first[2])
        await write(world, others[0], key)
        assert world.node(others[0]).stats.put_latency.recent()["100"] < 1_000_000

    in_world(1, FIVE, scenario)


# -- deletes -------------------------------------------------------------------------------------


def test_trace_of_delete_includes_read_and_write_phases() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = key_of("k")
        first, _ = primaries_and_others(world, key)
        wrote, _ = await write(world, first[0], key)

        def request(node: Node, trace: Trace) -> Awaitable[object]:
            return node.coordinator.delete(
                key, None, READ, WRITE, Conflicts.SIBLINGS, RequestScope(10.0, trace)
            )

        receipt, _ = await traced(world, first[1], request)
        assert receipt.read is not None
        assert receipt.write is not None
        assert receipt.read.version == wrote.version
        assert receipt.write.version not in ("", wrote.version)
        assert receipt.write.acks == 3

    in_world(1, FIVE, scenario)


def test_strict_delete_succeeds_through_node_cut_off_from_a_primary() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = key_of("k")
        first, others = primaries_and_others(world, key)
        await put(world, first[0], key, "x", WriteQuorum(n=3, w=3))
        world.network.cut(others[0], first[2], Cut.DROP)
        await asyncio.sleep(NOTICED_S)
        assert world.peer_status(others[0], first[2]) != "up"

        def request(node: Node, trace: Trace) -> Awaitable[object]:
            strict = WriteQuorum(n=3, w=2, pw=3)
            return node.coordinator.delete(
                key, None, READ, strict, Conflicts.SIBLINGS, RequestScope(10.0, trace)
            )

        receipt, failure = await traced(world, others[0], request)
        assert failure is None
        assert receipt.write is not None
        assert receipt.write.acks == 3

    in_world(1, FIVE, scenario)


def test_delete_fails_before_reading_if_write_quorum_is_unavailable() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = key_of("k")
        first, _ = primaries_and_others(world, key)
        await put(world, first[0], key, "x", WriteQuorum(n=3, w=3))
        for name in first[1:]:
            world.crash(name)
        await asyncio.sleep(NOTICED_S)
        reads = world.node(first[0]).stats.counters.node_gets

        def request(node: Node, trace: Trace) -> Awaitable[object]:
            strict = WriteQuorum(n=3, w=2, pw=3)
            return node.coordinator.delete(
                key, None, READ, strict, Conflicts.SIBLINGS, RequestScope(10.0, trace)
            )

        _, failure = await traced(world, first[0], request)
        assert isinstance(failure, QuorumError)
        assert (str(failure), failure.definite) == ("PW-value unsatisfied: 1/3", True)
        assert world.node(first[0]).stats.counters.node_gets == reads

    in_world(1, WorldOptions(nodes=3), scenario)


def test_trace_of_read_for_missing_key_shows_unmet_quorum() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        account, failure = await read(
            world, "n1", key_of("nothing"), ReadQuorum(n=3, r=2, notfound_ok=False)
        )
        assert failure is None
        assert set(outcomes(account).values()) == {Outcome.MISSING}
        assert account.met_ms is None
        account, _ = await read(world, "n1", key_of("nothing"))
        assert account.met_ms is not None

    in_world(1, WorldOptions(nodes=3), scenario)


def test_write_error_from_peer_is_sanitized() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        node, key = forwarding_to_a_liar(
            world, lambda _: Failed(4, "x", "W" * 10**6, 2, 1, False, -7, "{}\r\nSet-Cookie: a=b")
        )
        with pytest.raises(QuorumError) as caught:
            await put(world, node, key, "x", WRITE)
        assert (caught.value.receipt, caught.value.acks) == ("", 0)
        assert len(str(caught.value)) < 2 * TEXT_CHARS_MAX
        account, failure = await write(world, node, key)
        assert failure is not None
        assert "Set-Cookie" not in failure.receipt
        assert (account.forwarded_by, account.replicas) == (node, ())

    in_world(1, FIVE, scenario, excused=["invalid request trace received"])


def test_stored_write_reports_unknown_outcome_on_malformed_sibling() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = key_of("k0")
        first = world.node(primaries_and_others(world, key)[0][0])
        replies: list[Reply] = []
        first.replica.put(ReplicaPut(encode_key(key), state_of_no_value(), ""), replies.append)
        await until(lambda: bool(replies), within_s=5)
        with pytest.raises(OutcomeUnknown, match="could not be decoded") as caught:
            await put(world, first.view.me, key, "x", WRITE, return_state=True)
        assert not caught.value.definite
        assert caught.value.acks >= WRITE.w

    in_world(1, FIVE, scenario)


@pytest.mark.parametrize("state", [b"garbage", state_of_no_value()], ids=["state", "value"])
def test_stored_write_reports_unknown_outcome_on_malformed_reply(
    state: bytes,
) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()

        def garbled(reply: Reply) -> Reply:
            assert isinstance(reply, PutDone)
            return PutDone(reply.acks, state, reply.receipt)

        node, key = forwarding_to_a_liar(world, garbled)
        with pytest.raises(OutcomeUnknown, match="could not be decoded") as caught:
            await put(world, node, key, "x", WriteQuorum(n=3, w=3), return_state=True)
        assert not caught.value.definite
        assert caught.value.acks == 3
        assert sum(copy is not None for copy, _ in copies_by_node(world, key).values()) == 3

    in_world(1, FIVE, scenario)


def test_quorum_is_met_at_the_second_reply_even_if_the_value_arrives_later() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        for number in range(8):
            for node in world.names:
                for request in (write, read):
                    trace, _ = await request(world, node, key_of(f"k{number}"))
                    assert trace.met_ms == sorted(one.took_ms for one in trace.replicas)[1]

    # A latency spike would make the request continue without that replica.
    in_world(1, replace(FIVE, weather=LatencyProfile(spike_share=0)), scenario)
