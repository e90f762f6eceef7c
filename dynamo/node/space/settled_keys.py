"""Lets a linearizable read do without a write when disk space is short.

The first read of a key in a Paxos term normally rewrites it under a new stamp, to outrank any
failed write that its majority has missed (rule 6 in `../paxos/__init__.py`). That enlarges the
key's clock, so it needs space. The rewrite is unnecessary if the key is *settled*: no such write
exists anywhere. Three rounds of requests prove that, in this order:

1. Every primary promises the read's ballot. From then on it rejects writes with lower stamps, and
   keeps no new hint for one that it has coordinated without success.
2. No member holds a copy or a hint with a write that the read has missed.
3. The primaries still hold no such write, so none was handed over to them during round 2.

A former primary has made no promise. So after a placement change, no key counts as settled until
the writes that began before it can no longer leave hints.
"""

from collections.abc import Collection
from typing import Any, Final

from dynamo.core.ids import NodeId
from dynamo.core.versioning.siblings import DottedVersionVector
from dynamo.node.calls import Send, call_all, decode_clock_reply
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.rpc.messages.base import Request
from dynamo.rpc.messages.replicas import ClocksReply, CopyReply, FindCopies, ReplicaGet

ROUND_S_MAX: Final = 1.0


class SettledKeyChecker:
    """Checks that a read has found every write of its key. Keys are encoded."""

    def __init__(self, ctx: NodeContext, view: ClusterView, send: Send) -> None:
        self._view = view
        self._send = send
        self._clock_s = ctx.clock_s
        self._stragglers_s_max = ctx.cluster.stragglers_s_max
        self._placed_at_s = ctx.clock_s()
        view.on_placement.append(self._on_placement)

    def _on_placement(self) -> None:
        self._placed_at_s = self._clock_s()

    async def is_settled(
        self, key: bytes, ballot: bytes, seen: DottedVersionVector, until_s: float
    ) -> bool:
        """Whether `seen` certainly covers every write below `ballot` that can still take effect."""
        view = self._view
        epoch = view.ring.epoch
        primaries = set(view.primaries(key))
        members = {view.me, *view.peers()}
        is_recent = self._clock_s() < self._placed_at_s + self._stragglers_s_max
        if not members - {view.me} <= view.reachable - view.lagging or (
            is_recent and members != primaries
        ):
            return False
        # Leave at least half of the time for the rewrite.
        round_s = min((until_s - self._clock_s()) / 6, ROUND_S_MAX)
        read = ReplicaGet(key, stands_in_for="", version_only=True, ballot=ballot)
        return (
            await self._hold_nothing_new(primaries, read, seen, round_s)
            and await self._hold_nothing_new(members, FindCopies(key, epoch), seen, round_s)
            and await self._hold_nothing_new(primaries, read, seen, round_s)
            and view.ring.epoch == epoch
        )

    async def _hold_nothing_new(
        self,
        nodes: Collection[NodeId],
        request: ReplicaGet | FindCopies,
        seen: DottedVersionVector,
        timeout_s: float,
    ) -> bool:
        requests: dict[NodeId, Request[Any]] = dict.fromkeys(sorted(nodes), request)
        clocks: list[bytes] = []
        for reply in (await call_all(self._send, requests, timeout_s)).values():
            if isinstance(reply, ClocksReply):
                clocks += reply.clocks
            elif isinstance(reply, CopyReply) and not reply.may_lack:
                clocks.append(reply.data)
            else:
                return False
        return all(seen.covers(decode_clock_reply(clock)) for clock in clocks)
