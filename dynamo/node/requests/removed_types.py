"""Withholds the acknowledgement of a write whose bucket type was removed while it ran.

Such a write was checked against the old definition, but can only have been stored under a new one
(`node/type_removal.py`).
"""

import math
from collections.abc import Callable, Iterable

from dynamo.core.buckets.bucket_types import decode_type
from dynamo.core.cluster.gossip_records import TYPE, GossipRecord
from dynamo.errors import OutcomeUnknown
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.requests.key_request import AnyKeyRequest, WriteRequest


class RemovedTypes:
    """The bucket types that were removed while this node ran.

    Attributes:
        removed_s: by type, the last stopwatch reading at which it had no usable definition.
    """

    def __init__(self, view: ClusterView, stopwatch_s: Callable[[], float]) -> None:
        self.removed_s: dict[bytes, float] = {}
        self._stopwatch_s = stopwatch_s
        view.on_change.append(self._on_gossip_record)

    def _on_gossip_record(self, record: GossipRecord) -> None:
        if record.name[:1] == TYPE:
            known = decode_type(record)
            if known.removals and not (known.active or known.closing):
                self.removed_s[known.name] = self._stopwatch_s()

    def fail_outdated_writes(self, ending: Iterable[AnyKeyRequest]) -> None:
        """Give an unknown outcome to each successful write that began before its type's removal."""
        for request in ending:
            is_outdated = request.began_s <= self.removed_s.get(request.key.bucket_type, -math.inf)
            if is_outdated and isinstance(request, WriteRequest) and request.error is None:
                request.error = OutcomeUnknown("the bucket type was removed during the write")
