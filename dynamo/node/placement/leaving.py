"""The end of a node that an operator let leave.

It stays a replica until its partitions have moved. Then it holds copies that nobody counts, which
`repair/orphans.py` removes once all replicas have them, and hints for nodes that are away. It gives
these to the nodes that would have taken them without it. When it holds nothing any more, it tells
the others, and the process ends. Its name is not used again, as that of a removed node.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping

from dynamo.core.ids import NodeId
from dynamo.errors import DynamoError
from dynamo.node.calls import Send, call
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.own_record import OwnRecord
from dynamo.node.membership.publishing import Publisher
from dynamo.node.pacing import Pacer
from dynamo.node.part import Job, Part
from dynamo.rpc.messages import Done, ReplicaPut
from dynamo.storage.engine import Engine, Table
from dynamo.storage.hints.hint_format import HintRow
from dynamo.storage.hints.hints import HintStore

log = logging.getLogger(__name__)

CHECK_S = 0.5

HINTS_AT_ONCE = 16

PUSHED_MAX = 4096


class Leaving(Part):
    """Hands over what is left on this node, and ends its membership.

    Attributes:
        has_left: nothing is left here, and the others know it.
    """

    def __init__(
        self,
        view: ClusterView,
        own: OwnRecord,
        publisher: Publisher,
        engine: Engine,
        hints: HintStore,
        send: Send,
        pacer: Pacer,
        *,
        is_serving: Callable[[], bool],
        call_timeout_s: float,
    ) -> None:
        self.has_left = False
        self._view = view
        self._own = own
        self._publisher = publisher
        self._engine = engine
        self._hints = hints
        self._send = send
        self._pacer = pacer
        self._is_serving = is_serving
        self._call_timeout_s = call_timeout_s

    def jobs(self) -> Mapping[str, Job]:
        return {"leaving": self.step}

    async def step(self) -> None:
        """If this node is no member any more, hand over some of what it holds."""
        await asyncio.sleep(CHECK_S)
        if not self._is_serving() or not self._own.is_dismissed or self.has_left:
            return
        try:
            await self._pass_hints_on()
            if self._hints.hints_held or self._engine.count(Table.OBJECTS):
                return
            await self._publisher.publish(self._own.last().to_fact(), peers_max=PUSHED_MAX)
        except DynamoError as error:  # tried again in the next step
            log.info("this node cannot leave yet", extra={"reason": str(error)})
            return
        self.has_left = True
        log.info("this node holds nothing any more and has left the cluster")

    async def _pass_hints_on(self) -> None:
        for target in sorted(self._hints.targets()):
            if target in self._view.reachable:
                continue  # handoff delivers them
            after = 0
            while rows := self._hints.rows(target, after, HINTS_AT_ONCE):
                await self._pacer.admit(len(rows))
                await asyncio.gather(*map(self._pass_on, rows))
                after = rows[-1].sequence

    async def _pass_on(self, row: HintRow) -> None:
        """Let another node keep a hint, the first one that takes it."""
        for node in self._keepers(row.target, row.key):
            state = self._hints.get(row.target, row.key)
            if state is None:
                return
            request = ReplicaPut(row.key, state, row.target)
            try:
                reply = await call(self._send, node, request, self._call_timeout_s)
            except DynamoError:
                continue
            if isinstance(reply, Done):
                self._hints.drop(row.target, row.key, state, _dropped)
                return

    def _keepers(self, target: NodeId, key: bytes) -> list[NodeId]:
        """The nodes that may keep a hint: stand-ins first, then other replicas of the key."""
        primaries = self._view.primaries(key)
        nodes = self._view.preference_list(key, max(len(primaries), 1))
        return [
            node
            for node in (*nodes.stand_ins, *primaries)
            if node in self._view.reachable and node not in (target, self._view.me)
        ]


def _dropped(error: DynamoError | None) -> None:
    """Log a failure. The hint is passed on again, which changes nothing."""
    if error is not None:
        log.error("a hint that was passed on could not be dropped", extra={"reason": str(error)})
