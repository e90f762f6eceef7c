"""Detects commits at feature level 14, where nodes cannot track locks for a dump."""

import hashlib
from typing import Final

from msgspec.structs import replace

from dynamo.core.buckets.property_settings import LEVEL_14_SLOTS_PREFIX
from dynamo.core.datatypes.locks import slot_in
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import Conflicts
from dynamo.features.dumps.rules.contents import encode
from dynamo.node.coverage import scans
from dynamo.node.coverage.bulk_replica_client import BulkReplicaClient
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.rpc.messages.coverage import KeysPage, ListKeys

_REQUESTS_AT_ONCE: Final = 64


async def read_slots_hash(
    view: ClusterView, replica_client: BulkReplicaClient
) -> tuple[bytes, set[NodeId]]:
    """A hash that changes with each commit and flush, and the nodes that it was read from.

    The hash is empty if there is no slot.
    """
    epoch = view.ring.epoch
    present = set(view.reachable)
    first = ListKeys(
        0, LEVEL_14_SLOTS_PREFIX, b"", scans.PAGE_KEYS, False, "", Conflicts.SIBLINGS, epoch
    )
    pending = [
        (node, replace(first, partition=partition))
        for partition in range(view.ring.partitions)
        for node in sorted(present)
    ]
    slots = set[bytes]()
    while pending:
        requests, pending = pending[:_REQUESTS_AT_ONCE], pending[_REQUESTS_AT_ONCE:]
        replies = await replica_client.ask_all(requests)
        for (node, request), reply in zip(requests, replies, strict=True):
            if not isinstance(reply, KeysPage):
                present.discard(node)
                continue
            slots.update(reply.keys, reply.dead)
            if reply.last:
                pending.append((node, replace(request, after=reply.last)))
        pending = [(node, request) for node, request in pending if node in present]
    versions = []
    unread = sorted(slots)
    while unread:
        found = await replica_client.read(
            unread[: scans.PAGE_KEYS], lambda _: sorted(present), epoch
        )
        for copies in found:
            present.intersection_update(copies.clocks)
            versions.append(copies.state and slot_in(decode_siblings(copies.state)).version)
        del unread[: len(found)]
    described = sorted(slots), versions, sorted(view.generations.known.values())
    return hashlib.sha256(encode(described)).digest() if slots else b"", present
