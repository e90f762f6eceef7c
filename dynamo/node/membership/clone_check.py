"""Startup checks for a data directory that may be a clone (`core/cluster/lineage.py`)."""

import asyncio
import shlex
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from dynamo.core.cluster.gossip_records import MEMBER, REGIONS, GossipRecord
from dynamo.core.cluster.lineage import without_start_number
from dynamo.core.cluster.membership import decode_member
from dynamo.core.ids import Address
from dynamo.core.regions.gossip_records import RegionGossipRecords
from dynamo.core.regions.region_config import NAME as REGION_CONFIG
from dynamo.core.regions.region_config import RegionConfig
from dynamo.errors import CodecError, HandshakeRefused, PeerError, StartupError
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gossip_record_store import GossipRecordStore
from dynamo.node.membership.lineage_tracker import LineageTracker
from dynamo.rpc.peers import Peers

CHECK_S = 0.5


async def forget_original_starts(
    tracker: LineageTracker, gossip_record_store: GossipRecordStore
) -> None:
    """After `dynamo detach`, make a cloned directory forget the original nodes' process starts.

    Otherwise it would reject the other clones. The clone is also unlinked from all regions, and
    stops serving the buckets that its original shared with them (`core/regions/fences.py`).

    Raises:
        StorageError: the disk failed.
        Overloaded: too many writes wait for the disk.
    """
    if tracker.lineage.knows_originals:
        gossip_records = list(gossip_record_store.load())
        # First store which buckets are blocked (fenced), then clear the region config naming them.
        for changed in (_fences(gossip_records), _without_starts(gossip_records)):
            await asyncio.gather(*map(gossip_record_store.write, changed))
        tracker.replace_lineage(replace(tracker.lineage, knows_originals=False))


def _fences(gossip_records: Iterable[GossipRecord]) -> list[GossipRecord]:
    known = RegionGossipRecords()
    for gossip_record in (
        candidate for candidate in gossip_records if candidate.name[:1] == REGIONS
    ):
        with suppress(CodecError):
            known.apply(gossip_record)
    return known.fences.fence_gossip_records_after_restore(known.region_config)


def _without_starts(gossip_records: Iterable[GossipRecord]) -> Iterable[GossipRecord]:
    for gossip_record in gossip_records:
        with suppress(CodecError):  # the node ignores such a gossip record at its start, too
            if gossip_record.name[:1] == MEMBER:
                record = decode_member(gossip_record)
                yield replace(record, start=without_start_number(record.start)).to_gossip_record()
            # Clear the region config, or other regions would mistake the clone for its original.
            elif gossip_record.name == REGION_CONFIG:
                yield RegionConfig().to_gossip_record()


async def check_not_running_elsewhere(
    view: ClusterView,
    peers: Peers,
    clock_s: Callable[[], float],
    *,
    rpc: Address,
    data_dir: Path,
    taken_s_max: float,
) -> None:
    """If this node has moved to another address, check that it does not also run at the old one.

    Raises:
        StartupError: a process with the same node id is still running there after `taken_s_max`.
    """
    record = view.my_record
    if record is None or record.rpc == rpc:
        return
    until_s = clock_s() + taken_s_max
    while (refusal := await _refusal_at(record.rpc, view, peers)) is not None:
        if refusal.outdated or clock_s() >= until_s:
            raise StartupError(explain_clone_refusal(str(refusal), data_dir))
        await asyncio.sleep(CHECK_S)


async def _refusal_at(address: Address, view: ClusterView, peers: Peers) -> HandshakeRefused | None:
    """Dial `address`, and return the refusal of a process with this node's id there, if any."""
    try:
        caller = await peers.connect_to(view.me, address)
    except HandshakeRefused as refusal:
        return refusal if refusal.outdated or refusal.name_taken_at else None
    except PeerError:
        return None
    caller.abort()
    return None


def explain_clone_refusal(refusal: str, data_dir: Path) -> str:
    """The error message for a rejected data directory, with the reason and the remedies."""
    command = f"dynamo detach --data-dir {shlex.quote(str(data_dir))}"
    return (
        f"{refusal}. This data directory cannot be used in its cluster. To rejoin, start the node"
        " with its most recent data directory or an empty one, and with a new node_id if the node"
        f" was removed. To start a clone or restore all nodes, run `{command}` and do the same for"
        " every other node; the nodes then form a new cluster. If their snapshots were taken more"
        " than 30 s apart, deleted keys could reappear and moved keys could be missing"
    )
