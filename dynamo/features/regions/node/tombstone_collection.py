"""Proves that a shared bucket's deleted or expired key can be collected, by asking all its regions.

It is the proof of `node/tombstones/collector.py`, in which a *round* polls the clocks of all nodes,
and a *wait* lets messages in flight expire. These are the changes:

1. A round covers every linked region of the share, each relayed by one of its nodes (`relay.py`).
   It counts only if all have the same settings: the same regions, the same pauses, and the same
   removed nodes. So no node anywhere still listens to a region or node that is not asked.
   Everything starts again when a member, a process or a region config changes.
2. A state may be forwarded by the node that receives it from another region, so it arrives up to
   one handshake later. A wait is 3 S + 2 H, where S is the largest `stragglers_s_max` of the
   regions and H is `HANDSHAKE_S_MAX`.
3. Each region is asked about each key, and judges by its own time whether it is deleted or expired.
   Then the other regions collect it, and this one last.
4. A region that is added gets nothing until all nodes of all others have it in their region
   configs, and is empty until then (`share_joiner.py`). A removed one is refused for ever.
5. A paused region is not asked. So a key is collected only if that region cannot have it, because
   only actors created during the pause wrote it (`actor_renewal.py`).

A share has its own rounds, so unshared keys and other shares never wait for its regions.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from hashlib import blake2b
from typing import TypeVar

import msgspec

from dynamo.core.encoding.codec import clock_of, decode_clock
from dynamo.core.ids import NodeId
from dynamo.core.objects.dead_keys import cancels_writes_until_ms
from dynamo.core.regions.gossip_records import are_actors_from_region_pause
from dynamo.core.regions.region_config import RegionId
from dynamo.errors import DynamoError, NotReady, ProtocolError
from dynamo.features.regions.messages.requests import (
    RegionClockPoll,
    RegionClocks,
    RegionCollectTombstones,
    RegionPausedActors,
    RegionTombstoneCheck,
)
from dynamo.features.regions.node.link import RegionLink
from dynamo.features.regions.node.local_region import LocalRegion
from dynamo.features.regions.node.relay import TombstoneRelay
from dynamo.features.regions.node.services import RegionServices
from dynamo.node.calls import raise_if_error
from dynamo.node.context import NodeContext
from dynamo.node.stores.removal_tracker import ProcessTimestamp
from dynamo.node.tombstones.questions import CollectableKey
from dynamo.node.tombstones.rounds import ClockPoll, ClockPoller
from dynamo.rpc.handshake import HANDSHAKE_S_MAX

_T = TypeVar("_T")


def in_flight_wait_s(stragglers_s_max: float) -> float:
    """How long tombstone collection waits for messages in flight between regions to expire."""
    return 3 * stragglers_s_max + 2 * HANDSHAKE_S_MAX


async def _gather_answers(calls: Mapping[RegionId, Awaitable[_T]]) -> dict[RegionId, _T]:
    """The answers of some regions, once all have answered or failed. Raises the first error."""
    answers = {}
    outcomes = await asyncio.gather(*calls.values(), return_exceptions=True)
    for region, outcome in zip(calls, outcomes, strict=True):
        if isinstance(outcome, BaseException) and not isinstance(outcome, DynamoError):
            raise outcome
        answers[region] = raise_if_error(outcome)
    return answers


class CrossRegionClockPoller(ClockPoller):
    """Polls the clocks of all nodes in all regions that share a bucket, to collect its tombstones.

    Attributes:
        paused: the names of the paused regions, which the last complete poll has left out.
        seal: a hash of the region configs that this poll has found; b"" before the first poll.
        inner: if a region is paused, the actors created under these configs. Their writes cannot
            have reached the paused region.
    """

    def __init__(
        self,
        ctx: NodeContext,
        services: RegionServices,
        relay: TombstoneRelay,
        origin: bytes,
        *,
        is_needed: Callable[[], bool],
        on_round: Callable[["CrossRegionClockPoller"], Awaitable[None]],
    ) -> None:
        """`on_round` runs after each complete poll during which the config did not change."""
        super().__init__(
            ctx,
            services.view,
            services.send,
            is_needed=is_needed,
            settle_s=in_flight_wait_s(ctx.cluster.stragglers_s_max),
        )
        self.origin = origin
        self.paused: list[str] = []
        self.seal = b""
        self.inner: list[bytes] = []
        self._local = services.local
        self._link = services.link
        self._relay = relay
        self._on_round = on_round

    async def poll_clocks(self) -> None:
        """Poll the clocks of all nodes in the linked regions once."""
        region_config = self._local.config
        if self.origin not in region_config.shares:
            return
        others = region_config.other_regions_of(region_config.shares[self.origin])
        linked = [region for region in others if region in region_config.linked_regions]
        paused = [region_config.name_of(region) for region in others if region not in linked]
        try:
            answers = await self._round(linked)
            region_configs = b"".join(clocks.book for _, clocks in sorted(answers.items()))
            seal = blake2b(self.origin + region_configs, digest_size=16).digest()
            inner = await self._inner_actors_of(linked, seal) if paused else []
            if self._local.config is not region_config:
                raise NotReady("the region configuration changed during the check")
        except DynamoError as error:
            self.obstacle = str(error)
            return
        self.obstacle = ""
        self.paused = paused
        self.seal = seal
        self.inner = inner
        self._relay.is_asked |= bool(linked)
        wait_s = in_flight_wait_s(max(clocks.stragglers_ms for clocks in answers.values()) / 1000)
        self._settle_ms = 1000 * wait_s
        self._add(self._combine_rounds(answers))
        await self._on_round(self)

    async def _round(self, linked: Sequence[RegionId]) -> dict[RegionId, RegionClocks]:
        region_config = self._local.config
        for region in linked:
            if not self._link.is_up(region):
                raise NotReady(f"region {region_config.name_of(region)} cannot be reached")
        calls = {region: self._link.call(region, RegionClockPoll(self.origin)) for region in linked}
        answers = await _gather_answers(
            {region_config.me: self._relay.poll_clocks(self.origin), **calls}
        )
        for region, clocks in answers.items():
            if not 0 < len(clocks.nodes) == len(clocks.processes) == len(clocks.clocks_ms):
                raise ProtocolError(f"{region_config.name_of(region)} sent an invalid reply")
            self._check_terms(region, clocks.terms, answers[region_config.me].terms)
        return answers

    def _check_terms(self, region: RegionId, theirs: bytes, ours: bytes) -> None:
        if theirs != ours:
            raise NotReady(
                f"{self._local.config.name_of(region)} replicates the bucket with different"
                " settings"
            )

    async def _inner_actors_of(self, linked: Sequence[RegionId], seal: bytes) -> list[bytes]:
        theirs = await _gather_answers(
            {r: self._link.call(r, RegionPausedActors(seal)) for r in linked}
        )
        own = self._view.regions.actors_created_in_pause(seal)
        return own + [actor for answer in theirs.values() for actor in answer.actors]

    def _combine_rounds(self, answers: Mapping[RegionId, RegionClocks]) -> ClockPoll:
        """Merge the regions' clock readings into one `ClockPoll`.

        Remote nodes are named `REGION/NODE`.
        """
        clocks = {}
        for region, answer in answers.items():
            prefix = "" if region == self._local.config.me else f"{region}/"
            for node, process, at_ms in zip(
                answer.nodes, answer.processes, answer.clocks_ms, strict=True
            ):
                clocks[NodeId(prefix + node)] = ProcessTimestamp(process, at_ms)
        members = {region: answer.members for region, answer in answers.items()}
        return ClockPoll(msgspec.msgpack.encode(members), clocks)

    def new_inquiry(
        self, _partitions: Sequence[int], settled: ClockPoll
    ) -> "CrossRegionTombstoneCheck":
        """Make the object that asks all regions about deleted keys, and then collects them."""
        return CrossRegionTombstoneCheck(self._local, self._link, self._relay, self, settled)


class CrossRegionTombstoneCheck:
    """Collects deleted and expired keys of a shared bucket, once all its regions agree."""

    def __init__(
        self,
        local: LocalRegion,
        link: RegionLink,
        relay: TombstoneRelay,
        rounds: CrossRegionClockPoller,
        settled: ClockPoll,
    ) -> None:
        self._local = local
        self._link = link
        self._relay = relay
        self._origin = rounds.origin
        self._paused_regions = rounds.paused
        self._inner_actors = rounds.inner
        self._me = local.config.me
        self._members = msgspec.msgpack.decode(settled.members, type=dict[RegionId, bytes])
        self._clocks: dict[RegionId, dict[str, ProcessTimestamp]] = {
            region: {} for region in self._members
        }
        for name, since in settled.clocks.items():
            region, _, node = name.partition("/") if "/" in name else (self._me, "", name)
            self._clocks[RegionId(region)][node] = since

    def why_not_collectable(self, state: bytes) -> str:
        """Why a paused region prevents collecting this deleted or expired key; "" if none does."""
        # A delete that wins by timestamp also removes values that its clock does not name, and the
        # paused region may hold those.
        if self._paused_regions and (
            cancels_writes_until_ms(state) >= 0
            or not are_actors_from_region_pause(
                decode_clock(clock_of(state)).entries, self._inner_actors
            )
        ):
            return f"paused region {self._paused_regions[0]} may still hold the key"
        return ""

    async def collect(self, collectable: Sequence[CollectableKey]) -> dict[bytes, str]:
        """Collect the keys that all regions agree on. Returns the others, each with its reason."""
        waits: dict[bytes, str] = {}
        try:
            for more in (
                await _gather_answers({r: self._ask(r, collectable) for r in self._members})
            ).values():
                waits |= more
            others = [region for region in self._members if region != self._me]
            for regions in (others, [self._me]):
                if left := [dead_key for dead_key in collectable if dead_key.key not in waits]:
                    for kept in (
                        await _gather_answers({r: self._collect(r, left) for r in regions})
                    ).values():
                        waits |= dict.fromkeys(kept, "not yet collected by all replicas")
        except DynamoError as error:
            return {dead_key.key: str(error) for dead_key in collectable}
        return waits

    def _keys_and_digests(
        self, region: RegionId, collectable: Sequence[CollectableKey]
    ) -> tuple[list[bytes], list[bytes]]:
        keys = [dead_key.key for dead_key in collectable]
        if region != self._me and not self._link.can_replicate_to(self._origin, region, keys):
            raise NotReady(f"region {self._local.config.name_of(region)} cannot be reached")
        return keys, [dead_key.digest for dead_key in collectable]

    async def _ask(
        self, region: RegionId, collectable: Sequence[CollectableKey]
    ) -> dict[bytes, str]:
        clocks = self._clocks[region]
        request = RegionTombstoneCheck(
            self._origin,
            *self._keys_and_digests(region, collectable),
            self._members[region],
            list(clocks),
            [since.process for since in clocks.values()],
            [since.clock_ms for since in clocks.values()],
        )
        is_own = region == self._me
        name = self._local.config.name_of(region)
        answer = await (
            self._relay.ask_why_not_collectable(request)
            if is_own
            else self._link.call(region, request)
        )
        if len(answer.reasons) != len(collectable):
            raise ProtocolError(f"{name} sent an invalid reply")
        reasons = zip(request.keys, answer.reasons, strict=True)
        return {key: why if is_own else f"in {name}: {why:.100}" for key, why in reasons if why}

    async def _collect(self, region: RegionId, collectable: Sequence[CollectableKey]) -> set[bytes]:
        request = RegionCollectTombstones(
            self._origin, *self._keys_and_digests(region, collectable)
        )
        if region == self._me:
            return set((await self._relay.collect(request)).keys)
        return set((await self._link.call(region, request)).keys) & set(request.keys)
