"""Hinted handoff in isolation: read repair and anti-entropy are disabled."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest

from chaos.simulation.links import Cut
from chaos.simulation.world import World, WorldOptions, until
from dynamo.api.api import Api
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import Key, NodeId, encode_key
from dynamo.core.objects.dead_keys import is_dead
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.support.metrics import values_by_name
from dynamo.errors import BadRequest, QuorumError
from dynamo.node.repair.hint_expiry import FULLNESS_MAX
from dynamo.rpc.messages.replicas import ReplicaPut
from dynamo.rpc.server import Respond
from dynamo.settings.schema import NodeConfig
from tests.simulation.support.asking import delete, get, key_of, put, seen_in
from tests.simulation.support.copies import (
    copies_by_node,
    hint_accounting_errors,
    hints,
    holders,
    primaries,
    tombstones,
)
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation, pytest.mark.core]

ALONE = NodeConfig(
    node_id=NodeId("any"), data_dir=Path("any"), read_repair=False, anti_entropy=False
)
FIVE = WorldOptions(nodes=5, settings=ALONE)
THREE = WorldOptions(nodes=3, settings=ALONE)
SLOW_DISKS = WorldOptions(nodes=5, settings=ALONE, commit_s=(0.05, 0.1))

NOTICED_S = 3.0
W2 = WriteQuorum(n=3, w=2)
STRICT = WriteQuorum(n=3, w=2, sloppy=False)

QUOTA_BYTES = 3_000
"""Enough for about thirty small hints."""

SMALL_QUOTA = replace(FIVE, settings=replace(ALONE, hints_bytes_max=QUOTA_BYTES, anti_entropy=True))
"""Anti-entropy is enabled here, because some hints are rejected."""

KEYS = [key_of(f"k{number}") for number in range(200)]
MANY = [key_of(f"m{number}") for number in range(800)]  # more than one delivery batch


async def write(world: World, keys: Sequence[Key], quorum: WriteQuorum = W2) -> None:
    """Write the keys through the running nodes, round robin."""
    up = [node.view.me for node in world.running_nodes()]
    await asyncio.gather(
        *(
            put(world, up[number % len(up)], key, key.key.decode(), quorum)
            for number, key in enumerate(keys)
        )
    )


async def without(world: World, name: str, keys: Sequence[Key] = KEYS) -> None:
    """Write keys after a node has crashed and its failure has been detected."""
    world.crash(name)
    await asyncio.sleep(NOTICED_S)
    await write(world, keys)
    await asyncio.sleep(1)  # let writes acknowledged by two nodes reach the third


def hints_for(world: World, target: str) -> int:
    """How many hints the running nodes hold for a node."""
    return sum(
        row.hints
        for node in world.running_nodes()
        for row in node.reports.own.hints().hints
        if row.target == target
    )


def hints_at(world: World, name: str) -> float:
    """How many hints a node holds."""
    return values_by_name(world.node(name).metrics)["hints_held"]


def lacking(world: World, keys: Sequence[Key] = KEYS) -> list[str]:
    """The primaries that are missing a written key."""
    found = []
    for key in keys:
        copies = copies_by_node(world, key)
        found += [
            f"{name} lacks {key.key.decode()}"
            for name in primaries(next(world.running_nodes()), key)
            if name not in copies or copies[name][0] is None
        ]
    return found


def hints_bytes(world: World) -> list[float]:
    """How many bytes of hints each running node holds."""
    return [values_by_name(node.metrics)["hints_bytes"] for node in world.running_nodes()]


def total(world: World, name: str) -> float:
    """The sum of a metric over all running nodes."""
    return sum(values_by_name(node.metrics)[name] for node in world.running_nodes())


async def all_arrived(world: World, keys: Sequence[Key] = KEYS) -> None:
    await until(lambda: not hints_for_anyone(world), within_s=60)
    await until(lambda: not lacking(world, keys), within_s=30, every_s=0.2)
    assert hint_accounting_errors(world) == []


def hints_for_anyone(world: World) -> int:
    return sum(hints_for(world, name) for name in world.names)


def test_missed_writes_are_delivered_without_reads() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await without(world, "n5")
        assert hints_for(world, "n5") > 50
        assert lacking(world)
        await world.start("n5")
        await all_arrived(world)
        assert total(world, "hints_expired_total") == 0

    in_world(1, FIVE, scenario)


@pytest.mark.slow
def test_holder_delivers_hints_if_it_restarts_after_target() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await without(world, "n5")
        holding = [node.view.me for node in world.running_nodes() if node.reports.own.hints().hints]
        for name in holding:
            world.crash(name)
        await world.start("n5")
        await asyncio.sleep(20)
        assert lacking(world)
        for name in holding:
            await world.start(name)
        await all_arrived(world)

    in_world(1, FIVE, scenario)


@pytest.mark.slow
def test_delivery_resumes_after_target_crashes() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await without(world, "n5", MANY)
        before = hints_for(world, "n5")
        await world.start("n5")
        await until(lambda: hints_for(world, "n5") < before, within_s=30, every_s=0.001)
        world.crash("n5")
        await asyncio.sleep(5)
        assert 0 < hints_for(world, "n5") < before
        assert hint_accounting_errors(world) == []
        await world.start("n5")
        await all_arrived(world, MANY)

    in_world(1, SLOW_DISKS, scenario)


@pytest.mark.slow
def test_delivery_resumes_after_holder_crashes() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await without(world, "n5", MANY)
        [holder, *_] = [
            node.view.me for node in world.running_nodes() if node.reports.own.hints().hints
        ]
        before = hints_at(world, holder)
        await world.start("n5")
        await until(lambda: hints_at(world, holder) < before, within_s=30, every_s=0.001)
        world.crash(holder)
        await world.start(holder)
        assert 0 < hints_at(world, holder) < before
        await all_arrived(world, MANY)

    in_world(1, SLOW_DISKS, scenario)


def test_hints_are_delivered_after_partial_partition() -> None:
    """Some nodes can reach the target throughout, so not all hint holders see it return."""

    async def scenario(world: World) -> None:
        await world.start_all()
        for name in ("n1", "n2"):
            world.network.cut(name, "n5", Cut.DROP)
        await asyncio.sleep(NOTICED_S)
        await write(world, KEYS)
        await asyncio.sleep(3)
        world.network.heal_all()
        await all_arrived(world)

    in_world(1, FIVE, scenario)


# -- the coordinator's own hints -------------------------------------------------------------------


def test_coordinator_stores_hints_when_there_is_no_stand_in() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await without(world, "n3")
        assert hints_for(world, "n3") == len(KEYS)
        await world.start("n3")
        await all_arrived(world)

    in_world(1, THREE, scenario)


def test_hints_are_stored_before_failure_is_detected() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        world.crash("n3", silent=True)
        await write(world, KEYS)
        await asyncio.sleep(5)
        assert hints_for(world, "n3") == len(KEYS)
        await world.start("n3")
        await all_arrived(world)

    in_world(1, THREE, scenario)


def test_strict_write_stores_hint_that_does_not_count_towards_quorum() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = KEYS[0]
        away = primaries(next(world.running_nodes()), key)[2]
        world.crash(away)
        await asyncio.sleep(NOTICED_S)
        coordinator = primaries(next(world.running_nodes()), key)[0]
        with pytest.raises(QuorumError) as caught:
            await put(world, coordinator, key, "x", replace(STRICT, w=3))
        assert caught.value.definite
        assert holders(world, key) == set()
        written = await put(world, coordinator, key, "y", STRICT)
        assert written.acks == 2
        await until(lambda: hints(world, key) == [(coordinator, away)], within_s=1)
        await world.start(away)
        await until(lambda: not lacking(world, [key]) and not hints(world, key), within_s=10)

    in_world(1, FIVE, scenario)


@pytest.mark.parametrize("sloppy", [True, False])
def test_hints_on_one_node_count_as_one_ack(sloppy: bool) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        world.crash("n2")
        world.crash("n3")
        await asyncio.sleep(NOTICED_S)
        with pytest.raises(QuorumError) as caught:
            await put(world, "n1", KEYS[0], "x", replace(W2, sloppy=sloppy))
        assert (caught.value.needed, caught.value.got) == (2, 1)
        assert (await put(world, "n1", KEYS[0], "x", replace(W2, w=1, sloppy=sloppy))).acks == 1
        await until(lambda: len(hints(world, KEYS[0])) == 2, within_s=1)

    in_world(1, THREE, scenario)


# -- limits, switches, removal ---------------------------------------------------------------------


@pytest.mark.slow
def test_hint_that_may_be_only_copy_is_kept_when_quota_is_full() -> None:
    """All replicas of some keys are down, and the writes exceed the hint quota."""

    async def scenario(world: World) -> None:
        await world.start_all()
        away = primaries(world.node("n1"), KEYS[0])
        keys = [key for key in KEYS if set(primaries(world.node("n1"), key)) == set(away)]
        for name in away:
            world.crash(name)
        await asyncio.sleep(NOTICED_S)
        [coordinator, _] = [node.view.me for node in world.running_nodes()]
        written = []
        for key in keys:
            try:
                await put(world, coordinator, key, "x" * 300, W2)
            except QuorumError:
                continue
            written.append(key)
        assert 0 < len(written) < len(keys)
        assert max(hints_bytes(world)) <= QUOTA_BYTES
        await asyncio.sleep(10)
        for name in away:
            await world.start(name)
        await all_arrived(world, written)
        assert total(world, "hints_expired_total") == 0

    in_world(1, SMALL_QUOTA, scenario)


def test_write_fails_early_if_coordinator_hint_quota_is_full() -> None:
    """All replicas of some keys are down, and W needs both of the remaining nodes."""

    async def scenario(world: World) -> None:
        await world.start_all()
        away = primaries(world.node("n1"), KEYS[0])
        keys = [key for key in KEYS if set(primaries(world.node("n1"), key)) == set(away)]
        for name in away:
            world.crash(name)
        await asyncio.sleep(NOTICED_S)
        [coordinator, _] = [node.view.me for node in world.running_nodes()]
        refused: dict[Key, QuorumError] = {}
        took_s = 0.0
        for key in keys:
            began_s = world.loop.time()
            try:
                await put(world, coordinator, key, "x" * 300, W2)
            except QuorumError as error:
                refused[key] = error
                took_s += world.loop.time() - began_s
        assert 0 < len(refused) < len(keys)
        assert {(e.definite, e.needed, e.got, e.acks) for e in refused.values()} == {
            (True, 2, 1, 0)
        }
        assert all(error.reason for error in refused.values())
        assert took_s == 0
        assert total(world, "hints_refused_total") >= len(refused)
        await asyncio.sleep(1)
        assert not any(holders(world, key) or hints(world, key) for key in refused)
        for name in away:
            await world.start(name)
        await all_arrived(world, [key for key in keys if key not in refused])
        again, *others = refused
        await put(world, coordinator, again, "again", W2)
        shown = await get(world, coordinator, again, ReadQuorum(n=3, r=3))
        assert seen_in(shown).values == {"again"}
        assert not any(holders(world, key) for key in others)

    in_world(1, SMALL_QUOTA, scenario)


@pytest.mark.slow
def test_redundant_hints_expire_to_make_room_for_unique_ones() -> None:
    """One replica is down for a long time; later the other two fail as well."""

    async def scenario(world: World) -> None:
        await world.start_all()
        away = primaries(world.node("n1"), KEYS[0])
        keys = [key for key in KEYS if set(primaries(world.node("n1"), key)) == set(away)]
        world.crash(away[0])
        await asyncio.sleep(NOTICED_S)
        for number in range(5):
            await write(world, [key_of(f"{key.key.decode()}-{number}") for key in KEYS])
        assert max(hints_bytes(world)) > FULLNESS_MAX * QUOTA_BYTES
        await until(lambda: max(hints_bytes(world)) <= FULLNESS_MAX * QUOTA_BYTES, within_s=60)
        assert total(world, "hints_expired_total") > 0
        for name in away[1:]:
            world.crash(name)
        await asyncio.sleep(NOTICED_S)
        await write(world, keys[:5])
        for name in away:
            await world.start(name)
        await all_arrived(world, keys[:5])

    in_world(1, SMALL_QUOTA, scenario)


@pytest.mark.slow
def test_old_hints_expire_once_other_replicas_have_the_write() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await without(world, "n5")
        stored = hints_for(world, "n5")
        await asyncio.sleep(15)
        assert hints_for(world, "n5") == 0
        assert total(world, "hints_expired_total") == stored
        assert hint_accounting_errors(world) == []
        here = [(name, key) for key in KEYS for name in primaries(world.node("n1"), key)]
        assert all(copies_by_node(world, key)[name][0] for name, key in here if name != "n5")

    in_world(1, replace(FIVE, settings=replace(ALONE, hint_age_s_max=10.0)), scenario)


@pytest.mark.slow
def test_old_hint_is_kept_while_another_replica_is_down() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = KEYS[0]
        away = primaries(world.node("n1"), key)
        for name in away:
            world.crash(name)
        await asyncio.sleep(NOTICED_S)
        [coordinator, _] = [node.view.me for node in world.running_nodes()]
        await put(world, coordinator, key, "x", W2)
        await asyncio.sleep(1)
        kept = hints(world, key)
        assert {target for _, target in kept} == set(away)
        await asyncio.sleep(100)
        assert hints(world, key) == kept
        await world.start(away[0])
        await asyncio.sleep(100)
        assert {target for _, target in hints(world, key)} == set(away[1:])
        for name in away[1:]:
            await world.start(name)
        await all_arrived(world, [key])

    in_world(1, replace(FIVE, settings=replace(ALONE, hint_age_s_max=10.0)), scenario)


@pytest.mark.slow
def test_merged_hint_cannot_exceed_siblings_max() -> None:
    """The last write is coordinated by a node that holds no hint for the key."""

    async def scenario(world: World) -> None:
        await world.start_all()
        key = KEYS[0]
        nodes = world.node("n1").view.preference_list(encode_key(key), len(world.names)).primaries
        away, (one, _, _, other) = nodes[:3], nodes[3:]
        for name in away:
            world.crash(name)
        await asyncio.sleep(NOTICED_S)
        for text in ("1", "2", "3"):
            await put(world, one, key, text, W2)
        await asyncio.sleep(1)
        before = copies_by_node(world, key)
        with pytest.raises(BadRequest) as caught:
            await put(world, other, key, "too many", W2)
        assert caught.value.definite
        await asyncio.sleep(1)
        assert copies_by_node(world, key) == before
        shown = await get(world, one, key, ReadQuorum(n=3, r=2))
        assert seen_in(shown).values == {"1", "2", "3"}
        await put(world, one, key, "resolved", W2, context=shown.context())
        for name in away:
            await world.start(name)
        await all_arrived(world, [key])
        for name in away:
            assert (
                "resolved" in seen_in(decode_siblings(copies_by_node(world, key)[name][0])).values
            )

    in_world(1, WorldOptions(nodes=7, settings=replace(ALONE, siblings_max=3)), scenario)


@pytest.mark.slow
def test_rejected_hint_does_not_block_tombstone_collection() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        key = KEYS[0]
        target, coordinator, _ = primaries(world.node("n1"), key)
        await without(world, target, [key])
        await world.start(target)
        replica = world.node(target).replica
        store = replica.put

        def refuse_the_hint(request: ReplicaPut, respond: Respond) -> None:
            if not is_dead(request.state, 0):
                raise BadRequest("it is not taken")
            store(request, respond)

        replica.put = refuse_the_hint  # type: ignore[method-assign]
        await world.wait_until_healthy()
        assert hints_for(world, target) == 1
        assert await delete(world, coordinator, key, ReadQuorum(n=3, r=2), WriteQuorum(n=3, w=3))
        assert tombstones(world, [key])
        await until(lambda: not holders(world, key), within_s=300, every_s=1)

    in_world(1, FIVE, scenario)


@pytest.mark.slow
def test_hints_do_not_expire_when_slow_wall_clock_is_corrected() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        for name in world.names:
            world.set_clock(name, -30 * 86_400_000)  # a clock without a battery starts in the past
        await without(world, "n5")
        stored = hints_for(world, "n5")
        for name in world.names:
            world.set_clock(name, 0)
        await asyncio.sleep(30)
        assert hints_for(world, "n5") == stored > 0
        await world.start("n5")
        await all_arrived(world)
        assert total(world, "hints_expired_total") == 0

    in_world(1, FIVE, scenario)


@pytest.mark.slow
def test_hints_are_kept_but_not_delivered_when_handoff_is_disabled() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await without(world, "n5")
        stored = hints_for(world, "n5")
        await world.start("n5")
        await world.wait_until_healthy()
        await asyncio.sleep(30)
        assert hints_for(world, "n5") == stored > 0
        assert lacking(world)

    in_world(1, replace(FIVE, settings=replace(ALONE, hinted_handoff=False)), scenario)


@pytest.mark.slow
def test_hints_for_removed_node_go_to_current_primaries() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await without(world, "n5")
        stored = hints_for(world, "n5")
        hinted = [key for key in KEYS if hints(world, key)]
        await world.call("n1", lambda node: node.removal.remove(NodeId("n5"), even_if_up=False))
        await until(lambda: not hints_for(world, "n5"), within_s=60)
        assert lacking(world, hinted) == []
        assert total(world, "hints_rehomed_total") == stored
        assert total(world, "hints_delivered_total") == stored
        assert hint_accounting_errors(world) == []

    in_world(1, FIVE, scenario)


# -- waiting ---------------------------------------------------------------------------------------


def test_wait_for_hints_returns_once_current_hints_are_delivered() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await without(world, "n3")
        result = await world.call("n1", lambda node: Api(node).admin.wait_for_hints(1.0))
        assert result.held == result.waited_for == hints_at(world, "n1") > 0
        assert result.targets == {"n3": result.held}
        waiting = asyncio.ensure_future(
            world.call("n1", lambda node: Api(node).admin.wait_for_hints(60.0))
        )
        await asyncio.sleep(1)
        assert not waiting.done()
        await world.start("n3")
        assert (await waiting).held == 0
        assert hints_at(world, "n1") == 0
        assert not [text for text in lacking(world) if hints_for(world, "n3") == 0]

    in_world(1, THREE, scenario)


def test_clean_stop_does_not_lose_hints() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        await without(world, "n3")
        stored = hints_for(world, "n3")
        for name in ("n1", "n2"):
            await world.stop(name)
        await world.start("n1")
        await world.start("n2")
        assert hints_for(world, "n3") == stored
        assert hint_accounting_errors(world) == []

    in_world(1, THREE, scenario)


def test_clean_stop_commits_pending_hints() -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        world.crash("n3")
        await asyncio.sleep(NOTICED_S)
        writing = []
        for key in KEYS[:3]:
            writing.append(asyncio.ensure_future(put(world, "n1", key, "x", W2)))
            # The first hint is being committed; the others queue behind it.
            await asyncio.sleep(0.01)
        assert hints_at(world, "n1") == 0
        await world.stop("n1")
        await asyncio.gather(*writing, return_exceptions=True)
        await world.start("n1")
        assert hints_for(world, "n3") == 3

    in_world(1, replace(THREE, commit_s=(0.2, 0.2)), scenario)
