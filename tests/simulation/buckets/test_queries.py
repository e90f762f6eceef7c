"""Queries for terms and prefixes, through lagging replicas, damage, moves and index builds."""

import asyncio
from dataclasses import replace
from functools import partial

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.ids import Bucket, encode_key
from dynamo.core.queries.query import Completeness, term_query
from dynamo.core.queries.rows import key_name_in_row
from dynamo.core.values import Value
from dynamo.errors import QuorumError
from dynamo.node.calls import await_commit
from dynamo.node.coverage import queries
from dynamo.node.coverage.index_builder import IndexBuilder
from dynamo.node.coverage.query_answers import LocalRangeQueryHandler
from dynamo.node.requests.scope import RequestScope
from dynamo.storage.engine import DeleteRow, PutRow
from dynamo.storage.tables import Table
from tests.planted.replacing import replaced
from tests.simulation.support.asking import key_of
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split

pytestmark = pytest.mark.simulation

BUCKET = Bucket(*key_of("k")[:2])
THREE = WorldOptions(nodes=3, partitions=8)
UNREPAIRED = replace(
    THREE,
    settings=replace(THREE.settings, anti_entropy=False, hinted_handoff=False, read_repair=False),
)


async def store(world, name, user, at="n1", **asked):
    def put(api):
        indexes = (("user_bin", user),) if user else ()
        value = Value(body=b"v", indexes=indexes, modified_at_ms=api.wall_ms())
        return api.objects.put(key_of(name), value, None, RequestOptions(**asked), RequestScope(10))

    await world.ask(at, put)


async def found(world, user, at="n1", last_user=None, **options):
    async def query(api):
        asked = term_query(BUCKET, b"user_bin", user.encode(), (last_user or user).encode())
        pages = api.queries.find_rows(BUCKET, asked, 10, **options)
        return [key_name_in_row(asked.field, row).decode() async for page in pages for row in page]

    return await world.ask(at, query)


async def begun_with(world, prefix, completeness=None):
    async def keys(api):
        return [
            key
            async for page in api.buckets.list_keys(
                BUCKET, 10, prefix=prefix, completeness=completeness
            )
            for key in page
        ]

    return await world.ask("n1", keys)


def entries(world, name):
    return world.node(name).stores.engine.keys(Table.TERMS, b"", None, 10_000)


def test_query_returns_current_terms_despite_lagging_replica():
    async def scenario(world):
        await world.start_all()
        await store(world, "k", "ann", w=3)
        await world.stop("n3")
        await store(world, "k", "bob")
        await world.start_all()
        for at in world.names:
            assert (await found(world, "ann", at), await found(world, "bob", at)) == ([], ["k"])

    in_world(1, UNREPAIRED, scenario)


@pytest.mark.parametrize(
    ("new_user", "expected"), [("amy", ["k"]), ("cy", ["k"]), ("zoe", [])], ids=str
)
def test_range_query_follows_term_that_changes_while_its_key_is_read(new_user, expected):
    async def scenario(world):
        await world.start_all()
        # With sloppy quorums, the query would be repeated because of the hint for n2.
        await world.call(
            "n1", lambda node: node.bucket_properties.change(BUCKET, {"sloppy_quorum": False})
        )
        await world.wait_until_healthy()
        await store(world, "k", "ann", w=3)
        await world.stop("n2")
        await store(world, "k", "bob")
        await world.start_all()
        await world.wait_until_healthy()

        def after_a_write(decide):
            async def _decide(*arguments):
                await store(world, "k", new_user, w=3)
                return await decide(*arguments)

            return _decide

        with replaced(queries.IndexSearch, "_decide", after_a_write):
            assert await found(world, "a", "n2", last_user="d") == expected

    in_world(1, UNREPAIRED, scenario)


def test_partial_query_omits_key_whose_replicas_disagree_and_lack_a_quorum():
    async def scenario(world):
        await world.start_all()
        for name in ("changed", "same"):
            await store(world, name, "ann", w=3)
        await world.stop("n3")
        await store(world, "changed", "bob")
        await world.start_all()
        await world.stop("n2")
        completeness = Completeness()
        keys = await found(world, "ann", options=RequestOptions(r=3), completeness=completeness)
        assert (keys, completeness.is_partial) == (["same"], True)

    in_world(1, UNREPAIRED, scenario)


def test_only_partial_prefix_listing_succeeds_without_primaries():
    async def scenario(world):
        await world.start_all()
        names = [f"a{number}" for number in range(10)]
        for name in [*names, "b"]:
            await store(world, name, "ann", w=3)
        world.crash("n4")
        assert await found(world, "ann") == [*names, "b"]
        world.crash("n5")
        world.crash("n3")
        await asyncio.sleep(5)
        with pytest.raises(QuorumError):
            await found(world, "ann")
        with pytest.raises(QuorumError):
            await begun_with(world, b"a")
        listed = set(await begun_with(world, None, Completeness())) - {b"b"}
        assert listed
        assert sorted(await begun_with(world, b"a", Completeness())) == sorted(listed)

    in_world(1, replace(THREE, nodes=5), scenario)


def test_query_page_costs_one_message_per_node_and_no_reads():
    async def scenario(world):
        await world.start_all()
        for number in range(30):
            await store(world, f"k{number:02}", f"u{number % 10}", w=3)
        await asyncio.sleep(1)
        reads = world.sum_counters()["vnode_gets"]  # of the overwrites
        assert await found(world, "u3") == ["k03", "k13", "k23"]
        assert await begun_with(world, b"k1") == [b"k1%d" % number for number in range(10)]
        assert (len(asked), world.sum_counters()["vnode_gets"]) == (4, reads)

    asked = []
    with replaced(
        LocalRangeQueryHandler, "_page", lambda right: lambda *a: asked.append(1) or right(*a)
    ):
        in_world(1, replace(THREE, read_s=(0.001, 0.002)), scenario)


def test_deleted_keys_cost_no_reads_and_hide_no_value_that_one_replica_missed():
    async def scenario(world):
        await world.start_all()
        for number in range(40):
            name = f"k{number:02}"
            await store(world, name, None, w=3)
            await world.ask("n1", partial(delete, name))
        await asyncio.sleep(0.5)
        reads = world.sum_counters()["vnode_gets"]
        assert await begun_with(world, b"k") == []
        assert world.sum_counters()["vnode_gets"] == reads
        await store(world, "k10", None, w=3)
        split(world, ["n1"], ["n2", "n3"])
        await store(world, "k20", None, at="n2")
        world.network.heal_all()
        await asyncio.sleep(5)
        assert await begun_with(world, b"k") == [b"k10", b"k20"]

    def delete(name, api):
        return api.objects.delete(key_of(name), None, RequestOptions(w=3), RequestScope(10))

    settings = replace(UNREPAIRED.settings, tombstone_collection=False)
    in_world(1, replace(UNREPAIRED, settings=settings), scenario)


def test_row_at_page_boundary_is_listed_once(monkeypatch):
    """One node's page ends before a row that another node's page has."""

    async def scenario(world):
        await world.start_all()
        names = [f"k{number:02}" for number in range(30)]
        for name in names:
            await store(world, name, "ann", w=3)
        assert await found(world, "ann") == names

    monkeypatch.setattr(queries, "ROWS_MAX", 3)
    in_world(1, replace(THREE, nodes=4), scenario)


@pytest.mark.parametrize("is_written_again", [False, True])
def test_stale_index_entry_is_removed_unless_pending_write_needs_it(is_written_again):
    async def scenario(world):
        await world.start_all()
        await until(
            lambda: all(n.stores.terms.is_complete for n in world.running_nodes()), within_s=20
        )
        await store(world, "k", "ann", w=3)
        key, first, of_ann = encode_key(key_of("k")), world.node("n1"), entries(world, "n1")[-1]
        await store(world, "k", "bob", w=3)
        first.stores.engine.commit([PutRow(Table.TERMS, of_ann, b"")], lambda error: None)
        await until(lambda: of_ann in entries(world, "n1"), within_s=5)
        objects, writes = first.stores.objects, []
        if is_written_again:
            writes.append(asyncio.create_task(store(world, "k", "ann", w=3)))
            await until(
                lambda: objects.newest_state(key) != objects.get(key), within_s=5, every_s=0.001
            )
        assert await found(world, "ann") == []
        await asyncio.gather(*writes, asyncio.sleep(2))
        assert (of_ann in entries(world, "n1")) == is_written_again

    # With hedging, the query would show the pending write, as a read does.
    settings = replace(UNREPAIRED.settings, hedge_delay_s=0)
    in_world(1, replace(UNREPAIRED, commit_s=(0.2, 0.2), settings=settings), scenario)


async def stop_and_remove_indexes(world):
    """Leave disks like those of a data directory that has never had secondary indexes."""
    for node in world.running_nodes():
        engine = node.stores.engine
        rows = [DeleteRow(Table.TERMS, key) for key in engine.keys(Table.TERMS, b"", None, 1000)]
        await await_commit(partial(engine.commit, [*rows, DeleteRow(Table.META, b"terms")]))
    for name in world.names:
        await world.stop(name)


def test_index_build_finishes_soon_after_the_last_damaged_record_is_repaired():
    async def scenario(world):
        await world.start_all()
        await store(world, "k", "ann", w=3)
        storage_key = world.node("n1").stores.objects.storage_key(encode_key(key_of("k")))
        await stop_and_remove_indexes(world)
        world.corrupt("n1", Table.OBJECTS, storage_key, world.rng("rot"))
        await world.start_all()
        stores = world.node("n1").stores
        await asyncio.sleep(10)
        assert not stores.terms.is_complete
        await store(world, "k", "ann", at="n2", w=3)
        await until(lambda: stores.terms.is_complete, within_s=2)

    in_world(1, UNREPAIRED, scenario, excused=["failed to read the local copy"])


def test_query_finds_all_values_written_before_index_build():
    async def slowly(it):
        await asyncio.sleep(5)
        await index_all(it)

    async def scenario(world):
        await world.start_all()
        for name in ("a1", "a2", "b"):
            await store(world, name, "ann", w=3)
        await stop_and_remove_indexes(world)
        with replaced(IndexBuilder, "_index_all", lambda _: slowly):
            await world.start_all()
            await query_during_build(world)

    async def query_during_build(world):
        assert not entries(world, "n1")
        assert sorted(await begun_with(world, b"a")) == [b"a1", b"a2"]
        await store(world, "a2", "bob", w=3)
        with pytest.raises(QuorumError) as refused:
            await found(world, "ann")
        assert "still being indexed" in refused.value.reason
        await world.stop("n1")
        await world.start_all()
        await until(
            lambda: all(n.stores.terms.is_complete for n in world.running_nodes()), within_s=10
        )
        assert (await found(world, "ann"), await found(world, "bob")) == (["a1", "b"], ["a2"])

    index_all = IndexBuilder._index_all
    in_world(1, THREE, scenario)


@pytest.mark.slow
def test_index_entries_move_and_expire_with_their_keys():
    async def scenario(world):
        await world.start_all()
        names = [f"k{number:02}" for number in range(20)]
        for name in names:
            await store(world, name, "ann", w=3, ttl_s=60)
        world.add_machine()
        await world.start_all()

        def held():
            return [len(entries(world, name)) for name in world.names]

        await until(lambda: all(held()) and sum(held()) == 20 * 3 * 2, within_s=50, every_s=1)
        assert await found(world, "ann", "n4") == names
        await asyncio.sleep(65 - world.loop.time())
        assert await found(world, "ann") == []
        await until(lambda: not any(held()), within_s=300, every_s=1)

    cluster = replace(THREE.cluster, stragglers_s_max=2.0)
    calm = replace(THREE.settings, heartbeat_interval_s=2.0, gossip_interval_s=2.0)
    in_world(1, replace(THREE, cluster=cluster, settings=calm), scenario)


def test_overwriting_damaged_record_removes_its_index_entries():
    async def scenario(world):
        await world.start_all()
        await store(world, "k", "ann", w=3)
        place = world.node("n1").stores.objects.storage_key(encode_key(key_of("k")))
        world.corrupt("n1", Table.OBJECTS, place, world.rng("rot"))
        assert await found(world, "ann") == ["k"]
        await asyncio.sleep(1)  # n1 has checked the record, and will not do so again
        await store(world, "k", None, at="n2", w=3)
        await asyncio.sleep(1)
        assert entries(world, "n1") == entries(world, "n2") == []

    in_world(1, UNREPAIRED, scenario, excused=["failed to read the local copy"])


def test_overwriting_damaged_record_does_not_block_loop_on_index_read():
    async def scenario(world):
        await world.start_all()
        await store(world, "k", "ann", w=3)
        stores, stalls = world.node("n1").stores, []
        place = stores.objects.storage_key(encode_key(key_of("k")))
        world.corrupt("n1", Table.OBJECTS, place, world.rng("rot"))
        assert await found(world, "ann") == ["k"]
        await asyncio.sleep(1)
        stores.engine.cache.evict_all()
        stores.engine.on_stall = stalls.append
        await store(world, "k", "bob", w=3)
        assert stalls == []
        assert (await found(world, "ann"), await found(world, "bob")) == ([], ["k"])
        await until(lambda: not stores.objects.unverified.keys, within_s=5)
        assert await found(world, "ann") == []  # removes the entry that the write has left
        await asyncio.sleep(1)
        assert entries(world, "n1") == entries(world, "n2")

    cold = replace(UNREPAIRED, read_s=(0.001, 0.001))
    in_world(1, cold, scenario, excused=["failed to read the local copy"])


def test_query_tolerates_damaged_record_and_scrub_restores_entries():
    async def scenario(world):
        await world.start_all()
        await store(world, "k", "ann", w=3)
        key, second = encode_key(key_of("k")), world.node("n2")
        world.corrupt("n1", Table.OBJECTS, second.stores.objects.storage_key(key), world.rng("rot"))
        whole = entries(world, "n2")
        second.stores.engine.commit([DeleteRow(Table.TERMS, whole[-1])], lambda error: None)
        await asyncio.sleep(1)
        assert await found(world, "ann") == ["k"]
        await world.call(
            "n2", lambda n: n.maintenance.scrubber.scrub_partition(n.ring.partition_of(key))
        )
        assert entries(world, "n2") == whole

    in_world(1, UNREPAIRED, scenario, excused=["failed to read the local copy"])
