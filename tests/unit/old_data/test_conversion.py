"""Old data is taken to the lowest feature level, unless a member or a setting forbids it."""

import shutil
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace

import lmdb
import pytest

from dynamo import old_data
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.cluster.gossip_records import encode_gossip_record
from dynamo.core.cluster.levels import (
    LEVEL_MAX,
    LEVEL_MIN,
    STOP_ALL_NODES,
    ReleaseInfo,
    level_gossip_record,
)
from dynamo.core.cluster.lineage import OF_FORMAT_2
from dynamo.core.cluster.membership import MemberState
from dynamo.core.cluster.peer_admission import MembershipStatement
from dynamo.core.ids import Address, Bucket, NodeId
from dynamo.errors import StartupError, StorageError
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.tombstones.hidden_values import SWEEP_REQUEST
from dynamo.old_data import OLD_HINTS_TABLE, clear_dormant_properties, require_current_seeds
from dynamo.rpc.instances import PeerProcessRegistry
from dynamo.rpc.messages.membership import GossipRecords
from dynamo.rpc.server import RpcServer
from dynamo.rpc.wire import TcpWire
from dynamo.settings.schema import Seed
from dynamo.storage.disk.directory import FORMAT_VERSION
from dynamo.storage.disk.lineage import LineageFile, detached_lineage
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.records import seal
from dynamo.storage.tables import Table
from tests.unit.old_data.directories import (
    BORN_MS,
    CLUSTER,
    CONFIG,
    ME,
    commit,
    content_of,
    format_of,
    make_old,
    member_gossip_record,
    start,
    stored_gossip_records,
)
from tests.unit.rpc.harness import N2, OpenGate, PortWire, handlers_of, identity

CARTS = Bucket(b"default", b"carts")
CACHE = Bucket(b"cache", b"pages")
WITHOUT_CONSENT = replace(CONFIG, allow_conversion=False)
DELETING = {"ttl_s": 60, "ttl_jitter": 0.5, "eviction": "allkeys-random"}


@asynccontextmanager
async def running_member(*, can, at, level, born_ms=BORN_MS, cluster=CLUSTER):
    """Run a member that accepts every hello. Yields its address, and the levels announced to it."""
    party = replace(
        identity(N2, fingerprint=cluster.fingerprint()),
        gate=OpenGate(MembershipStatement(born_ms=born_ms, level=at)),
        program=lambda: ReleaseInfo("any", can, at),
    )
    announced = []
    instances = PeerProcessRegistry(silence_s=1)
    instances.on_enter.append(lambda program: announced.append(program.at))

    def handle(_peer, _request, _deadline_s, respond):
        respond(GossipRecords([encode_gossip_record(level_gossip_record(level))]))

    wire = PortWire()
    server = RpcServer(wire, party, instances, handlers_of(handle))
    await server.start(Address("127.0.0.1", 0))
    try:
        yield Address("127.0.0.1", wire.port), announced
    finally:
        await server.close()


def view_of(gossip_records):
    view = ClusterView(ME, 8, PropertyRegistry({}, {}))
    for record in gossip_records:
        view.merge_gossip_record(record)
    return view


def deleting_gossip_records(by=ME):
    """A bucket and a created type whose properties delete data."""
    view = view_of([])
    registry = view.properties
    view.merge_gossip_record(registry.change_gossip_record(CARTS, {**DELETING, "n_val": 2}, by))
    view.merge_gossip_record(
        registry.type_creation_gossip_record(CACHE.bucket_type, {**DELETING, "n_val": 2}, by)
    )
    view.merge_gossip_record(registry.type_activation_gossip_record(CACHE.bucket_type, by))
    return list(view.gossip_records)


def effects(gossip_records, bucket):
    properties = view_of(gossip_records).properties.properties_of(bucket)
    return (*properties.default_lifetime, properties.eviction, properties.n_val)


@pytest.mark.parametrize(
    ("level", "version"), [(1, 2), (1, 6), (12, 17), (12, 18), (13, 18), (13, 19), (1, 19)]
)
async def test_old_data_gets_the_lowest_level_and_its_format(tmp_path, level, version):
    await make_old(tmp_path, level=level, version=version)
    await start(tmp_path)
    assert format_of(tmp_path) == FORMAT_VERSION
    assert level_gossip_record(LEVEL_MIN) in await stored_gossip_records(tmp_path)
    converted = content_of(tmp_path)
    await start(tmp_path)
    assert content_of(tmp_path) == converted


@pytest.mark.parametrize(
    ("level", "version"), [(12, 17), (12, FORMAT_VERSION), (13, 18), (13, FORMAT_VERSION)]
)
async def test_data_is_left_unchanged_without_consent(tmp_path, level, version):
    await make_old(tmp_path, level=level, version=version)
    before = content_of(tmp_path)
    with pytest.raises(StartupError, match="allow_conversion") as refusal:
        await start(tmp_path, config=WITHOUT_CONSENT)
    assert content_of(tmp_path) == before
    for change in "independent_keys", "`transactions`":
        assert change in str(refusal.value)
    for change in "allow_mult", "quorum_unit", "--claims":
        assert (change in str(refusal.value)) == (level < 13)


@pytest.mark.parametrize(
    ("consent", "level", "is_converted"),
    [
        (LEVEL_MIN, 12, True),
        (LEVEL_MIN, 13, True),
        (LEVEL_MIN - 1, 12, False),
        (LEVEL_MIN + 1, 13, False),
        (True, 12, True),
        (True, 13, False),  # left over from the conversion to level 13
    ],
)
async def test_consent_applies_to_one_conversion(tmp_path, consent, level, is_converted):
    await make_old(tmp_path, level=level, version=level + 5)
    refused = pytest.raises(StartupError, match=r"upgrades\.md#open-older-data")
    with nullcontext() if is_converted else refused:
        await start(tmp_path, config=replace(CONFIG, allow_conversion=consent))
    assert (format_of(tmp_path) == FORMAT_VERSION) == is_converted


async def test_node_that_missed_the_end_of_an_upgrade_needs_no_consent(tmp_path):
    async with running_member(can=LEVEL_MIN, at=LEVEL_MIN, level=LEVEL_MIN) as (address, _):
        await make_old(
            tmp_path,
            level=13,
            version=FORMAT_VERSION,
            gossip_records=[member_gossip_record(N2, address)],
        )
        await start(tmp_path, config=WITHOUT_CONSENT)
    assert level_gossip_record(LEVEL_MIN) in await stored_gossip_records(tmp_path)


@pytest.mark.parametrize(("level", "is_requested"), [(1, True), (5, True), (6, False)])
async def test_data_without_recorded_policies_requests_a_sweep(tmp_path, level, is_requested):
    await make_old(tmp_path, level=level, version=16)
    await start(tmp_path)
    engine = LmdbEngine(tmp_path / "engine", durability="os", map_bytes_max=2**26)
    row = engine.get(SWEEP_REQUEST.table, SWEEP_REQUEST.key)
    await engine.close()
    assert (row is not None) == is_requested


@pytest.mark.parametrize(
    "member",
    [
        {"can": 13, "at": 13, "level": 13},
        {"can": 14, "at": 13, "level": 13},
        {"can": 14, "at": 14, "level": 13},
    ],
    ids=["older release", "previous release at a low level", "interrupted upgrade"],
)
async def test_old_member_stops_the_start_before_anything_changes(tmp_path, member):
    async with running_member(**member) as (address, announced):
        await make_old(
            tmp_path, level=13, version=18, gossip_records=[member_gossip_record(N2, address)]
        )
        before = content_of(tmp_path)
        with pytest.raises(StartupError, match=f"n2 runs at feature level 13.*{STOP_ALL_NODES}"):
            await start(tmp_path)
        assert content_of(tmp_path) == before
        for seed in Seed(N2, address), Seed(NodeId(""), address):
            with pytest.raises(StartupError, match=STOP_ALL_NODES):
                await require_current_seeds(CLUSTER, replace(CONFIG, seeds=(seed,)), TcpWire())
        assert set(announced) == {1}
    await start(tmp_path)
    assert format_of(tmp_path) == FORMAT_VERSION


async def test_member_that_conceals_its_level_stops_the_start(tmp_path):
    other = replace(CLUSTER, bucket_defaults={"ttl_s": 60})
    async with running_member(can=1, at=1, level=1, cluster=other) as (address, _):
        await make_old(
            tmp_path, level=1, version=6, gossip_records=[member_gossip_record(N2, address)]
        )
        with pytest.raises(StartupError, match=f"different settings.*{STOP_ALL_NODES}"):
            await start(tmp_path)
    assert format_of(tmp_path) == 6


@pytest.mark.parametrize(
    ("member", "state"),
    [
        ({"can": LEVEL_MAX, "at": LEVEL_MIN, "level": LEVEL_MIN}, MemberState.MEMBER),
        ({"can": LEVEL_MIN, "at": 1, "level": 1, "born_ms": None}, MemberState.MEMBER),
        ({"can": 11, "at": 11, "level": 11}, MemberState.REMOVED),
    ],
    ids=["converted", "empty", "removed"],
)
async def test_harmless_node_does_not_stop_the_start(tmp_path, member, state):
    async with running_member(**member) as (address, _):
        await make_old(
            tmp_path,
            level=11,
            version=16,
            gossip_records=[member_gossip_record(N2, address, state)],
        )
        await start(tmp_path)
    assert format_of(tmp_path) == FORMAT_VERSION


@pytest.mark.parametrize("bucket", [CARTS, CACHE])
@pytest.mark.parametrize(
    ("level", "expected"),
    [
        (1, (0, 0, "noeviction", 2)),
        (3, (60, 0.5, "noeviction", 2)),
        (4, (60, 0.5, "allkeys-random", 2)),
    ],
)
async def test_only_dormant_properties_are_cleared(tmp_path, bucket, level, expected):
    await make_old(
        tmp_path, level=level, version=FORMAT_VERSION, gossip_records=deleting_gossip_records()
    )
    await start(tmp_path)
    assert effects(await stored_gossip_records(tmp_path), bucket) == expected


@pytest.mark.parametrize("by", ["n1", "n" * 64])
@pytest.mark.parametrize("bucket", [CARTS, CACHE])
def test_cleared_property_beats_the_old_version_but_no_later_change(by, bucket):
    old = deleting_gossip_records(NodeId(by))
    cleared = clear_dormant_properties(old, 1)
    assert effects([*old, *cleared], bucket) == (0, 0, "noeviction", 2)
    assert effects([*cleared, *old], bucket) == (0, 0, "noeviction", 2)
    later = view_of(old).properties.change_gossip_record(bucket, {"ttl_s": 5}, NodeId("a"))
    assert effects([later, *clear_dormant_properties(old, 1)], bucket)[0] == 5


@pytest.mark.parametrize(
    ("settings", "level", "named"),
    [
        ({"bucket_defaults": {"ttl_s": 60}}, 1, "bucket_defaults.ttl_s"),
        ({"type_defaults": {"ttl_s": 60}}, 1, "type_defaults.ttl_s"),
        ({"bucket_types": {"c": {"eviction": "volatile-ttl"}}}, 3, "bucket_types.c.eviction"),
    ],
)
async def test_dormant_setting_stops_every_start_until_it_is_removed(
    tmp_path, settings, level, named
):
    await make_old(tmp_path, level=level, version=level + 5)
    before = content_of(tmp_path)
    for _ in range(2):
        with pytest.raises(StartupError, match=named):
            await start(tmp_path, replace(CLUSTER, **settings))
    assert content_of(tmp_path) == before
    await start(tmp_path)
    await start(tmp_path, replace(CLUSTER, **settings))


async def test_setting_that_an_upgraded_member_uses_is_not_dormant(tmp_path):
    cluster = replace(CLUSTER, bucket_defaults={"ttl_s": 60})
    upgraded = running_member(can=LEVEL_MAX, at=LEVEL_MIN, level=LEVEL_MIN, cluster=cluster)
    async with upgraded as (address, _):
        await make_old(
            tmp_path, level=1, version=6, gossip_records=[member_gossip_record(N2, address)]
        )
        await start(tmp_path, cluster)


async def test_level_that_is_only_in_the_log_counts(tmp_path):
    running = tmp_path / "running"
    await make_old(
        running, level=1, version=FORMAT_VERSION, gossip_records=deleting_gossip_records()
    )
    engine = LmdbEngine(running / "engine", durability="os")
    await commit(engine, [level_gossip_record(LEVEL_MIN)])
    killed = shutil.copytree(running, tmp_path / "killed")
    await engine.close()
    await start(killed)
    assert effects(await stored_gossip_records(killed), CARTS) == (60, 0.5, "allkeys-random", 2)


def add_old_hints(path, count):
    with lmdb.open(str(path / "engine"), map_size=2**24, max_dbs=len(Table) + 2) as env:
        old = env.open_db(OLD_HINTS_TABLE)
        with env.begin(old, write=True) as writing:
            for number in range(count):
                storage_key = b"\x02n1%04d" % number
                writing.put(storage_key, seal(storage_key, b"", bytes(1000)))


@pytest.mark.parametrize("step", ["move_hints", "_store_rows"])
async def test_interrupted_conversion_locks_out_old_releases_and_is_resumed(
    tmp_path, monkeypatch, step
):
    def fail(*_, **__):
        raise StorageError("the disk has failed")

    await make_old(tmp_path, level=1, version=3, gossip_records=deleting_gossip_records())
    add_old_hints(tmp_path, 3)
    with monkeypatch.context() as patch:
        patch.setattr(old_data, step, fail)
        with pytest.raises(StartupError, match="cannot convert"):
            await start(tmp_path)
    assert format_of(tmp_path) == FORMAT_VERSION
    await start(tmp_path)
    assert effects(await stored_gossip_records(tmp_path), CARTS) == (0, 0, "noeviction", 2)
    with (
        lmdb.open(str(tmp_path / "engine"), max_dbs=len(Table) + 2) as env,
        pytest.raises(lmdb.NotFoundError),
    ):
        env.open_db(OLD_HINTS_TABLE, create=False)


async def test_conversion_error_names_map_bytes_max(tmp_path):
    await make_old(tmp_path, level=1, version=3)
    add_old_hints(tmp_path, 900)
    with pytest.raises(StartupError, match="map_bytes_max"):
        await start(tmp_path, config=replace(CONFIG, map_bytes_max=2**20))


@pytest.mark.parametrize("detached", [None, detached_lineage(None, b"detached")])
async def test_format_2_data_gets_a_fixed_lineage_unless_it_was_detached(tmp_path, detached):
    await make_old(tmp_path, level=1, version=2)
    if detached:
        LineageFile(tmp_path).write(detached)
    await start(tmp_path)
    assert LineageFile(tmp_path).read() == (detached or OF_FORMAT_2)
