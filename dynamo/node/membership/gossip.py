"""Push-pull gossip, which propagates every gossip record to every node (Dynamo 4.8.1).

A *record* is a versioned record of cluster metadata, such as a member or a bucket's properties.

In each round, a node sends the hash of all its records to a random peer. If the hashes are equal,
the round ends. Otherwise the peer replies with a digest, and the two nodes exchange records until
both have all of them. Gossip records are sent in batches, so that neither an event loop nor a
connection is busy for long. A new record starts the next round immediately, so a change reaches all
nodes within a few round trips.

Nodes with many records first descend a hash tree, and list only the groups of
records that differ (`core/cluster/gossip_record_groups.py`).
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable, Mapping

from dynamo.core.cluster.gossip_record_groups import GROUPS, ROOT, children_of
from dynamo.core.cluster.gossip_records import (
    MEMBER,
    PIECE_BYTES_MAX,
    PIECE_GOSSIP_RECORDS_MAX,
    GossipRecord,
    GossipRecordExchange,
    decode_gossip_record,
    encode_gossip_record,
    encode_one_gossip_batch,
    fits_one_gossip_batch,
)
from dynamo.core.cluster.membership import can_be_superseded, member_gossip_record_name
from dynamo.core.ids import NodeId
from dynamo.errors import BadRequest, CodecError, DynamoError, Overloaded, ProtocolError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Job, Part
from dynamo.rpc.connection import PeerWarnings
from dynamo.rpc.lanes import Lane
from dynamo.rpc.messages.base import R, Reply, Request
from dynamo.rpc.messages.membership import (
    GossipCompare,
    GossipDigest,
    GossipExchange,
    GossipGroups,
    GossipOffer,
    GossipRecords,
)
from dynamo.rpc.peers import Peers

log = logging.getLogger(__name__)

FANOUT = 2
"""The number of peers in a gossip round that follows a new record. Other rounds use one peer."""

COALESCE_S = 0.02
"""How long gossip waits after a new gossip record for further ones, to send them together."""

EXCHANGE_S_MAX = 10.0
"""Time limit for a whole gossip exchange. After a timeout, the next exchange sends the rest."""

PIECE_S_MAX = 5.0
"""Time limit for one message of gossip records and its reply."""

COMPARED_GROUPS_MAX = 32
"""The most groups of gossip records in one request."""

PENDING_NAMES_MAX = 2048
"""How many names are collected before records are exchanged, so that a timeout loses little."""


class Gossip(Part):
    """Exchanges gossip records (records of cluster metadata) with other nodes.

    Attributes:
        synced_peers: the nodes with which a full exchange has succeeded since this process started.
        on_learned: called with a new record, and the peer that sent it.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        peers: Peers,
        *,
        candidates: Callable[[], Iterable[NodeId]],
    ) -> None:
        self._view = view
        self._peers = peers
        self._rng = ctx.rng
        self._slow_links = ctx.slow_links
        self._interval_s = ctx.config.gossip_interval_s
        self._candidates = candidates
        self._has_new_gossip_records = asyncio.Event()
        self._lost: set[NodeId] = set()
        self._returned: set[NodeId] = set()
        self._warnings = PeerWarnings()
        self.synced_peers: set[NodeId] = set()
        self.on_learned: list[Callable[[GossipRecord, NodeId], None]] = []
        view.on_change.append(lambda _gossip_record: self._has_new_gossip_records.set())

    def jobs(self) -> Mapping[str, Job]:
        return {"gossip": self.run_round_and_sleep}

    # -- starting an exchange (4.8.1) --------------------------------------------------------------

    async def run_round_and_sleep(self) -> None:
        """Run one gossip round, then sleep for the interval or until a new record is learnt."""
        had_news = self._has_new_gossip_records.is_set()
        self._has_new_gossip_records.clear()
        await self.run_round(FANOUT if had_news else 1)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._interval_s * self._rng.uniform(0.8, 1.2)):
                await self._has_new_gossip_records.wait()
                await asyncio.sleep(COALESCE_S)

    async def run_round(self, fanout: int) -> None:
        """Gossip with `fanout` random connected peers in turn, after one that has returned."""
        connected = sorted(set(self._candidates()) & set(self._peers.connected_peers))
        chosen = self._rng.sample(connected, min(fanout, len(connected)))
        returned = self._returned.intersection(connected)
        self._returned = set()
        if returned:
            chosen = list(dict.fromkeys([self._rng.choice(sorted(returned)), *chosen]))
        for node in chosen:
            try:
                await self.exchange(node)
            except DynamoError as error:
                log.debug("gossip failed", extra={"peer": node, "reason": str(error)})

    async def exchange(
        self, node: NodeId, timeout_s: float = EXCHANGE_S_MAX, lane: Lane = Lane.BACKGROUND
    ) -> None:
        """Exchange gossip records with `node` until each side has all of the other's records.

        Gossip records that arrived before an error are kept. On a slow link, the last message in
        the background lane may outlast `timeout_s`, since a large record would otherwise never
        arrive.

        Raises:
            PeerError: `node` did not reply to every message in time.
            ProtocolError: a reply was invalid.
            Overloaded: the peer's records exceed this node's limits.
            RequestError: `node` rejected a request.
        """
        deadline_s = asyncio.get_running_loop().time() + timeout_s
        offer = GossipOffer(self._view.gossip_records.hash)
        digest = await self._ask(node, offer, self._timeout_s, deadline_s, lane)
        if isinstance(digest, GossipGroups):  # the peer has too many gossip records to list at once
            await self._exchange_groups(node, digest, deadline_s, lane)
        elif digest.names:
            records = self._view.gossip_records
            exchange = GossipRecordExchange(records, digest.names, digest.versions)
            await self._exchange_pieces(node, exchange, deadline_s, lane)
        self.synced_peers.add(node)

    async def _exchange_pieces(
        self, node: NodeId, exchange: GossipRecordExchange, deadline_s: float, lane: Lane
    ) -> None:
        """Exchange the gossip records that differ, a limited number (a *piece*) per message.

        The loop ends because each message either delivers records or fetches some that are missing.
        """
        overflow: Overloaded | None = None
        while any(
            piece := exchange.next_batch(self._slow_links.message_bytes(node, PIECE_BYTES_MAX))
        ):
            reply = await self._ask(node, GossipExchange(*piece), PIECE_S_MAX, deadline_s, lane)
            if not fits_one_gossip_batch(reply.gossip_records):
                raise _unexpected(node, reply)
            names, refused = self._learn(reply.gossip_records, node)
            overflow = refused or overflow
            exchange.record_received(names)
        if overflow is not None:
            raise overflow

    async def _ask(
        self, node: NodeId, request: Request[R], timeout_s: float, deadline_s: float, lane: Lane
    ) -> R:
        left_s = deadline_s - asyncio.get_running_loop().time()
        return await self._peers.call(node, request, min(timeout_s, left_s), lane)

    @property
    def _timeout_s(self) -> float:
        return max(1.0, 2 * self._interval_s)

    # -- answering a peer, and merging its gossip records ------------------------------------------

    def on_offer(self, offer: GossipOffer) -> GossipDigest | GossipGroups:
        """Reply to a peer's hash of its records with the names and versions of this node's records.

        The reply is empty if the hashes match, and describes the root group if it is large.
        """
        gossip_records = self._view.gossip_records
        if offer.view_hash == gossip_records.hash:
            return GossipDigest([], [])
        if gossip_records.groups.should_split(ROOT):
            return self.on_compare(GossipCompare([ROOT]))
        return GossipDigest(*gossip_records.digest())

    def on_exchange(self, exchange: GossipExchange, peer: NodeId) -> GossipRecords:
        """Merge the gossip records that a peer has sent, and reply with those that it requests.

        Raises:
            BadRequest: the message has too many records or bytes.
        """
        if (
            not fits_one_gossip_batch(exchange.gossip_records)
            or len(exchange.wanted) > PIECE_GOSSIP_RECORDS_MAX
        ):
            raise BadRequest(
                f"gossip batch exceeds the limit of {PIECE_GOSSIP_RECORDS_MAX} records or"
                f" {PIECE_BYTES_MAX}"
                " bytes"
            )
        self._learn(exchange.gossip_records, peer)
        gossip_records = self._view.gossip_records
        known = (gossip_records.get(name) for name in exchange.wanted)
        return GossipRecords(
            encode_one_gossip_batch(
                gossip_record for gossip_record in known if gossip_record is not None
            )
        )

    def _learn(
        self, gossip_records: list[bytes], peer: NodeId
    ) -> tuple[list[bytes], Overloaded | None]:
        """Merge the valid gossip records that a peer has sent, unless that peer was removed.

        Returns:
            The names of all records that decode, and the error if there was no space for one.
        """
        names: list[bytes] = []
        overflow: Overloaded | None = None
        for encoded in gossip_records:
            try:
                gossip_record = decode_gossip_record(encoded)
                names.append(gossip_record.name)
                self._check_incarnation(gossip_record, peer)
                if not self._view.is_removed(peer) and self._view.merge_gossip_record(
                    gossip_record
                ):
                    for learned in self.on_learned:
                        learned(gossip_record, peer)
            except CodecError as error:
                self._log_refusal(peer, error)
            except Overloaded as error:
                self._log_refusal(peer, error)
                overflow = error.with_traceback(None)
        return names, overflow

    def _log_refusal(self, peer: NodeId, error: DynamoError) -> None:
        record = self._view.membership.get(peer)
        self._warnings.log(
            "gossiped record rejected",
            peer=peer,
            address="?" if record is None else str(record.rpc),
            reason=str(error),
            now_s=asyncio.get_running_loop().time(),
        )

    def _check_incarnation(self, gossip_record: GossipRecord, peer: NodeId) -> None:
        """Reject a member record whose incarnation is too high for its node ever to supersede it.

        Only the node itself may publish such a record.
        """
        if gossip_record.name[:1] != MEMBER or can_be_superseded(gossip_record):
            return
        if gossip_record.name != member_gossip_record_name(peer) or peer == self._view.me:
            raise CodecError(
                "incarnation is not valid for a correction of member record"
                f" {gossip_record.name[1:]!r}"
            )

    # -- spreading a change before the next round --------------------------------------------------

    def on_peer_status(self, node: NodeId, *, is_up: bool) -> None:
        """Start a round with a peer that returns, since either side may have missed a change."""
        if not is_up:
            if self.synced_peers:  # a starting node fetches the gossip records as it joins
                self._lost.add(node)
        elif node in self._lost:
            self._lost.discard(node)
            self._returned.add(node)
            self._has_new_gossip_records.set()

    async def push(self, gossip_record: GossipRecord, *, peers_max: int) -> set[NodeId]:
        """Send a gossip record to some connected peers, and return those that have confirmed it.

        Gossip delivers the record to all nodes anyway; this only speeds it up.
        """
        connected = sorted(self._peers.connected_peers)
        targets = self._rng.sample(connected, min(peers_max, len(connected)))
        message = GossipExchange([encode_gossip_record(gossip_record)], [])
        replies = await asyncio.gather(
            *(self._peers.call(node, message, self._timeout_s) for node in targets),
            return_exceptions=True,
        )
        return {
            node for node, reply in zip(targets, replies, strict=True) if isinstance(reply, Reply)
        }

    # -- comparing many gossip records by hash tree ------------------------------------------------

    async def _exchange_groups(
        self, node: NodeId, reply: GossipGroups, deadline_s: float, lane: Lane
    ) -> None:
        """Descend from the root of the hash tree, and exchange the groups that differ."""
        gossip_records = self._view.gossip_records
        requested_groups = [ROOT]
        differing: list[int] = []
        listed: list[int] = []
        theirs: dict[bytes, bytes] = {}
        while True:
            if len(reply.children) != len(requested_groups) or len(reply.names) != len(
                reply.versions
            ):
                raise _unexpected(node, reply)
            for group, children in zip(requested_groups, reply.children, strict=True):
                if not children:
                    listed.append(group)
                elif len(children) == len(children_of(group)):
                    differing += gossip_records.groups.differing_children(group, children)
                else:
                    raise _unexpected(node, reply)
            theirs.update(zip(reply.names, reply.versions, strict=True))
            if not differing or len(theirs) >= PENDING_NAMES_MAX:
                exchange = GossipRecordExchange(
                    gossip_records, list(theirs), list(theirs.values()), groups=listed
                )
                await self._exchange_pieces(node, exchange, deadline_s, lane)
                listed = []
                theirs = {}
            if not differing:
                return
            requested_groups = differing[-COMPARED_GROUPS_MAX:]
            differing = differing[:-COMPARED_GROUPS_MAX]
            reply = await self._ask(
                node, GossipCompare(requested_groups), PIECE_S_MAX, deadline_s, lane
            )

    def on_compare(self, request: GossipCompare) -> GossipGroups:
        """Reply with the subgroups of each large group, and the gossip records of each small one.

        Raises:
            BadRequest: there are too many groups, or one does not exist.
        """
        requested_groups = request.groups
        groups = self._view.gossip_records.groups
        if len(requested_groups) > COMPARED_GROUPS_MAX or not all(
            0 <= group < GROUPS for group in requested_groups
        ):
            raise BadRequest(f"expected at most {COMPARED_GROUPS_MAX} group numbers below {GROUPS}")
        listed = [group for group in requested_groups if not groups.should_split(group)]
        children = [
            [] if group in listed else groups.child_fingerprints(group)
            for group in requested_groups
        ]
        return GossipGroups(children, *self._view.gossip_records.digest(listed))


def _unexpected(node: NodeId, reply: Reply) -> ProtocolError:
    return ProtocolError(f"{node} replied to gossip with an invalid {type(reply).__name__}")
