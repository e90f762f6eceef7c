"""Counts the keys of a bucket exactly, without sending their names.

R primaries count each partition in parallel, and answer with a checksum of the live keys. If they
agree, a listing would find just these keys. Otherwise the partition is listed (`key_lister.py`).
"""

import asyncio
from collections.abc import Iterator
from contextlib import aclosing
from functools import partial
from typing import Final

from mmh3 import mmh3_x64_128_utupledigest as hash_halves
from msgspec.structs import replace

from dynamo.core.buckets.properties import Properties
from dynamo.core.ids import TAG_START, Bucket, NodeId, encode_bucket, is_within_one_bucket
from dynamo.core.objects.conflicts import Liveness, liveness_of
from dynamo.core.queries.query import Completeness
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.quorums.requirements import (
    choose_primaries,
    first_unmet_requirement,
)
from dynamo.core.quorums.timing import serve_uncommitted_after_s
from dynamo.errors import BadRequest, DynamoError, NotReady
from dynamo.node.calls import Send, call
from dynamo.node.context import NodeContext
from dynamo.node.coverage.hint_survey import wait_for_hints
from dynamo.node.coverage.key_lister import KeyLister
from dynamo.node.coverage.scans import ListingContext
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Part
from dynamo.node.stores.stores import Stores
from dynamo.rpc.messages.coverage import CountKeys, KeysCounted
from dynamo.storage.engine import KEY_BYTES_MAX
from dynamo.storage.records import CUT_BYTES, partition_prefix, prefix_range_end

PAGE_KEYS: Final = 1000
PAGE_BYTES: Final = 2**20

PARTITIONS_AT_ONCE: Final = 4


class KeyCounter(Part):
    """Counts a bucket's keys for clients, and this node's copies for peers that are counting."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        time: ClusterTime,
        stores: Stores,
        send: Send,
        listing: KeyLister,
    ) -> None:
        self._view = view
        self._objects = stores.objects
        self._rebuild = stores.rebuild
        self._key_lister = listing
        self._time = time
        self._send = send
        self._stalled_s = serve_uncommitted_after_s(ctx.config.hedge_delay_s)
        self._call_timeout_s = ctx.config.replica_timeout_s

    def handlers(self) -> Handlers:
        return {CountKeys: self._answer}

    async def count(
        self,
        bucket: Bucket,
        properties: Properties,
        timeout_s: float,
        completeness: Completeness | None = None,
    ) -> int:
        """Count the live keys. `timeout_s` is per page; other arguments are as in `KeyLister`."""
        coverage = self._key_lister.new_context(
            encode_bucket(bucket),
            properties.read_quorum(),
            properties.conflicts,
            timeout_s,
            completeness,
        )
        coverage.step_timeout_s = timeout_s

        async def count_some(partitions: Iterator[int]) -> int:
            keys = 0
            for partition in partitions:
                agreed = await self._agreed_count(coverage, partition)
                keys += await listed(partition) if agreed is None else agreed
            return keys

        async def listed(partition: int) -> int:
            coverage.extend_deadline()
            pages = self._key_lister.scan_keys(coverage, range(partition, partition + 1))
            async with aclosing(pages):
                return sum([len(page) async for page in pages])

        with self._key_lister.limit_concurrency():
            await wait_for_hints(coverage)
            work = partial(count_some, iter(range(self._view.ring.partitions)))
            tasks = [asyncio.create_task(work()) for _ in range(PARTITIONS_AT_ONCE)]
            try:
                return sum(await asyncio.gather(*tasks))
            finally:
                for task in tasks:
                    task.cancel()

    async def _agreed_count(self, coverage: ListingContext, partition: int) -> int | None:
        """A partition's key count if R replicas agree on it; None if its keys must be listed."""
        view = self._view
        failed = coverage.failed
        prefix = view.generations.add_tag(coverage.prefix)
        replicas = coverage.preference_list(partition)
        needs = coverage.requirements_for(replicas)
        request = CountKeys(partition, prefix, b"", coverage.conflicts, view.ring.epoch)
        while not (replicas.joint_sets or coverage.hint_slots):
            askable = view.reachable - failed - coverage.doubtful
            nodes = choose_primaries(
                needs,
                [node for node in view.sort_lagging_last(replicas.primaries) if node in askable],
            )
            if first_unmet_requirement(needs, set(nodes)):
                break
            counts = await asyncio.gather(*(self._ask(node, request, failed) for node in nodes))
            if failed.isdisjoint(nodes):
                is_agreed = len(set(counts)) == 1 and view.generations.is_in_current_generation(
                    prefix
                )
                return counts[0][0] if is_agreed and counts[0] else None
        return None

    async def _ask(
        self, node: NodeId, request: CountKeys, failed: set[NodeId]
    ) -> tuple[int, int] | None:
        """A node's key count and checksum for a whole partition; None if it cannot tell."""
        keys = checksum = 0
        while True:
            try:
                page = await call(self._send, node, request, self._call_timeout_s)
            except DynamoError:
                failed.add(node)
                return None
            if not page.is_sure or b"" < page.rest <= request.start:
                return None
            keys = keys + page.keys
            checksum = checksum ^ page.checksum
            if not page.rest:
                return keys, checksum
            request = replace(request, start=page.rest)
            await asyncio.sleep(0)  # local calls return at once, so yield

    # -- own copies ------------------------------------------------------------------------------

    def _answer(self, request: CountKeys, incoming: IncomingCall) -> None:
        if not (
            0 <= request.partition < self._view.ring.partitions
            and request.policy in list(Conflicts)
            and is_within_one_bucket(request.bucket)
            and len(request.bucket) < CUT_BYTES
            and len(request.start) <= KEY_BYTES_MAX
        ):
            raise BadRequest(
                "invalid key count request: partition, conflict policy or key range is out of"
                " bounds"
            )
        if not self._rebuild.has_all_data:
            raise NotReady("some keys may have been lost with the disk")
        objects = self._objects
        whole = partition_prefix(request.partition) + request.bucket
        bounds = max(request.start, whole), prefix_range_end(whole), PAGE_KEYS, PAGE_BYTES

        def count() -> KeysCounted:
            return self._count_page(request, *objects.read_summary_range(*bounds))

        answer = partial(objects.steps.run_and_respond, count, incoming.respond)
        if objects.fetcher.is_cold and not objects.large.exist:
            objects.prefetch_range(*bounds, answer)
        else:
            answer()

    def _count_page(
        self, request: CountKeys, keys: list[bytes], states: list[bytes], rest: bytes
    ) -> KeysCounted:
        policy = Conflicts(request.policy)
        now_ms = self._time.now_ms()
        may_lack = self._objects.has_lost_records or self._objects.unverified.keys
        stalled = self._objects.stalled_states([request.partition], request.bucket, self._stalled_s)
        page = KeysCounted(0, 0, not (may_lack or stalled), rest)
        later = request.bucket + TAG_START
        for key, state in zip(keys, states, strict=True):
            liveness = liveness_of(state, policy, now_ms)
            if liveness is Liveness.LIVE and not key.startswith(later):
                page.keys += 1
                page.checksum ^= hash_halves(key)[1] >> 1
            elif liveness is Liveness.UNSETTLED:
                page.is_sure = False
        return page
