"""Begins an update only if a quorum has space for it, and lets removals use reserved space.

Replicas do not fill up together. Say that A stores a list push which B and C refuse. The next pop
builds on that push, so it makes the list larger at B and C. If they refused the pop too, the popped
element would be lost.

1. Once too many primaries have refused a write, or its own disk is nearly full, a coordinator asks
   the primaries for their free space before each update. An update that no quorum can store is
   refused before it has any effect. So A gets ahead only by the writes that were under way.
2. If a removal misses its quorum for lack of space, the coordinator lets the replicas use their
   reserved disk space for that key, and resends the removal. So B and C catch up with A. A replica
   first finishes its pending commit of the key, which may already contain the removal but cannot
   use the reserve. Otherwise the resent removal would be refused together with that commit.

A sloppy update is not checked if a stand-in may store it. The exception is a cluster whose quorums
count machines, and whose stand-ins all share a machine with a primary. They probably share its disk
too, so they are asked for their free space if the primaries do not suffice.

Sizes are estimates, and reserve nothing. A wrong estimate causes an error, but never loses a stored
write.
"""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import Final

from dynamo.core.buckets.eviction import EvictionPolicy
from dynamo.core.chunks.heads import content_bytes
from dynamo.core.cluster.preference_list import PreferenceList
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import NodeId, check_encoded_key
from dynamo.core.quorums.quorum import WriteQuorum
from dynamo.core.quorums.tally import QuorumVerdict
from dynamo.errors import QuorumError, StorageError, out_of_space
from dynamo.node.calls import DONE, Send, call_all
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, Part, immediate_handler
from dynamo.node.requests.writes.write_failures import no_space_message
from dynamo.node.space.replica_survey import eviction_policy_of
from dynamo.rpc.messages.space import AllowDiskReserve, ReadSpace, SpaceForKey
from dynamo.rpc.server import Respond
from dynamo.storage.objects import ObjectStore

ASK_S_MAX: Final = 0.5


def _may_use_stand_ins(preference: PreferenceList, quorum: WriteQuorum) -> bool:
    return quorum.sloppy and bool(preference.stand_ins) and not quorum.pw


def _has_primary_on_every_machine(preference: PreferenceList) -> bool:
    """Whether quorums count machines, and each stand-in shares its machine with a primary."""
    if not preference.machines_max:
        return False
    machines = {preference.machines[node] for node in preference.primaries}
    return all(preference.machines[node] in machines for node in preference.stand_ins)


class QuorumDiskSpaceChecker(Part):
    """Asks a key's replicas for their free space, and answers such requests. Keys are encoded.

    Attributes:
        full: the nodes that have refused a write for lack of space, and may still lack it.
    """

    def __init__(self, view: ClusterView, objects: ObjectStore, send: Send) -> None:
        self.full: set[NodeId] = set()
        self._view = view
        self._objects = objects
        self._space = objects.space
        self._send = send

    def handlers(self) -> Handlers:
        return {
            ReadSpace: immediate_handler(self._measure),
            AllowDiskReserve: lambda request, incoming: self._open(request, incoming.respond),
        }

    def has_eviction(self, key: bytes) -> bool:
        """Whether the bucket of a key has eviction."""
        return eviction_policy_of(self._view, key) is not EvictionPolicy.NONE

    # -- the coordinator -------------------------------------------------------------------------

    def may_lack_space(self, key: bytes, quorum: WriteQuorum) -> bool:
        """Whether too many replicas may lack disk space for a write of a key to meet its quorum.

        If so, the caller must call `ask_free_space` before the write.
        """
        if self._space.is_below_half_target and not self._objects.has_free_space:
            return True
        return bool(self.full) and self._refusal(key, quorum, self.full) is not None

    async def ask_free_space(self, key: bytes, quorum: WriteQuorum) -> dict[NodeId, SpaceForKey]:
        """The free space for a key on this node, its primaries, and any stand-ins that it needs."""
        request = ReadSpace(key)
        spaces = await self._read_spaces(request, self._view.primaries(key))
        with suppress(StorageError):  # the update can succeed without the local copy
            spaces[self._view.me] = await self._objects.steps.run(self._measure, request)
        preference = self._view.preference_list(key, quorum.n)
        if _may_use_stand_ins(preference, quorum):
            short = self.full | {node for node, space in spaces.items() if space.is_short}
            if self._refusal(key, quorum, short):
                spaces |= await self._read_spaces(request, preference.stand_ins)
        self.full -= {node for node, space in spaces.items() if not space.is_short}
        return spaces

    def require_space(
        self,
        key: bytes,
        quorum: WriteQuorum,
        spaces: Mapping[NodeId, SpaceForKey],
        size_bytes: int,
        *,
        is_removal: bool,
    ) -> None:
        """Raise `OutOfSpace`, before any write, unless a quorum can hold the key at this size."""
        full = [
            node
            for node, space in spaces.items()
            if space.free_bytes is not None
            and size_bytes - space.held_bytes
            > (space.spare_bytes if is_removal else space.free_bytes)
        ]
        self.full.update(full)
        if full and (refusal := self._refusal(key, quorum, full, replaces_full=True)):
            raise out_of_space(refusal, no_space_message(full, evicts=self.has_eviction(key)))

    async def allow_disk_reserves(self, key: bytes) -> None:
        """Let the key's primaries use their reserved disk space for the removal that follows."""
        view = self._view
        nodes = sorted({view.me, *view.reachable.intersection(view.primaries(key))})
        await call_all(self._send, dict.fromkeys(nodes, AllowDiskReserve(key)), ASK_S_MAX)

    async def _read_spaces(
        self, request: ReadSpace, nodes: Iterable[NodeId]
    ) -> dict[NodeId, SpaceForKey]:
        view = self._view
        requests = {node: request for node in nodes if node != view.me and node in view.reachable}
        replies = await call_all(self._send, requests, ASK_S_MAX)
        return {node: reply for node, reply in replies.items() if isinstance(reply, SpaceForKey)}

    def _refusal(
        self,
        key: bytes,
        quorum: WriteQuorum,
        full: Collection[NodeId],
        *,
        replaces_full: bool = False,
    ) -> QuorumError | None:
        """The error for a write whose quorum cannot be met without the `full` nodes, else None.

        Stand-ins on the primaries' machines replace full nodes only if `replaces_full` is set.
        """
        route = self._view.route(key, quorum.n, sloppy=quorum.sloppy)
        slots = [slot for slot in route.slots if slot.node not in full]
        if _may_use_stand_ins(route.preference, quorum):
            if not _has_primary_on_every_machine(route.preference):
                return None
            if replaces_full:
                usable = {node for node in self._view.reachable if node not in full}
                slots = list(route.preference.sloppy_slots_among(usable))
        tally = route.preference.new_tally(quorum, slots)
        if tally.verdict is not QuorumVerdict.LOST:
            return None
        what, needed, got = tally.shortfall(before_sending=True)
        return QuorumError(what, needed=needed, got=got, definite=True)

    # -- the replica -----------------------------------------------------------------------------

    def _measure(self, request: ReadSpace) -> SpaceForKey:
        check_encoded_key(key := request.key)
        objects = self._objects
        space = self._space
        held_bytes = objects.fetcher.size_bytes(key) or content_bytes(
            decode_siblings(objects.get(key) or b"")
        )
        free_bytes, spare_bytes = space.room_for_write_and_removal()
        is_freeing = not space.has_given_up_freeing and (
            space.is_below_target or self.has_eviction(key)
        )
        return SpaceForKey(
            held_bytes, None if is_freeing else free_bytes, spare_bytes, space.is_below_target
        )

    def _open(self, request: AllowDiskReserve, respond: Respond) -> None:
        check_encoded_key(request.key)
        self._space.allow_reserve(*self._objects.storage_keys_of([request.key]))
        if self._objects.has_free_space:
            respond(DONE)
        else:
            self._objects.call_when_durable(request.key, lambda _error: respond(DONE))
