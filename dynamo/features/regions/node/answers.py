"""Answers other regions, on behalf of all nodes of this one.

Every request that names a key or asks for a digest passes `RegionConfig.may_replicate_keys` first.
"""

from collections.abc import Awaitable, Callable, Sequence
from hashlib import blake2b
from typing import Any, Final

import msgspec
from msgspec import structs
from msgspec.structs import replace

from dynamo.core.encoding.codec import decode_context, encode_siblings
from dynamo.core.encoding.session_tokens import SessionEntry
from dynamo.core.ids import NodeId
from dynamo.core.regions.region_config import RegionId
from dynamo.core.regions.share_audit import with_current_policy
from dynamo.errors import BadRequest, DynamoError, NotReady, OutcomeUnknown
from dynamo.features.regions.messages import requests as messages
from dynamo.features.regions.node.chunks import read_chunks_for_region, store_chunks_from_region
from dynamo.features.regions.node.quorums import quorum_digests, quorums_by_partition
from dynamo.features.regions.node.receiving import store_states_from_region
from dynamo.features.regions.node.relay import TombstoneRelay
from dynamo.features.regions.node.sending.anti_entropy import (
    LISTED_MAX,
    first_reachable_replica,
    share_hash_tree,
)
from dynamo.features.regions.node.sending.pieces import RegionStateAssembler
from dynamo.features.regions.node.sending.replication_streams import ReplicationStreams
from dynamo.features.regions.node.services import RegionServices
from dynamo.node.anti_entropy.comparison import NODES_MAX, partitions_from_bits
from dynamo.node.context import NodeContext
from dynamo.node.flush.flusher import Flusher
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.part import Handler, Handlers, IncomingCall, Part, immediate_handler
from dynamo.node.requests.reads.session_search import SessionSearch
from dynamo.node.tasks import Tasks
from dynamo.rpc.messages.anti_entropy import DigestsReply
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.chunks import RegionReadChunks, RegionStoreChunks
from dynamo.rpc.messages.generations import RegionGeneration
from dynamo.rpc.messages.replicas import CopyReply

FRESH_S: Final = 1.0
"""How long this node caches what its peers report about their lag towards another region."""

_MISMATCH_DIGEST: Final = 1
"""The digest sent when local replicas disagree, so that the other region sees a difference.

The value is arbitrary: the caller's own digest is very unlikely to equal it.
"""


class RegionRequestHandler(Part):
    """Answers requests of other regions, also those that a local peer relays to this node."""

    def __init__(
        self,
        ctx: NodeContext,
        services: RegionServices,
        time: ClusterTime,
        flusher: Flusher,
        channels: ReplicationStreams,
        relay: TombstoneRelay,
        session_search: SessionSearch,
        assembling: RegionStateAssembler,
        tasks: Tasks,
    ) -> None:
        self._ctx = ctx
        self._services = services
        self._stores = services.stores
        self._local = services.local
        self._time = time
        self._flusher = flusher
        self._view = services.view
        self._channels = channels
        self._relay = relay
        self._session_search = session_search
        self._piece_assembler = assembling
        self._authority = services.link.wire.authority
        self._tasks = tasks
        self._delivered_ms: dict[str, int] = {}
        self._asked_s: dict[str, float] = {}

    def handlers(self) -> Handlers:
        return {
            messages.RegionReadTrees: immediate_handler(self._answer_trees),
            messages.RegionReadDigests: immediate_handler(self._answer_digests),
        }

    def region_handlers(self) -> Handlers:
        """The handlers for requests from other regions. `IncomingCall.node` is that region."""
        relay = self._relay
        later = self._as_task_handler
        crossing = self._only_for_shared_keys
        return {
            messages.RegionPing: lambda _, incoming: incoming.respond(
                self._pong(RegionId(incoming.node))
            ),
            messages.RegionShares: lambda _, incoming: incoming.respond(
                self._answer_shares(RegionId(incoming.node))
            ),
            messages.RegionOwners: lambda request, incoming: incoming.respond(
                self._answer_owners(request, incoming)
            ),
            messages.RegionClockPoll: later(self._answer_round),
            messages.RegionPausedActors: immediate_handler(
                lambda request: messages.PausedActors(
                    self._view.regions.actors_created_in_pause(request.seal)
                )
            ),
            messages.RegionPut: crossing(
                lambda page, incoming: store_states_from_region(
                    self._ctx, self._services, page, incoming
                )
            ),
            messages.RegionPutPiece: crossing(self._piece_assembler.forward),
            RegionStoreChunks: crossing(
                later(
                    lambda request, _: store_chunks_from_region(self._ctx, self._services, request)
                )
            ),
            RegionReadChunks: crossing(
                later(lambda request, _: read_chunks_for_region(self._services.chunks, request))
            ),
            messages.RegionReadTrees: crossing(later(self._trees_of_nodes)),
            messages.RegionReadDigests: crossing(later(self._digests_of_nodes)),
            messages.RegionSessionSearch: crossing(later(self._answer_search)),
            messages.RegionBarrier: crossing(self._sync_barrier),
            RegionGeneration: crossing(later(self._flusher.answer_region_generation)),
            messages.RegionTombstoneCheck: crossing(
                later(lambda request, _: relay.ask_why_not_collectable(request))
            ),
            messages.RegionCollectTombstones: crossing(
                later(lambda request, _: relay.collect(request))
            ),
        }

    def _only_for_shared_keys(self, handler: Handler) -> Handler:
        """Wrap a handler so that it refuses keys that are not shared with the calling region.

        The check is repeated at the reply, because the region config may change meanwhile.
        """

        def guarded(request: Any, incoming: IncomingCall) -> None:  # noqa: ANN401  any that has an origin
            origin = request.origin
            region = RegionId(incoming.node)
            keys = [request.key] if hasattr(request, "key") else getattr(request, "keys", ())

            def respond(reply: Reply | DynamoError) -> None:
                may_cross = self._local.config.may_replicate_keys(origin, region, ())
                incoming.respond(reply if may_cross else self._not_shared_error())

            if not self._local.config.may_replicate_keys(origin, region, keys):
                raise self._not_shared_error()
            handler(request, structs.replace(incoming, respond=respond))

        return guarded

    def _not_shared_error(self) -> NotReady:
        return NotReady(
            f"{self._local.config.name} does not share the bucket with this region;"
            " run `dynamo region share` there, or see `dynamo region status`"
        )

    def _as_task_handler(self, answer: Callable[[Any, IncomingCall], Awaitable[Reply]]) -> Handler:
        async def respond(request: object, incoming: IncomingCall) -> None:
            reply: Reply | DynamoError = OutcomeUnknown(
                f"{self._view.me} failed or stopped while handling the request"
            )
            try:
                reply = await answer(request, incoming)
            except DynamoError as error:
                reply = error
            finally:
                incoming.respond(reply)

        return lambda request, incoming: self._tasks.spawn(
            respond(request, incoming), "for a region"
        )

    # -- the status of this region ---------------------------------------------------------------

    def _pong(self, region: RegionId) -> messages.RegionPingReply:
        ctx = self._ctx
        region_config = self._local.config
        shares = [share for share in region_config.shares.values() if region in share.among]
        if shares and ctx.clock_s() >= self._asked_s.get(region, 0.0):
            self._asked_s[region] = ctx.clock_s() + ctx.config.replica_timeout_s
            self._tasks.spawn(self._ask_outboxes(region), "outboxes for a region")
        members = {self._view.me, *self._view.peers()}
        now_ms = self._time.now_ms()
        return messages.RegionPingReply(
            [share.origin for share in shares],
            [self._local.share_settings_hash(share) for share in shares],
            self._delivered_ms.get(region, 0),
            self._view.regions.rollback_counters.stored.get(region_config.me, 0),
            self._view.ring.units.share_of(self._view.reachable, members) < 1 / 2,
            now_ms,
            blake2b(msgspec.msgpack.encode(self._answer_shares(region)), digest_size=8).digest(),
            [self._view.regions.expiries_final_until_ms(share.prefix, now_ms) for share in shares],
            round(1000 * ctx.cluster.stragglers_s_max),
        )

    async def _ask_outboxes(self, region: RegionId) -> None:
        began_s = self._ctx.clock_s()
        try:
            delivered = await self._local.ask_all(messages.ReadDeliveryProgress(region))
        except NotReady:
            return
        self._delivered_ms[region] = min(progress.at_ms for progress in delivered.values())
        self._asked_s[region] = began_s + FRESH_S

    def _answer_shares(self, region: RegionId) -> messages.SharedBucketsReply:
        shares = (
            with_current_policy(self._view.properties, share)
            for share in self._local.config.shares.values()
            if region in share.among
        )
        return messages.SharedBucketsReply(
            list(map(msgspec.msgpack.encode, shares)),
            list(self._local.removed_nodes),
            self._authority(),
        )

    def _answer_owners(
        self, request: messages.RegionOwners, incoming: IncomingCall
    ) -> messages.OwnersReply:
        view = self._view
        if not request.origin:
            owners = [
                first_reachable_replica(view, partition) or ""
                for partition in range(view.ring.partitions)
            ]
        elif share := self._local.config.share_with_region(request.origin, RegionId(incoming.node)):
            owners = list(map("+".join, quorums_by_partition(view, share)))
        else:
            raise self._not_shared_error()
        places = {name: place for place, name in enumerate(sorted(set(filter(None, owners))))}
        found = messages.OwnersReply(list(places), [places.get(name, -1) for name in owners])
        return replace(found, are_quorums=True, epoch=view.ring.epoch) if request.origin else found

    async def _answer_round(
        self, request: messages.RegionClockPoll, incoming: IncomingCall
    ) -> messages.RegionClocks:
        if self._local.config.share_with_region(request.origin, RegionId(incoming.node)) is None:
            raise self._not_shared_error()
        self._relay.is_asked = True
        return await self._relay.poll_clocks(request.origin)

    def _sync_barrier(self, request: messages.RegionBarrier, incoming: IncomingCall) -> None:
        barriers = self._channels.stream_of(request.origin, incoming.node).barriers
        incoming.respond(
            messages.BarrierReached(barriers.check_or_request_sync_by_id(request.ticket))
        )

    # -- keys ------------------------------------------------------------------------------------

    async def _answer_search(
        self, request: messages.RegionSessionSearch, incoming: IncomingCall
    ) -> CopyReply:
        entry = SessionEntry(decode_context(request.context), request.primaries)
        return CopyReply(
            encode_siblings(
                await self._session_search.search_this_region(
                    request.key, entry, incoming.deadline_s
                )
            )
        )

    async def _trees_of_nodes(
        self, request: messages.RegionReadTrees, _asked: IncomingCall
    ) -> DigestsReply:
        requests = {NodeId(node): replace(request, node=node) for node in request.node.split("+")}
        try:
            held = await self._local.ask_each(requests)
        except NotReady:
            if len(requests) == 1:
                raise
            # Report a difference, not an error: other primaries may still form a quorum.
            return DigestsReply([_MISMATCH_DIGEST] * len(request.nodes))
        columns = zip(*(reply.digests for reply in held.values()), strict=False)
        return DigestsReply(
            [column[0] if len(set(column)) == 1 else _MISMATCH_DIGEST for column in columns]
        )

    async def _digests_of_nodes(
        self, request: messages.RegionReadDigests, _: IncomingCall
    ) -> DigestsReply:
        self._prefix(request.origin, request.keys, LISTED_MAX)
        if node := NodeId(request.node):
            return (await self._local.ask_each({node: request}))[node]
        return DigestsReply(
            await quorum_digests(
                self._ctx, self._view, self._services.send, request.origin, request.keys
            )
        )

    def _prefix(self, origin: bytes, requested: Sequence[object], most: int) -> bytes:
        if len(requested) > most:
            raise BadRequest(
                f"too many digests in one request: the limit is {most}, got {len(requested)}"
            )
        if origin not in self._local.config.shares:
            raise self._not_shared_error()
        return self._local.config.shares[origin].prefix

    def _answer_trees(self, request: messages.RegionReadTrees) -> DigestsReply:
        prefix = self._prefix(request.origin, request.nodes, NODES_MAX)
        in_all = self._view.ring.partitions
        if len(request.partitions) != in_all // 8:
            raise BadRequest(f"partition bitmap does not match the ring's {in_all} partitions")
        tree = share_hash_tree(
            self._stores.trees, partitions_from_bits(request.partitions), prefix, in_all
        )
        if not all(0 < node < tree.nodes for node in request.nodes):
            raise BadRequest(f"hash tree node is out of range for a tree of {tree.nodes} nodes")
        return DigestsReply([tree.digest(node) for node in request.nodes])

    def _answer_digests(self, request: messages.RegionReadDigests) -> DigestsReply:
        self._prefix(request.origin, request.keys, LISTED_MAX)
        index = self._stores.trees.index
        self._stores.objects.fetcher.require_tree_index_cached(request.keys)
        return DigestsReply([index.digest(key) or 0 for key in request.keys])
