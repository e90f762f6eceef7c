"""Puts the parts of `regions/` together, and keeps them in step with the book.

A node whose cluster is no region runs none of their jobs, and its writes call none of them.
"""

import asyncio
import math
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from dynamo.config import ClusterConfig, NodeConfig
from dynamo.core.cluster.facts import MEMBER, Fact
from dynamo.core.cluster.membership import decode_member
from dynamo.core.codec import decode_siblings, encode_context
from dynamo.core.figures import Count, Figure, Gauge
from dynamo.core.ids import Bucket, is_node_id
from dynamo.core.regions.book import NAME, RegionId, Share, Stage
from dynamo.core.regions.changes import fixed_in
from dynamo.core.regions.facts import are_inner
from dynamo.core.reports.regions import Regions as Report
from dynamo.core.reports.regions import RegionStatus, ShareStatus, worst
from dynamo.core.session_tokens import Mark
from dynamo.core.siblings import Siblings
from dynamo.errors import DynamoError, NotReady
from dynamo.node.maintenance import Maintenance
from dynamo.node.membership.fact_store import FactStore
from dynamo.node.part import Part
from dynamo.node.regions.answers import RegionAnswers
from dynamo.node.regions.channels import Channels
from dynamo.node.regions.joining import Joining
from dynamo.node.regions.marks import Marking
from dynamo.node.regions.operating import Operating
from dynamo.node.regions.pauses import Pauses
from dynamo.node.regions.proof import SharedRounds
from dynamo.node.regions.relay import Relay
from dynamo.node.regions.surroundings import Surroundings
from dynamo.node.requests.reads.searching import Searching
from dynamo.node.tasks import Tasks
from dynamo.rpc.messages.regions import Pong, RegionSearch, RegionShares
from dynamo.rpc.regions.wire import RegionWire

PING_S: Final = 1.0

TASKS_MAX: Final = 4096
GONE_MAX: Final = 1024


class Regions(Part):
    """This node's part in the link to other regions.

    Attributes:
        operating: answers operators.
        channels: send what is written here.
        parts: all that answer peers or have figures.
    """

    def __init__(
        self,
        around: Surroundings,
        wire: RegionWire,
        memory: FactStore,
        maintenance: Maintenance,
        searching: Searching,
        rng: random.Random,
        cluster: ClusterConfig,
        config: NodeConfig,
    ) -> None:
        self._around = around
        self._view = around.view
        self._config = config
        self._collectors = maintenance.tombstones, maintenance.expired
        self._tasks = tasks = Tasks(tasks_max=TASKS_MAX)
        self._relay = Relay(around)
        self._joining = Joining(around, rng)
        self._pauses = Pauses(around)
        self._marking = Marking(around, self._relay, memory, tasks)
        self._rounds: dict[bytes, SharedRounds] = {}
        self._terms: dict[RegionId, dict[bytes, bytes]] = {}
        self._is_region = False
        self._started_s = around.clock_s()
        self.channels = Channels(around, rng, keys_max=config.link_queue_keys_max)
        self.operating = Operating(around, self.channels, wire, rng, cluster, config, self.report)
        answers = RegionAnswers(around, self.channels, self._relay, searching, tasks)
        around.link.handlers = answers.for_regions()
        searching.abroad = self._searches
        for collector in self._collectors:
            collector.proof_of = self._proof_of
        self.parts: list[Part] = [self, self.channels, self.operating, self._marking, answers]

    async def start(self) -> None:
        """Begin, once the facts on disk are loaded.

        Raises:
            OSError: the address for other regions cannot be used.
        """
        self._view.on_change.append(self._on_fact)
        self._follow_book()
        if self._config.link_port:
            await self._around.link.listen(self._config.link_address)

    async def close(self) -> None:
        """End all jobs and connections."""
        self._view.on_change[:] = [one for one in self._view.on_change if one != self._on_fact]
        for tasks in (self._tasks, *(channel.tasks for channel in self.channels)):
            await tasks.close()
        await self._around.link.close()

    # -- the book --------------------------------------------------------------------------------

    def _on_fact(self, fact: Fact) -> None:
        if fact.name == NAME:
            self._follow_book()
        elif fact.name[:1] == MEMBER and self._view.is_removed(decode_member(fact).node_id):
            for channel in self.channels:  # the queue of that node is gone with it
                channel.outbox.doubt(-math.inf, self._around.clock_s())

    def _follow_book(self) -> None:
        around, book = self._around, self._around.book
        around.stores.trees.share(book.prefixes)
        around.objects.on_written = self.channels.note if book.shares else None
        for tasks in self.channels.follow_book():
            self._tasks.spawn(tasks.close(), "closing a channel")
        self._rounds = {one: self._rounds.get(one) or self._new_rounds(one) for one in book.shares}
        around.link.keep()
        if book.me and not self._is_region:
            self._is_region = True
            self._tasks.repeat(self._marking.step, "marks of the region")
            self._tasks.repeat(self._look_after_shares, "shares")
        for region in sorted(book.linked.keys() - self._terms.keys()):
            self._terms[region] = {}
            self._tasks.repeat(partial(self._ping, region), "pinging a region")

    def _new_rounds(self, origin: bytes) -> SharedRounds:
        around = self._around

        def is_needed() -> bool:
            book = around.book
            share = book.shares[origin]
            is_paused = any(region not in book.linked for region in book.others(share))
            has_dead = any(collector.waiting_for[rounds] for collector in self._collectors)
            return has_dead or is_paused or share.stage is Stage.JOINING

        async def run() -> None:
            while self._rounds.get(origin) is rounds:
                try:
                    await rounds.step()
                except DynamoError:  # the disk
                    await asyncio.sleep(PING_S)

        rounds = SharedRounds(
            around,
            self._relay,
            origin,
            is_needed=is_needed,
            on_round=self._joining.on_round,
        )
        self._tasks.spawn(run(), "rounds of a share")
        return rounds

    def _proof_of(self, key: bytes) -> SharedRounds | None:
        share = self._around.book.share_of(key)
        return None if share is None else self._rounds[share.origin]

    async def _look_after_shares(self) -> None:
        await asyncio.sleep(PING_S / 2)
        self._pauses.renew_after_silence()
        await self._pauses.seal(self._rounds.values())
        await self._joining.ask_for_flushes()

    async def _ping(self, region: RegionId) -> None:
        around = self._around
        pong = await around.link.ping(region) if region in around.book.linked else None
        if pong is not None:
            await self._take_up(region, pong)
        await asyncio.sleep(PING_S if pong else PING_S / 2)

    async def _take_up(self, region: RegionId, pong: Pong) -> None:
        around, facts = self._around, self._view.regions
        self._pauses.heard(region)
        self._terms[region] = dict(zip(pong.origins, pong.terms, strict=False))
        facts.received_ms[region] = max(facts.received_ms.get(region, 0), pong.delivered_ms)
        try:
            self._marking.remember(region, pong.mark)
            shares = around.book.shares.values()
            if any(region in one.among and self._problem_with(one, region) for one in shares):
                gone = (await around.link.call(region, RegionShares())).gone[:GONE_MAX]
                known = replace(around.book.regions[region], gone=tuple(filter(is_node_id, gone)))
                self._view.learn(around.book.with_region(known).to_fact())
        except DynamoError:  # the next ping tries again
            return

    # -- session tokens --------------------------------------------------------------------------

    def _searches(self, key: bytes, mark: Mark) -> Mapping[str, Callable[[], Awaitable[Siblings]]]:
        """By their names, the other regions in which the dots of a mark may be."""
        book = self._around.book
        if (share := book.share_of(key)) is None:
            return {}
        is_inner = are_inner(mark.context, self._rounds[share.origin].inner)
        request = RegionSearch(share.origin, key, encode_context(mark.context), mark.primaries)
        return {
            book.name_of(region): partial(self._search, region, request)
            for region in book.others(share)
            if region in book.linked or not is_inner
        }

    async def _search(self, region: RegionId, request: RegionSearch) -> Siblings:
        if not self._around.is_open(request.origin, region, [request.key]):
            raise NotReady("the link is closed")
        return decode_siblings((await self._around.link.call(region, request)).data)

    # -- reports ---------------------------------------------------------------------------------

    def report(self) -> Report:
        """How the regions stand, as this node alone sees them."""
        book = self._around.book
        regions = sorted(map(self._status_of, book.regions), key=lambda one: (one.name, one.state))
        return Report(
            name=book.name, regions=regions, shares=[*map(self._share_status, book.shares.values())]
        )

    def _status_of(self, region: RegionId) -> RegionStatus:
        around, channels = self._around, self.channels.to(region)
        known, lag_s = around.book.regions[region], self.channels.lag_s(region)
        compared = [channel.comparing.compared_s for channel in channels]
        ago_ms = [
            None if at_s is None else int(1000 * (around.clock_s() - at_s)) for at_s in compared
        ]
        return RegionStatus(
            name=known.card.name,
            state=known.state,
            problem=around.link.contact(region).problem if known.state == "linked" else "",
            lag_ms=None if lag_s == math.inf else math.ceil(1000 * lag_s),
            queued_keys=sum(len(channel.outbox) for channel in channels),
            compared_ms_ago=worst(ago_ms) if ago_ms else None,
        )

    def _problem_with(self, share: Share, region: RegionId) -> str:
        if not self._around.link.is_up(region):
            return ""
        terms, name = self._terms[region].get(share.origin), self._around.book.name_of(region)
        if terms is None:
            return f"{name} does not share it: run `dynamo region share` there, or `unshare` here"
        if terms != self._around.terms(share):
            return f"{name} has other regions, pauses or claims for it: run the same commands there"
        return ""

    def _own_problem(self, share: Share) -> str:
        """Requests cannot change how a share treats conflicts, but the settings can."""
        properties = self._view.properties.of(Bucket(*map(str.encode, share.names)))
        if properties and fixed_in(properties) == (share.conflicts, share.datatype):
            return ""
        name = self._around.book.name
        return f"its conflict policy or data type has changed in {name}: set [cluster] as before"

    def _share_status(self, share: Share) -> ShareStatus:
        book, others = self._around.book, self._around.book.others(share)
        bucket_type, bucket = share.names
        return ShareStatus(
            bucket_type=bucket_type,
            bucket=bucket,
            among=sorted(map(book.name_of, (book.me, *others))),
            claims=book.name_of(share.claims),
            stage=("joining", "filling", "serving")[share.stage - 1],
            problem=self._own_problem(share)
            or max((self._problem_with(share, region) for region in others), default=""),
            keys_received=self._around.counts.received[share.origin],
            dead_keys=sum(one.waiting_for[self._rounds[share.origin]] for one in self._collectors),
            deletes="win" if share.deletes_win else "lose",
        )

    def figures(self) -> Sequence[Figure]:
        around, counts, report = self._around, self._around.counts, self.report

        def lag_s() -> float:
            worst_s = max(map(self.channels.lag_s, around.book.linked), default=0.0)
            return round(min(worst_s, around.clock_s() - self._started_s), 3)

        return [
            Gauge(
                "region_lag_seconds", "age of the oldest write that a linked region may lack", lag_s
            ),
            Gauge(
                "regions_unreachable",
                "linked regions that this node cannot reach",
                lambda: sum(not around.link.is_up(region) for region in around.book.linked),
            ),
            Gauge(
                "region_queued_keys",
                "keys that wait to be sent to other regions",
                lambda: sum(len(channel.outbox) for channel in self.channels),
            ),
            Gauge(
                "region_shares_unsettled",
                "shares that serve no client yet, or on which the regions disagree",
                lambda: sum(bool(s.problem) or s.stage != "serving" for s in report().shares),
            ),
            Gauge(
                "region_dead_keys",
                "deleted and expired keys of shares that this node has yet to collect",
                lambda: sum(share.dead_keys for share in report().shares),
            ),
            Count("region_keys_sent", "keys sent to other regions", lambda: counts.keys_sent),
            Count(
                "region_keys_received", "keys from other regions", lambda: counts.received.total()
            ),
            Count(
                "region_pages_failed",
                "pages that another region has not confirmed",
                lambda: counts.pages_failed,
            ),
            Count("region_bytes_out", "bytes to other regions", lambda: around.link.bytes_out),
        ]
