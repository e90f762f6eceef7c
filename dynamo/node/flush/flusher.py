"""Flushes buckets, in this cluster and in the regions that share them.

`core/objects/generations.py` explains why this is correct. The work does not depend on the number
of keys.
"""

import asyncio
import logging
from collections.abc import Awaitable, Sequence
from typing import Final

from dynamo.core.buckets.property_settings import DATABASES
from dynamo.core.ids import GENERATION_MAX, Bucket, encode_bucket
from dynamo.core.objects.generations import (
    Generation,
    decode_generation,
)
from dynamo.core.regions.region_config import RegionId, Share
from dynamo.core.support.metrics import CounterMetric, Metric
from dynamo.errors import BadRequest, DynamoError, NotReady, OutcomeUnknown, ProtocolError
from dynamo.node.feature import FeatureHooks
from dynamo.node.flush.quorum import ROUND_S_MAX, FlushQuorum
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import IncomingCall, Part
from dynamo.rpc.messages.generations import GenerationReply, RegionGeneration

log = logging.getLogger(__name__)

GENERATIONS_SENT_AT_ONCE: Final = 64


class Flusher(Part):
    """Flushes buckets: removes all their keys by starting a new generation of each."""

    def __init__(self, view: ClusterView, quorum: FlushQuorum, hooks: FeatureHooks) -> None:
        self._view = view
        self._generations = view.generations
        self._quorum = quorum
        self._hooks = hooks
        self._confirmed_numbers: dict[tuple[bytes, RegionId, bytes], int] = {}
        self._flushed_count = 0

    def metrics(self) -> Sequence[Metric]:
        meaning = "bucket and database flushes coordinated by this node"
        return [CounterMetric("buckets_flushed", meaning, lambda: self._flushed_count)]

    async def flush(self, buckets: Sequence[Bucket]) -> None:
        """Remove all keys of some buckets.

        Raises:
            BadRequest: too many different buckets have been flushed in this cluster.
            NotReady: too few nodes answer, or a region does not; nothing was removed.
            OutcomeUnknown: a failure came after the flush had begun, and the flush may still take
                effect.
        """
        self._check(buckets)
        generations = self._generations
        encoded = list(map(encode_bucket, buckets))
        shared = self._shared(encoded)
        known = list(map(generations.current_generation, encoded))
        await self._store(known)
        if (latest := list(map(generations.current_generation, encoded))) != known:
            await self._store(latest)
        self._check(buckets)
        self._check_shared(encoded, shared)
        try:
            await self._store(list(map(generations.next_generation, latest)))
            self._check_shared(encoded, shared)
        except DynamoError as error:
            raise OutcomeUnknown(
                f"the flush may still take effect; retry until it succeeds: {error}"
            ) from error
        self._flushed_count += len(buckets)
        names = [b"/".join(bucket).decode(errors="replace") for bucket in buckets]
        log.info("buckets flushed", extra={"buckets": " ".join(names)})

    def _check(self, buckets: Sequence[Bucket]) -> None:
        view = self._view
        known = self._generations.known
        for bucket in buckets:
            view.regions.check_bucket_is_served(encoded := encode_bucket(bucket))
            is_full = len(known) >= self._generations.flushed_max
            if is_full and not (encoded in known or bucket in DATABASES):
                raise BadRequest(
                    f"the cluster has reached its lifetime limit of {len(known)} distinct flushed"
                    " buckets; delete this bucket's keys individually, or reuse a bucket that was"
                    " flushed before"
                )

    def _shared(self, buckets: Sequence[bytes]) -> list[Share | None]:
        return list(map(self._view.regions.region_config.share_of, buckets))

    def _check_shared(self, buckets: Sequence[bytes], before: list[Share | None]) -> None:
        if self._shared(buckets) != before:
            raise NotReady("the bucket's regions changed during the flush; try again")

    async def _store(self, generations: Sequence[Generation]) -> None:
        """Store buckets' flush counters on a quorum, here and in each region that shares them."""
        region_config = self._view.regions.region_config
        abroad = [
            self._store_in_region(region, shared, generation, sorted(shared.among))
            for generation in generations
            if (shared := region_config.share_of(generation.bucket))
            for region in region_config.other_regions_of(shared)
        ]
        await _all([self._quorum.store(generations), *abroad])

    # -- other regions ---------------------------------------------------------------------------

    async def _store_in_region(
        self, region: RegionId, shared: Share, generation: Generation, among: Sequence[str] = ()
    ) -> None:
        region_config = self._view.regions.region_config
        bucket, _, number = generation
        try:
            if not region_config.may_replicate_keys(shared.origin, region, [bucket]):
                raise NotReady("the region link is paused")
            request = RegionGeneration(shared.origin, bucket, number, list(among))
            held = await self._hooks.ask_region(region, request, ROUND_S_MAX + 1)
            if held.number > number:
                self._view.merge_gossip_record(
                    _numbered(generation, held.number).to_gossip_record()
                )
        except DynamoError as error:
            raise NotReady(
                f"cannot flush {shared} without region {region_config.name_of(region)} (see"
                f" `dynamo region status`): {error}"
            ) from error
        if number:
            self._confirmed_numbers[shared.origin, region, bucket] = number

    async def send_generations(self, origin: bytes, region: RegionId, *, is_pass: bool) -> None:
        """Send a region the flush counters (generations) of the buckets of the share `origin`.

        That region may be new, or have missed a flush. With `is_pass` (a full comparison), counters
        that it has confirmed are sent too, since a region that joins again forgets them.

        Raises:
            NotReady: the region has not confirmed them.
        """
        due = []
        for bucket in self._generations.known:
            shared = self._view.regions.region_config.share_of(bucket)
            known = self._generations.current_generation(bucket)
            confirmed = 0 if is_pass else self._confirmed_numbers.get((origin, region, bucket), 0)
            if known.number > confirmed and shared and shared.origin == origin:
                due.append((shared, known))
        for at in range(0, len(due), GENERATIONS_SENT_AT_ONCE):
            some = due[at : at + GENERATIONS_SENT_AT_ONCE]
            await _all([self._store_in_region(region, *delivery) for delivery in some])

    async def answer_region_generation(
        self, request: RegionGeneration, incoming: IncomingCall
    ) -> GenerationReply:
        """Store a bucket's generation number from another region, and reply with the highest.

        A higher number empties the bucket (a *flush*, as in FLUSHDB). The number is stored on a
        quorum only if a flush waits for the reply, or if this region does not serve the bucket yet.
        Otherwise storing it on this node is enough: the flush that raised the number has either
        reached its quorum here already, or has failed and guarantees nothing.
        """
        self._check_asker(request, incoming)
        generation = _numbered(self._generations.current_generation(request.key), request.number)
        if request.among or request.key.startswith(
            self._view.regions.region_config.not_yet_served_prefixes
        ):
            await self._quorum.store([generation])
        else:
            self._view.merge_gossip_record(generation.to_gossip_record())
            if not self._generations.is_generation_on_disk(request.key):
                raise NotReady(f"{self._view.me} is still storing the bucket's new generation")
        self._check_asker(request, incoming)
        return GenerationReply(self._generations.current_generation(request.key).number)

    def _check_asker(self, request: RegionGeneration, incoming: IncomingCall) -> None:
        region_config = self._view.regions.region_config
        if not region_config.may_replicate_keys(
            request.origin, RegionId(incoming.node), [request.key]
        ):
            raise NotReady(
                f"{region_config.name} does not share the bucket with this region;"
                " run `dynamo region share` there, or see `dynamo region status`"
            )
        if request.among and not set(
            region_config.other_regions_of(region_config.shares[request.origin])
        ) <= set(request.among):
            raise NotReady(f"{region_config.name} replicates the bucket with additional regions")


async def _all(steps: Sequence[Awaitable[None]]) -> None:
    for error in await asyncio.gather(*steps, return_exceptions=True):
        if error is not None:
            raise error


def _numbered(generation: Generation, number: int) -> Generation:
    """A bucket's generation with the flush counter that another region has sent, validated.

    Raises `ProtocolError` or `CodecError` if that number is not valid.
    """
    if not 0 <= number <= GENERATION_MAX:
        raise ProtocolError(f"{number} is not a valid generation number")
    return decode_generation(generation._replace(number=number).to_gossip_record())
