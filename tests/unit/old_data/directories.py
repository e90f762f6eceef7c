"""Builds data directories of older releases, and converts them."""

import json
from contextlib import closing
from pathlib import Path

from dynamo.core.cluster.gossip_records import decode_gossip_record
from dynamo.core.cluster.levels import level_gossip_record
from dynamo.core.cluster.membership import MemberRecord, MemberState
from dynamo.core.cluster.placement import PlacementMember, first_placement
from dynamo.core.ids import NodeId
from dynamo.node.calls import await_commit
from dynamo.node.membership.gossip_record_store import GOSSIP_RECORD_PREFIX, gossip_record_row
from dynamo.old_data import convert_old_data
from dynamo.rpc.wire import TcpWire
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.storage.disk.directory import FORMAT_FILE, LOCK_FILE, DataDirectory
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.tables import Table

ME = NodeId("n1")
BORN_MS = 7
CLUSTER = ClusterConfig(name="books", partitions=8)
CONFIG = NodeConfig(node_id=ME, data_dir=Path("unused"), map_bytes_max=2**26, allow_conversion=14)


def opened(path):
    return closing(DataDirectory(path, cluster=CLUSTER.name, node_id=ME, partitions=8))


async def convert(directory, cluster=CLUSTER, config=CONFIG):
    await convert_old_data(cluster, config, directory, TcpWire())


async def start(path, cluster=CLUSTER, config=CONFIG):
    """Do what a starting node does before it opens its store."""
    with opened(path) as directory:
        await convert(directory, cluster, config)


def member_gossip_record(node, address, state=MemberState.MEMBER):
    record = MemberRecord(
        node_id=node,
        incarnation=1,
        state=state,
        rpc=address,
        http=address,
        weight=1,
        zone="",
        tokens=(),
    )
    return record.to_gossip_record()


async def commit(engine, gossip_records):
    await await_commit(
        lambda on_commit: engine.commit(list(map(gossip_record_row, gossip_records)), on_commit)
    )


async def make_old(path, *, level, version, gossip_records=()):
    """Write the directory of a member of a cluster at `level`, in the format `version`."""
    placement = first_placement({ME: PlacementMember(1, "")}, [(ME,)] * 8, born_ms=BORN_MS)
    with opened(path) as directory:
        engine = LmdbEngine(directory.engine_path, durability="os", map_bytes_max=2**26)
        await commit(engine, [placement.to_gossip_record(), *gossip_records])
        if level > 1:
            await commit(engine, [level_gossip_record(level)])
        await engine.close()
    file = path / FORMAT_FILE
    file.write_text(json.dumps({**json.loads(file.read_text()), "format": version}))


def format_of(path):
    return json.loads((path / FORMAT_FILE).read_text())["format"]


async def stored_gossip_records(path):
    engine = LmdbEngine(path / "engine", durability="os", map_bytes_max=2**26)
    rows = engine.scan(Table.META, GOSSIP_RECORD_PREFIX, GOSSIP_RECORD_PREFIX + b"\xff", 1000)
    gossip_records = [decode_gossip_record(encoded) for _, encoded in rows]
    await engine.close()
    return gossip_records


def content_of(path):
    """All files of a directory, except the one that only names the process that holds it."""
    files = (file for file in path.rglob("*") if file.is_file() and file.name != LOCK_FILE)
    return {file: file.read_bytes() for file in files}
