"""Large collections between nodes: what is sent, what is freed, and what is repaired."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import replace
from itertools import count

import pytest
from msgspec.structs import replace as replace_fields

from chaos.simulation.world import until
from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.datatypes import updates
from dynamo.core.ids import encode_key
from dynamo.core.rebalancing.changes import MembershipChanges
from dynamo.errors import BadRequest, CodecError, NotReady
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.node import chunk_dumper as dumps
from dynamo.features.dumps.rules.contents import DumpCursor, DumpPageRequest, KeySelection
from dynamo.features.dumps.rules.tries import ChunkOrderChecker
from dynamo.node.chunks.answers import PIN_S_MAX
from dynamo.storage.engine import DeleteRow
from dynamo.storage.tables import Table
from tests.planted import chunk_storage_bugs as bugs
from tests.simulation.collections.chunked_hash import (
    DAMAGE,
    FIELDS,
    KEY,
    THREE,
    change,
    chunks_at,
    fill,
    replicas,
    rot,
    rows_at,
    settled,
    story,
    values,
)
from tests.simulation.regions.globe import on_globe
from tests.simulation.support.chunks import lasting_wrong_chunks, small_chunks
from tests.simulation.support.copies import convergence_problems, holders, misplaced_copies
from tests.simulation.support.redis_clients import redis
from tests.simulation.support.redis_scenarios import cut_off
from tests.simulation.support.reshaping import change_membership
from tests.simulation.support.restoring import restore_dump, take_dump
from tests.simulation.support.scenario import in_world

pytestmark = [pytest.mark.simulation, pytest.mark.slow]


@pytest.fixture(autouse=True)
def few_members_are_many(monkeypatch):
    monkeypatch.setattr(dumps, "PIECES_MAX", 4)
    with small_chunks(16, 4, 2**15):
        yield


def chunks_copied(world):
    return sum(node.chunks.copied for node in world.running_nodes())


@asynccontextmanager
async def increments(world, at, pause_s=0.02):
    """A client increments one field after the other. Yields its replies, which all are numbers."""
    replies, ends = [], asyncio.Event()

    async def write():
        for number in count():
            replies.extend(await redis(world, at, f"HINCRBY h f{number % FIELDS} 1"))
            await asyncio.sleep(pause_s)
            if ends.is_set():
                return

    task = asyncio.create_task(write())
    try:
        yield replies
    finally:
        ends.set()
        await task
    assert [reply for reply in replies if not isinstance(reply, int)] == []


def test_write_replicates_its_chunks_inline():
    @story()
    async def _(world):
        before = chunks_copied(world)
        await asyncio.gather(*(redis(world, "n2", f"HSET h f{at} 1") for at in range(2)))
        await settled(world)
        assert chunks_copied(world) == before


def test_restarted_node_receives_only_differing_chunks():
    @story()
    async def _(world):
        world.crash("n3")
        await asyncio.sleep(5)
        assert await redis(world, "n1", "HSET h f7 1") == [0]
        for name in ("n1", "n2"):  # they forget which chunks they have not sent yet
            world.crash(name)
        await world.start_all()
        await settled(world)
        assert 0 < chunks_copied(world) < 12


@pytest.mark.parametrize("rank", [0, 2])
def test_writes_succeed_while_wiped_node_is_rebuilt(rank):
    @story(replace(THREE, commit_s=(0.06, 0.08)))
    async def _(world):
        wiped, other = replicas(world)[rank], replicas(world)[1]
        world.crash(wiped)
        world.wipe(wiped)
        await world.start_all()
        async with increments(world, other, 0.1) as replies, increments(world, wiped, 0.1) as more:
            await until(lambda: wiped in holders(world, KEY), within_s=40)
        await settled(world)
        assert sum(await values(world, wiped)) == len(replies + more)


def test_slow_copy_keeps_fetched_chunks_beyond_pin_timeout():
    @story(replace(THREE, nodes=4))
    async def _(world):
        source, key = replicas(world)[0], encode_key(KEY)
        [new] = {*world.names} - {*replicas(world)}
        copier = world.node(new).chunks
        read_page = copier.read_page

        async def slowly(sources, request):
            await asyncio.sleep(2)
            copier.store.cache.__init__()  # it holds next to nothing of a really large key
            return await read_page(sources, request)

        async def fetch(_node):
            before = copier.copied
            await copier.fetch_all_chunks(
                key, root_chunk_ids_in_encoded(world.node(source).stores.objects.get(key))
            )
            return copier.copied - before

        copier.read_page = slowly
        await world.call(new, fetch)
        for at in range(20):
            await redis(world, source, f"HSET h f{at} 1")
        await asyncio.sleep(PIN_S_MAX - 5)
        differing = {*rows_at(world, source)} - {*rows_at(world, new)}
        assert await world.call(new, fetch) == len(differing) < FIELDS / 2


def test_partly_copied_key_is_not_stored_and_is_freed_after_crash():
    @story()
    async def _(world):
        world.crash("n3")
        world.wipe("n3")
        await world.start("n3")
        await until(lambda: chunks_at(world, "n3") > 50, within_s=60)
        assert "n3" not in holders(world, KEY)
        world.crash("n3")
        await asyncio.sleep(5)
        assert await redis(world, "n1", "DEL h") == [1]
        await world.start_all()


@pytest.mark.parametrize("command", ["DEL h", "PEXPIRE h 200", "SET h small", "FLUSHDB"])
def test_chunks_of_deleted_or_expired_key_are_freed(command):
    @story()
    async def _(world):
        await redis(world, "n1", command)
        await until(lambda: not any(chunks_at(world, n) for n in world.names), within_s=120)


def test_expired_key_keeps_chunks_for_late_ttl_extension():
    @story()
    async def _(world):
        await change(world, r=1, w=1, dw=1)
        await redis(world, "n1", "PEXPIRE h 12000")
        await settled(world)
        cut_off(world, ["n1"])
        await asyncio.sleep(8)
        assert await redis(world, "n2", "PERSIST h") == [1]
        await asyncio.sleep(5)
        assert await redis(world, "n1", "HSET h new 0", "HLEN h") == [1, 1]
        await asyncio.sleep(2)
        assert chunks_at(world, "n1") > FIELDS
        await world.heal_all()
        await settled(world)
        assert await redis(world, "n1", "HLEN h") == [FIELDS + 1]


@pytest.mark.parametrize("slice_steps", [4000, 10**6], ids=["long join", "short join"])
@pytest.mark.parametrize(("late", "left"), [("HDEL h f1", []), ("HSET h late v", ["late"])])
def test_scrub_frees_chunks_of_concurrently_deleted_collection(
    monkeypatch, slice_steps, late, left
):
    monkeypatch.setattr("dynamo.core.chunks.workspace.SLICE_STEPS", slice_steps)

    @story()
    async def _(world):
        await change(world, r=1, w=1, dw=1)
        cut_off(world, ["n1"])
        await asyncio.sleep(8)
        assert await redis(world, "n1", "DEL h") == await redis(world, "n2", late) == [1]
        await world.heal_all()
        await settled(world)
        partition = world.node("n2").ring.partition_of(encode_key(KEY))
        await world.call("n2", lambda it: it.maintenance.scrubber.scrub_partition(partition))
        await until(lambda: {chunks_at(world, n) for n in world.names} == {len(left)}, within_s=90)
        assert await redis(world, "n3", "HKEYS h") == [left]


def test_eviction_counts_chunks_and_evicts_only_as_needed():
    @story()
    async def _(world):
        await redis(world, "n1", "DEL h")
        for name in (names := "abcd"):
            await fill(world, name=name, fields=20, text="v" * 1000)
        await change(world, eviction="allkeys-random")
        disk = world.machines["n1"].disk
        disk.bytes_max = disk.held_bytes * 5 // 4
        await asyncio.sleep(10)
        assert await redis(world, "n2", f"EXISTS {' '.join(names)}") == [3]


def test_large_key_moves_from_old_replica_to_new_one():
    @story(replace(THREE, nodes=4))
    async def _(world):
        old, other, _ = replicas(world)
        async with increments(world, other, 0.3) as replies:
            await change_membership(world, MembershipChanges(weight={old: 0}))
            await until(lambda: old not in holders(world, KEY), within_s=200, every_s=0.5)
        await settled(world)
        assert sum(await values(world, old)) == len(replies)


@pytest.mark.parametrize("n", [1, 4])
def test_changing_n_val_preserves_large_key(n):
    @story(replace(THREE, nodes=4))
    async def _(world):
        await change(world, n_val=n)
        await until(lambda: len(holders(world, KEY)) == n, within_s=200, every_s=0.5)
        assert not misplaced_copies(world, [KEY], n)
        assert await redis(world, "n2", "HINCRBY h f1 5") == [5]
        assert sum(await values(world, "n3")) == 5


def test_stand_ins_count_toward_sloppy_quorum_for_small_collection():
    @story(replace(THREE, nodes=5))
    async def _(world):
        await change(world, sloppy_quorum=True)
        first, second, third = replicas(world)
        await asyncio.sleep(5)
        world.crash(second)
        world.crash(third)
        await asyncio.sleep(8)
        assert await redis(world, first, "HINCRBY h f1 5") == [5]
        await world.start_all()
        await settled(world)
        assert sum(await values(world, third)) == 5


def test_only_primaries_count_toward_sloppy_quorum_for_large_key(monkeypatch):
    monkeypatch.setattr(updates, "MEMBERS_MAX", FIELDS - 1)

    @story(replace(THREE, nodes=5))
    async def _(world):
        await change(world, sloppy_quorum=True)
        first, second, third = replicas(world)
        world.crash(third)
        await asyncio.sleep(8)
        assert await redis(world, first, "HINCRBY h f1 5") == [5]
        world.crash(second)
        await asyncio.sleep(8)
        assert await redis(world, first, "HSET h f2 0") != [0]
        assert holders(world, KEY) == {first}
        await world.start_all()
        await settled(world)
        assert sum(await values(world, third)) == 5


@pytest.mark.parametrize("found_by", ["a read", "scrubbing", "a restart"])
def test_damaged_chunks_are_replaced(found_by):
    @story(excused=DAMAGE)
    async def _(world):
        rows, node = rows_at(world, "n2"), world.node("n2")
        roots = root_chunk_ids_in_encoded(node.stores.objects.get(encode_key(KEY)))
        rot(world, "n2", {*rows[::10], *(row for row in rows if row[-16:] in roots)})
        world.machines["n2"].disk.apply(DeleteRow(Table.CHUNKS, rows[1]))
        if found_by == "a read":
            assert not any(await values(world, "n2"))
        elif found_by == "scrubbing":
            partition = node.ring.partition_of(encode_key(KEY))
            await world.call("n2", lambda it: it.maintenance.scrubber.scrub_partition(partition))
        else:
            world.crash("n2")
            await world.start_all()


def test_copy_with_unrecoverable_chunk_is_replaced_from_peers():
    @story(excused=DAMAGE)
    async def _(world):
        await change(world, r=1, w=1, dw=1)
        world.crash("n2")
        world.crash("n3")
        await asyncio.sleep(8)
        before = rows_at(world, "n1")
        assert await redis(world, "n1", "HSET h f1 1") == [0]
        world.crash("n1")
        rot(world, "n1", {*rows_at(world, "n1")} - {*before})
        await world.start_all()
        await settled(world)
        assert not any(await values(world, "n1"))


# -- dumps -----------------------------------------------------------------------------------------


def check(pages):
    tries = ChunkOrderChecker()
    for page in pages:
        tries.add(page)


def beginnings(dump):
    pieces = [piece for page in dump[1] for piece in page.pieces]
    return sum(piece.is_first and piece.key == encode_key(KEY) for piece in pieces)


def restored_values(dump):
    async def target(world):
        await world.start_all()
        assert {*await restore_dump(world, dump)} == {"restored"}
        assert {*await restore_dump(world, dump, "n2")} == {"kept"}
        assert not convergence_problems(world, [KEY])
        return await values(world, "n3")

    check(dump[1])
    other = replace(THREE, nodes=4, partitions=16, cluster=replace(THREE.cluster, name="other"))
    return in_world(2, other, target)


def test_dump_of_continuously_written_key_is_a_snapshot():
    @story()
    async def dump(world):
        async def between():
            assert next(pages) < 40, "it does not end"
            await asyncio.sleep(0.5)

        pages = count()
        for name in "ab":
            await fill(world, name=name, fields=20)
        async with increments(world, "n2", 0.04):
            return await take_dump(world, between=between)

    assert beginnings(dump) == 1
    assert sum(restored_values(dump)) < 100
    with pytest.raises(CodecError):
        check([replace_fields(page, pieces=page.pieces[1:]) for page in dump[1]])


def test_dump_rereads_large_key_if_its_snapshot_is_gone():
    @story()
    async def dump(world):
        async def between():
            if next(pages) == 1:
                for at in range(FIELDS):
                    await redis(world, "n1", f"HSET h f{at} 1")
                for name in world.names:
                    world.crash(name)
                await world.start_all()
                assert not await lasting_wrong_chunks(world)

        pages = count()
        return await take_dump(world, between=between)

    assert beginnings(dump) == 2
    assert all(restored_values(dump))


def test_restore_undeletes_large_key():
    @story()
    async def _(world):
        dump = await take_dump(world)
        await redis(world, "n1", "DEL h")
        assert await restore_dump(world, dump) == {"deleted": 1}
        assert await restore_dump(world, dump, undelete=True) == {"restored": 1}
        assert not any(await values(world, "n2"))


def test_dump_never_omits_members_silently():
    @story(excused=DAMAGE)
    async def _(world):
        begun = await world.ask(
            "n1", lambda api: api.installed[DumpService].begin_dump(KeySelection())
        )
        of_format_1 = DumpPageRequest(
            origin=begun.header.origin,
            selection=KeySelection(),
            bucket_types=[b"redis"],
            behind=[],
            cursor=DumpCursor(world.node("n1").ring.partition_of(encode_key(KEY))),
        )
        with pytest.raises(BadRequest):
            await world.ask("n1", lambda api: api.installed[DumpService].read_page(of_format_1))
        for name in world.names:
            world.crash(name)
            rot(world, name, rows_at(world, name)[:1])
        await world.start_all()
        with pytest.raises(NotReady):
            await take_dump(world)
        assert any(page.may_lack for page in (await take_dump(world, best_effort=True))[1])
        assert await redis(world, "n1", "DEL h") == [1]


# -- regions ---------------------------------------------------------------------------------------


async def linked_after_a_cut(globe, text="0"):
    await globe.link("eu", "us")
    await globe.share("eu", "us", bucket_type="redis", bucket="0", claims="each")
    globe.cut("eu", "us")
    await fill(globe.worlds["eu"], "eu1", text=text)
    await asyncio.sleep(10)
    globe.heal("eu", "us")
    return globe.worlds["eu"], globe.worlds["us"]


def test_region_receives_only_new_chunks_after_catching_up():
    async def scenario(globe):
        eu, us = await linked_after_a_cut(globe)
        async with increments(eu, "eu2", 0.3) as replies:
            await until(lambda: len(globe.holders(KEY)) == 6, within_s=90)
        await globe.wait("eu", "us")
        assert sum(await values(us, "us1")) == len(replies)
        await asyncio.sleep(3)
        copied = [chunks_copied(world) for world in (eu, us)]
        for here, there in ("eu1", "us2"), ("us3", "eu3"):
            await redis(globe.world_of(here), here, f"HSET h f0 {here}")
            await asyncio.sleep(0.2)
            assert await redis(globe.world_of(there), there, "HGET h f0") == [here]
        assert copied == [chunks_copied(world) for world in (eu, us)]

    on_globe(scenario)


@pytest.mark.thorough
def test_slowly_replicated_key_is_not_resurrected_after_delete():
    async def scenario(globe):
        eu, us = await linked_after_a_cut(globe, "v" * 2000)
        globe.narrow("eu", "us", 5000)
        await until(lambda: any(chunks_at(us, name) for name in us.names), within_s=30)
        state = eu.node("eu1").stores.merged_copy_and_hints(encode_key(KEY))
        await globe.delete("us1", KEY, state.context())
        for _ in range(30):
            await asyncio.sleep(2)
            assert await redis(us, "us1", "EXISTS h") == [0]
        await globe.collected(KEY)

    on_globe(scenario)


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("bug", "test"),
    [
        (
            bugs.frees_expired_incarnations,
            test_expired_key_keeps_chunks_for_late_ttl_extension,
        ),
        (bugs.sends_only_what_is_asked, test_write_replicates_its_chunks_inline),
        (
            bugs.source_pins_nothing,
            test_dump_of_continuously_written_key_is_a_snapshot,
        ),
    ],
)
def test_planted_bug_is_detected(bug, test):
    with bug(), pytest.raises(AssertionError):
        test()
