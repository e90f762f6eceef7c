"""Asks a key's replicas what they hold, before a node that is short of space removes its values.

This node's view of an expiry may be out of date, since a client may have extended the TTL through
other nodes. So an expired value is removed only if a majority of its primaries has answered, and
the silent nodes are too few to have acknowledged a TTL extension with the bucket's quorums:

    strict, W=2 of 3    two primaries must answer
    sloppy, W=2 of 3    all primaries; or two, and all other nodes, which may have stood in
    W=1                 all primaries

In a sloppy bucket, a hint in reach may hold an extension that no primary has yet. So the nodes
that keep hints for the key's primaries must answer too.

A bucket with eviction has chosen to lose keys rather than refuse writes. There the primaries in
reach are enough, even if this node reaches none.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence, Set
from dataclasses import replace
from typing import Final, NamedTuple

from dynamo.core.buckets.eviction import EvictionPolicy
from dynamo.core.cluster.placement import QuorumUnit
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import NodeId, decode_key
from dynamo.core.quorums.requirements import first_unmet_requirement, majority_requirements
from dynamo.core.quorums.tally import QuorumVerdict
from dynamo.core.reports.local_copies import Hints
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.errors import BadRequest, NotReady, PeerError
from dynamo.node.calls import Send, call, call_all, decode_clock_reply
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.stores.stores import Stores
from dynamo.rpc.messages.replicas import ClocksReply, CopyReply, FindCopies, ReplicaGet

ASK_S_MAX: Final = 0.5
SILENT_S: Final = 5.0
"""For this long after a timeout, a peer is asked only if the other replicas are not enough.

Clients' writes may be waiting for space, so eviction must not wait for that peer each time.
"""

HintReports = Mapping[NodeId, Hints | None]
"""For each member, the nodes for which it keeps hints; None if it has not answered."""

AskHints = Callable[[], Awaitable[HintReports]]


def eviction_policy_of(view: ClusterView, key: bytes) -> EvictionPolicy:
    """The eviction policy of an encoded key's bucket."""
    properties = view.properties.properties_of(decode_key(key)[:2])
    return EvictionPolicy.NONE if properties is None else properties.eviction


def nodes_have_all_ttl_extensions(view: ClusterView, key: bytes, nodes: Set[NodeId]) -> bool:
    """Whether every acknowledged TTL extension of an encoded key must be on one of `nodes`."""
    if (properties := view.properties.properties_of(decode_key(key)[:2])) is None:
        return False
    preference = view.preference_list(key, properties.n_val)
    if nodes >= set(preference.primaries):
        return True
    if first_unmet_requirement(majority_requirements(preference.replica_sets), nodes) is not None:
        return False
    try:
        quorum = properties.write_quorum()
    # The bucket's W exceeds its n_val, so each write has chosen its own W, which may be 1.
    except BadRequest:
        return False
    if view.placement.quorum_unit is QuorumUnit.MACHINE_PENDING:
        # An earlier extension may have been acknowledged by the nodes of one machine.
        preference = replace(preference, machines_max=0)
    others = {*preference.primaries, *(preference.stand_ins if quorum.sloppy else ())} - nodes
    tally = preference.new_tally(quorum, preference.sloppy_slots_among(others))
    return tally.verdict is QuorumVerdict.LOST


class ReplicaClocks(NamedTuple):
    """The encoded clocks of a key at other nodes: of the primaries' copies, and of all hints."""

    copies: Mapping[NodeId, CopyReply]
    hints: list[bytes]


class EvictionReplicaReader:
    """Finds out what the replicas of a key hold together. Keys are encoded."""

    def __init__(
        self, ctx: NodeContext, view: ClusterView, stores: Stores, send: Send, ask_hints: AskHints
    ) -> None:
        self._ask_hints = ask_hints
        self._view = view
        self._stores = stores
        self._send = send
        self._clock_s = ctx.clock_s
        self._timeout_s = ctx.config.replica_timeout_s
        self._quick_s = min(self._timeout_s, ASK_S_MAX)
        self._silent_until_s: dict[NodeId, float] = {}

    def other_primaries(self, key: bytes) -> list[NodeId]:
        """The other primaries of a key that can be reached."""
        view = self._view
        return [node for node in view.primaries(key) if node != view.me and node in view.reachable]

    async def ask_clocks(self, keys: Sequence[bytes]) -> list[ReplicaClocks | None]:
        """The clocks of each key at other nodes; None where too few answer.

        Raises:
            Overloaded: too many reports are being collected.
        """
        reports = await self._ask_hints() if any(map(self._has_stand_ins, keys)) else {}
        return await asyncio.gather(*(self._ask_about(key, reports) for key in keys))

    def _has_stand_ins(self, key: bytes) -> bool:
        """Whether stand-ins may have acknowledged a TTL extension that the bucket must not lose."""
        view = self._view
        properties = view.properties.properties_of(decode_key(key)[:2])
        if properties is None or properties.eviction is not EvictionPolicy.NONE:
            return False
        return properties.sloppy_quorum and bool(
            view.preference_list(key, properties.n_val).stand_ins
        )

    async def _ask_about(self, key: bytes, reports: HintReports) -> ReplicaClocks | None:
        # Ask stand-ins first, or a hint could be handed to a primary between the two requests.
        stand_ins = self._view.reachable.intersection(reports) - set(self._view.primaries(key))
        if (hints := await self._ask_stand_ins(key, stand_ins, reports)) is None:
            return None
        now_s = self._clock_s()
        others = self.other_primaries(key)
        quick = [node for node in others if self._silent_until_s.get(node, 0) <= now_s]
        copies = await self._ask_primaries(quick, key, self._quick_s)
        if not self._are_enough(key, copies, stand_ins):
            slow = [node for node in self.other_primaries(key) if node not in copies]
            copies |= await self._ask_primaries(slow, key, self._timeout_s)
        return ReplicaClocks(copies, hints) if self._are_enough(key, copies, stand_ins) else None

    async def merge_copies(self, key: bytes, answers: ReplicaClocks) -> Siblings:
        """The merge of what this node and the primaries that have answered hold of a key.

        Raises:
            NotReady: a stand-in has a write that none of these copies has.
            DynamoError: a disk or a peer has failed.
        """
        fetcher = self._stores.objects.fetcher
        theirs = EMPTY
        if fetcher.would_wait(key):
            await fetcher.fetch_for_write([key], self._clock_s() + self._timeout_s)
        merged = await fetcher.steps.run(self._stores.merged_copy_and_hints, key)
        for node, clock in answers.copies.items():
            if not merged.clock().covers(decode_clock_reply(clock.data)):
                held = await call(
                    self._send,
                    node,
                    ReplicaGet(key, stands_in_for="", version_only=False),
                    self._timeout_s,
                )
                theirs = theirs.merge(decode_siblings(held.data))
                merged = (await fetcher.steps.run(self._stores.merged_copy_and_hints, key)).merge(
                    theirs
                )
        if not all(merged.clock().covers(decode_clock_reply(hint)) for hint in answers.hints):
            raise NotReady("a hint for the key has not been delivered yet")
        return merged

    def _are_enough(
        self, key: bytes, copies: Mapping[NodeId, CopyReply], stand_ins: Set[NodeId]
    ) -> bool:
        view = self._view
        sure = {node for node, held in copies.items() if not held.may_lack}
        if not self._stores.may_have_lost(key):
            sure.add(view.me)
        if eviction_policy_of(view, key) is EvictionPolicy.NONE:
            return nodes_have_all_ttl_extensions(view, key, sure | stand_ins)
        has_majority = 2 * len(sure.intersection(primaries := view.primaries(key))) > len(primaries)
        return has_majority or copies.keys() >= set(self.other_primaries(key))

    async def _ask_primaries(
        self, nodes: list[NodeId], key: bytes, timeout_s: float
    ) -> dict[NodeId, CopyReply]:
        request = ReplicaGet(key, stands_in_for="", version_only=True)
        replies = await call_all(self._send, dict.fromkeys(nodes, request), timeout_s)
        for node, reply in replies.items():
            if isinstance(reply, PeerError):
                self._silent_until_s[node] = self._clock_s() + SILENT_S
        return {node: reply for node, reply in replies.items() if isinstance(reply, CopyReply)}

    async def _ask_stand_ins(
        self, key: bytes, nodes: Set[NodeId], reports: HintReports
    ) -> list[bytes] | None:
        """The clocks of the hints that `nodes` hold for a key.

        Returns None if a node that may have such a hint does not answer.
        """
        if not self._has_stand_ins(key):
            return []
        view = self._view
        primaries = self._view.primaries(key)

        def may_have_hint(node: NodeId) -> bool:
            report = reports[node]
            return report is None or any(
                backlog.target in primaries or backlog.removed for backlog in report.hints
            )

        request = FindCopies(key, view.ring.epoch)
        requests = dict.fromkeys(filter(may_have_hint, sorted(nodes)), request)
        replies = (await call_all(self._send, requests, self._timeout_s)).values()
        held = [reply for reply in replies if isinstance(reply, ClocksReply)]
        return (
            [clock for reply in held for clock in reply.clocks]
            if len(held) == len(replies)
            else None
        )
