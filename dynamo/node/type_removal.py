"""Removes a bucket type that has no keys, so that its name can be given another definition.

    active --close--> closing --every node is empty--> removed --create--> inactive
       ^                 |
       +----activate-----+

Why it is correct
=================
No acknowledged write may be lost, or be read under a later definition. No step reads a clock to
order events. The versions of a type are ordered as described in `core/buckets/bucket_types.py`.

1. A node that knows a type as closing, removed or re-created stores no live value of it, neither in
   a copy nor in a hint (`TypeFence`). It still serves reads, and stores tombstones. It refuses
   a transaction's lock too, so that no write commits that could not be applied.
2. Every member confirms that it has the closing type on disk, so 1 survives a restart. Joining
   nodes are covered as in an activation (`bucket_types.py`). A node that is down prevents this,
   because it may hold keys.
3. Every member then waits for the writes that it had queued, and searches its copies and hints. By
   1, a live value cannot reach a node that has been searched, whether from a client, by handoff,
   by repair or with a partition. An acknowledged write is on some node's disk, so it is found
   unless it has been deleted, has expired or was flushed.
4. Other regions write only to shared buckets. Each member reports a share like a key, and no bucket
   of a closing type can become shared.
5. The type is removed only if all members were empty. Otherwise it is activated again. Different
   callers may do both at once, but a removal counts as a re-creation: an activation outranks it,
   and only one definition of a cycle can become active (`bucket_types.py`). So a new definition
   becomes active only if the old one has not accepted a write since 3.
6. A write that was still in flight when its node learned of the removal is not acknowledged
   (`node/requests/removed_types.py`).

An interrupted removal leaves the type closing or removed. Repeating it continues from there, and
activating a closing type cancels it.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from itertools import filterfalse
from typing import Final

from dynamo.core.buckets.bucket_types import decode_type, type_gossip_record_name
from dynamo.core.cluster.gossip_records import TYPE, GossipRecord
from dynamo.core.cluster.levels import describe_node_problems
from dynamo.core.datatypes.locks import has_any_lock
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import NodeId, decode_key, type_prefix
from dynamo.core.objects.dead_keys import is_dead
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.regions.region_config import prefixes_overlap
from dynamo.errors import BadRequest, DynamoError, NotReady, OutcomeUnknown, TypeNotEmpty
from dynamo.node.calls import Send, call, fan_out
from dynamo.node.context import NodeContext
from dynamo.node.membership.bucket_types import BucketTypeManager
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gossip_record_store import GossipRecordStore
from dynamo.node.membership.publisher import GossipRecordPublisher
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.replica.replica import KEYS_PAGE_MAX
from dynamo.node.stores.stores import Stores
from dynamo.rpc.messages.coverage import ListKeys
from dynamo.rpc.messages.membership import CheckTypeIsEmpty, TypeContents

log = logging.getLogger(__name__)

SEARCH_S_MAX: Final = 6.0
"""Time limit for one node's search. It ends at the first live key, but has to skip tombstones."""

_POLL_S: Final = 0.01


class TypeFence:
    """Keeps this node from storing live values of the types that were closed for removal."""

    def __init__(self, view: ClusterView, stores: Stores, cluster_ms: Callable[[], int]) -> None:
        self._registry = view.properties
        self._stores = stores
        self._cluster_ms = cluster_ms
        self._prefixes: tuple[bytes, ...] = ()
        view.on_change.append(self._on_gossip_record)
        self._update()

    def _on_gossip_record(self, record: GossipRecord) -> None:
        if record.name[:1] == TYPE:
            self._update()

    def _update(self) -> None:
        self._prefixes = tuple(map(type_prefix, self._registry.closed_types()))
        check = self.check_write if self._prefixes else None
        self._stores.objects.check_write = self._stores.hints.check_write = check

    def check_write(self, key: bytes, state: bytes) -> None:
        """Raise `NotReady` if this state of an encoded key must not be stored."""
        if key.startswith(self._prefixes) and (
            not is_dead(state, self._cluster_ms()) or has_any_lock(decode_siblings(state))
        ):
            raise NotReady(
                f"bucket type {decode_key(key).bucket_type.decode()} is being removed; to keep it,"
                " run `dynamo bucket-type activate`"
            )


class TypeRemover(Part):
    """Removes bucket types, and searches this node's disk for the removals of all nodes."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        stores: Stores,
        gossip_records: GossipRecordStore,
        send: Send,
        publisher: GossipRecordPublisher,
        types: BucketTypeManager,
    ) -> None:
        self._view = view
        self._hints = stores.hints
        self._gossip_record_store = gossip_records
        self._send = send
        self._publisher = publisher
        self._types = types
        self._tasks = ctx.tasks

    def handlers(self) -> Handlers:
        return {
            CheckTypeIsEmpty: lambda request, incoming: self._tasks.spawn(
                self._answer(request, incoming), f"type search for {incoming.node}"
            )
        }

    async def remove(self, name: bytes) -> None:
        """Remove a type, with the properties of its buckets. Succeeds if it was removed before.

        Raises:
            BadRequest: the type was not created by a request, or was changed concurrently.
            NotReady: a node did not answer, and the type is unchanged.
            TypeNotEmpty: it has a key, or is shared with another region.
            OutcomeUnknown: the removal was interrupted.
        """
        registry = self._view.properties
        record = registry.removable_type_gossip_record(name)
        if decode_type(record).active:
            # This first search proves nothing, but spares a type that is in use the closing.
            await self._require_empty(name)
            self._require_unchanged(record)
            record = registry.type_closing_gossip_record(name)
        if decode_type(record).closing:
            await self._close_and_search(name, record)
        if not decode_type(record).removed:
            self._require_unchanged(record)
            record = registry.type_removal_gossip_record(name, self._view.me)
            self._types.check_not_activating(record)
        await self._publisher.publish(record)
        if unconfirmed := await self._types.ask_to_confirm(record):
            raise OutcomeUnknown(
                f"some nodes have not confirmed the removal: {_listed(unconfirmed)}. Repeat it when"
                " all nodes are up"
            )
        log.info("bucket type removed", extra={"bucket_type": name.decode()})

    def _require_unchanged(self, record: GossipRecord) -> None:
        known = self._view.gossip_records.get(record.name)
        assert known is not None, "facts are never forgotten"
        if decode_type(known) != decode_type(record):
            raise BadRequest("the bucket type was changed concurrently; check its status")

    async def _close_and_search(self, name: bytes, closing: GossipRecord) -> None:
        """Steps 2 to 4. If they fail, activate the type again."""
        await self._publisher.publish(closing)
        try:
            if unconfirmed := await self._types.ask_to_confirm(closing):
                raise _unanswered(unconfirmed)
            await self._require_empty(name)
        except DynamoError as refusal:
            self._require_unchanged(closing)
            try:
                await self._types.activate(name)
            except DynamoError as error:
                raise OutcomeUnknown(
                    f"{refusal}. The type accepts no writes until you repeat the removal, or run"
                    " `dynamo bucket-type activate`"
                ) from error
            raise

    async def _require_empty(self, name: bytes) -> None:
        nodes = sorted({self._view.me, *self._view.peers()})
        requests = [(node, CheckTypeIsEmpty(name)) for node in nodes]
        failures = {}
        replies = await fan_out(self._send, requests, SEARCH_S_MAX)
        for node, reply in zip(nodes, replies, strict=True):
            if isinstance(reply, DynamoError):
                failures[node] = str(reply)
            elif reply.obstacle:
                raise TypeNotEmpty(f"bucket type {name.decode()} {reply.obstacle}")
        if failures:
            raise _unanswered(failures)

    # -- the search on each node -----------------------------------------------------------------

    async def _answer(self, request: CheckTypeIsEmpty, incoming: IncomingCall) -> None:
        try:
            async with asyncio.timeout_at(incoming.deadline_s):
                incoming.respond(TypeContents(await self._find_obstacle(request.name)))
        except TimeoutError:
            incoming.respond(NotReady("the search for keys timed out"))
        except DynamoError as error:
            incoming.respond(error)

    async def _find_obstacle(self, name: bytes) -> str:
        """Why this node objects to removing a type, as a phrase with the remedy; "" if not."""
        view = self._view
        view.properties.removable_type_gossip_record(name)
        prefix = type_prefix(name)
        shares = view.regions.region_config.shares.values()
        if any(prefixes_overlap(prefix, share.prefix) for share in shares):
            return "is shared with other regions; run `dynamo region unshare` first"
        await self._wait_for_queued_writes(name)
        for partition in range(view.ring.partitions):
            for target in ("", *sorted(self._hints.counts_by_target())):
                if key := await self._find_key(prefix, partition, target):
                    bucket = decode_key(key).bucket.decode("utf-8", "backslashreplace")
                    return (
                        f"has keys: {view.me} holds a {'hint' if target else 'key'} of the bucket"
                        f" {bucket!r}. Delete the keys or flush their buckets; if you just have,"
                        " wait until that has reached every replica"
                    )
        return ""

    async def _wait_for_queued_writes(self, name: bytes) -> None:
        while self._hints.has_waiting_merge(type_prefix(name)):  # noqa: ASYNC110  rare and brief
            await asyncio.sleep(_POLL_S)
        await self._gossip_record_store.save_durably(
            type_gossip_record_name(name)
        )  # commits end in order

    async def _find_key(self, prefix: bytes, partition: int, target: str) -> bytes | None:
        """A key that may be live, among this node's copies or else its hints for `target`."""
        is_flushed = self._view.generations.is_flushed
        after = b""
        while True:
            request = ListKeys(
                partition=partition,
                bucket=prefix,
                after=after,
                limit=KEYS_PAGE_MAX,
                buckets_only=False,
                stands_in_for=target,
                policy=Conflicts.SIBLINGS,  # the next definition may show what this one hides
            )
            page = await call(self._send, self._view.me, request, SEARCH_S_MAX)
            await asyncio.sleep(0)  # a local reply is immediate
            found = next(filterfalse(is_flushed, page.keys), None)
            if found or not page.last:
                return found
            after = page.last


def _unanswered(reasons: Mapping[NodeId, str]) -> NotReady:
    return NotReady(
        "the bucket type was not removed, because some nodes could not be searched for keys:"
        f" {_listed(reasons)}. Start these nodes, or remove any that are permanently lost"
    )


def _listed(reasons: Mapping[NodeId, str]) -> str:
    return describe_node_problems({node: f"({reason})" for node, reason in reasons.items()})
