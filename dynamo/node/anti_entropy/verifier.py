"""Compares a key whose record was lost with all its other primaries (`storage/unverified_keys.py`).

This restores a single key, just as a rebuild (*rebuild*) restores a whole lost disk. All other
primaries must be asked, because a write that this node has acknowledged and then lost may survive
on only one of them.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from dynamo.core.support.metrics import Gauge, Metric
from dynamo.errors import DynamoError
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.node.streaming.state_puller import StatePuller
from dynamo.node.tasks import wait_for_event
from dynamo.rpc.messages.chunks import TransferKind
from dynamo.storage.unverified_keys import UnverifiedKeys

RETRY_S: Final = 0.5


class LostKeyVerifier(Part):
    """Re-fetches keys whose local record was lost, so that this replica counts for reads again."""

    def __init__(
        self,
        view: ClusterView,
        unverified: UnverifiedKeys,
        puller: StatePuller,
        is_serving: Callable[[], bool],
    ) -> None:
        self._view = view
        self._unverified = unverified
        self._puller = puller
        self._is_serving = is_serving

    def jobs(self) -> Mapping[str, Job]:
        return {"verify replaced records": self._step}

    def metrics(self) -> Sequence[Metric]:
        meaning = (
            "replaced records that are excluded from read quorums until all their replicas have"
            " replied"
        )
        return [Gauge("records_unverified", meaning, self._unverified.keys.__len__)]

    async def _step(self) -> None:
        keys = self._unverified.keys
        added = self._unverified.added
        await (wait_for_event(added, RETRY_S) if keys else added.wait())
        added.clear()
        if not self._is_serving():
            return
        for key in list(keys):
            with suppress(DynamoError):
                await self._verify(key)

    async def _verify(self, key: bytes) -> None:
        view = self._view
        keys = self._unverified.keys
        primaries = view.primaries(key)
        losses = keys[key]
        others = view.peers().intersection(primaries if view.me in primaries else ())
        if not (primaries and others <= view.reachable):
            return
        for node in sorted(others):
            await self._puller.pull(node, [key], TransferKind.REBUILD)
        if (primaries, losses) == (view.primaries(key), keys[key]):
            self._unverified.mark_verified(key)
