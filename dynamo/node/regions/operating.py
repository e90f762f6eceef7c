"""What an operator does with regions: cards, shares, pauses, and asking how they stand."""

import asyncio
import random
from functools import partial
from typing import Final

import msgspec

from dynamo.config import ClusterConfig, NodeConfig
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.ids import Address
from dynamo.core.regions import changes
from dynamo.core.regions.book import (
    ADDRESSES_MAX,
    DELETES_LEVEL,
    LEVEL,
    Book,
    Card,
    RegionId,
    Share,
    Stage,
    decode_as,
    join_books,
)
from dynamo.core.regions.changes import Awaited, Naming, Sharing, Turn
from dynamo.core.reports.regions import Regions, of_all
from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError, NotReady, UnknownBucketType
from dynamo.node.calls import call_all
from dynamo.node.membership.cluster_view import FACTS_MAX
from dynamo.node.part import Handlers, Part, answered_by
from dynamo.node.regions.channels import Channels
from dynamo.node.regions.reporting import Reporting
from dynamo.node.regions.surroundings import Surroundings
from dynamo.rpc.messages.regions import Prospect, ReadProspect, RegionFlush, RegionShares
from dynamo.rpc.regions.wire import RegionWire
from dynamo.settings import parse_address

POLL_S: Final = 0.1

DIAL_S_MAX: Final = 5.0
"""A share may be asked for right after a card was added."""

CATCH_UP_S_MAX: Final = 20.0

TRIES_MAX: Final = 5

BOOK_BYTES_MAX: Final = 200_000


class Operating(Part):
    """Changes the book of this region. All raise `BadRequest` for a mistake, and change nothing."""

    def __init__(
        self,
        around: Surroundings,
        channels: Channels,
        wire: RegionWire,
        rng: random.Random,
        cluster: ClusterConfig,
        config: NodeConfig,
        reporting: Reporting,
    ) -> None:
        self._around = around
        self._view = around.view
        self._channels = channels
        self._wire = wire
        self._rng = rng
        self._cluster = cluster
        self._address = config.link_port and Address(config.advertised_rpc.host, config.link_port)
        self._report = partial(reporting.report, names_keys=True)

    def handlers(self) -> Handlers:
        return {ReadProspect: answered_by(self._prospect)}

    def _prospect(self, request: ReadProspect) -> Prospect:
        stores, prefix = self._around.stores, request.prefix
        if prefix and not (stores.hints.is_empty and stores.refill.is_over):
            raise NotReady("it is still repairing replicas; try again")
        partitions = range(self._view.ring.partitions if prefix else 0)
        holds = any(stores.objects.keys(one, prefix, b"", 1)[0] for one in partitions)
        return Prospect(str(self._address or ""), holds, msgspec.json.encode(self._report()))

    async def _publish(self, book: Book) -> None:
        self._view.require_level(LEVEL, "a region")
        if book != self._around.book:
            if len((fact := book.to_fact()).body) > BOOK_BYTES_MAX:
                raise BadRequest("too many regions and shares were added in this cluster's life")
            await self._around.publisher.publish(fact, peers_max=FACTS_MAX)

    async def status(self) -> Regions:
        """How the regions stand, by all nodes of this one."""
        around, reports, silent = self._around, [], []
        asked = dict.fromkeys(
            sorted(self._view.peers() if around.book.me else ()), ReadProspect(b"")
        )
        for node, reply in (await call_all(around.send, asked, around.call_timeout_s)).items():
            if isinstance(reply, Prospect):
                reports.append(msgspec.json.decode(reply.report, type=Regions))
            else:
                silent.append(str(node))
        return of_all(self._report(), reports, silent)

    async def card(self, asked: Naming) -> Card:
        """The card of this region. The first call names it."""
        self._view.require_level(LEVEL, "a region")
        identity = RegionId(self._rng.randbytes(8).hex())
        changes.with_name(self._around.book, asked.name, identity)
        prospects = await self._around.ask_all(ReadProspect(b""))
        own = [one.address for one in prospects.values() if one.address]
        if not own:
            raise BadRequest("no node listens for other regions: set [node] link_port, and restart")
        addresses, authority = (
            _checked(asked.addresses or own[:ADDRESSES_MAX]),
            self._wire.authority(),
        )
        await self._publish(changes.with_name(self._around.book, asked.name, identity))
        return Card(
            name=self._around.book.name,
            identity=self._around.book.me,
            cluster=self._cluster.name,
            partitions=self._cluster.partitions,
            addresses=addresses,
            authority=authority,
        )

    async def add(self, card: Card) -> Regions:
        """Link with the region of a card, or take its new addresses and authority."""
        self._view.require_level(LEVEL, "a region")
        _checked([*card.addresses])
        book, partitions = self._around.book, self._cluster.partitions
        await self._publish(changes.with_card(book, card, partitions, has_tls=self._wire.has_tls))
        return await self.status()

    async def turn(self, asked: Turn) -> Regions:
        """Pause, resume or remove a region."""
        await self._publish(changes.with_state(self._around.book, asked.region, asked.state))
        return await self.status()

    async def share(self, asked: Sharing) -> Regions:
        """Begin, change or end a share.

        Raises:
            NotReady: a node of this region, or another region of the share, does not answer; or
                this region is to take over the claims, and may lack some.
        """
        if not asked.among:
            await self._publish(changes.without_share(self._around.book, asked))
            return await self.status()
        if asked.deletes == "win":
            self._view.require_level(DELETES_LEVEL, "`--deletes win`")
        for _ in range(TRIES_MAX):
            if await self._has_shared(asked):
                return await self.status()
        raise NotReady("the shares have changed meanwhile: try again")

    async def _has_shared(self, asked: Sharing) -> bool:
        """False if the book changed while others were asked, as when another share was filled."""
        around, book = self._around, self._around.book
        share = changes.drafted(book, asked, self._properties(asked), self._rng.randbytes(8))
        offered = {
            region: await self._offered(region, share.prefix) for region in book.others(share)
        }
        theirs = {region: one for region, one in offered.items() if one is not None}
        is_joining = theirs and share.origin not in book.shares
        prospects = await around.ask_all(ReadProspect(share.prefix if is_joining else b""))
        if around.book.entries != book.entries:
            return False
        is_empty = not any(one.holds for one in prospects.values())
        changed = changes.with_share(around.book, share, theirs, is_empty=is_empty)
        before = book.shares.get(share.origin)
        if before and before.stage is Stage.SERVING and before.claims != share.claims == book.me:
            await self._catch_up(share, [r for r in theirs if theirs[r].stage is Stage.SERVING])
        await self._publish(join_books(around.book, changed))
        return True

    async def _catch_up(self, share: Share, regions: list[RegionId]) -> None:
        """Wait for the claims that these regions have decided, or they could be won again here."""
        around, flush = self._around, RegionFlush(share.origin, 1 + self._rng.getrandbits(62))
        until_s = around.clock_s() + CATCH_UP_S_MAX
        for region in regions:
            while not await self._has_flushed(region, flush):
                if around.clock_s() > until_s:
                    raise NotReady(
                        f"{around.book.name} may lack claims that were won in"
                        f" {around.book.name_of(region)}: run `dynamo region wait"
                        f" {around.book.name}` there, and then this again"
                    )
                await asyncio.sleep(POLL_S)

    async def _has_flushed(self, region: RegionId, flush: RegionFlush) -> bool:
        try:
            return (await self._around.link.call(region, flush)).is_done
        except DynamoError:
            return False

    def _properties(self, asked: Sharing) -> Properties:
        book, names = self._view.properties, asked.names
        if (properties := book.of(names)) is None:
            raise UnknownBucketType(names.bucket_type)
        if names.bucket_type == REDIS_TYPE and not asked.claims:
            raise BadRequest(
                "say who decides SET NX and the like: `--claims REGION` for one winner, which other"
                " regions then refuse, or `--claims each` for one winner in each region"
            )
        for bucket, own in book.in_use().items():
            is_part = changes.prefix_of(bucket).startswith(asked.prefix)
            if is_part and changes.fixed_in(own) != changes.fixed_in(properties):
                name = bucket.bucket.decode(errors="replace")
                raise BadRequest(f"the bucket {name!r} treats conflicts unlike its type: reset it")
        return properties

    async def _offered(self, region: RegionId, prefix: bytes) -> Share | None:
        """What a region shares with this one under a prefix. The prefix is not sent."""
        link, until_s = self._around.link, self._around.clock_s() + DIAL_S_MAX
        while not link.is_up(region) and self._around.clock_s() < until_s:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        try:
            held = await link.call(region, RegionShares())
        except DynamoError as error:
            name, why = self._around.book.name_of(region), link.contact(region).problem or error
            raise NotReady(f"the region {name} cannot be reached: {why}") from error
        shares = (decode_as(encoded, Share) for encoded in held.shares)
        return next((share for share in shares if share.prefix == prefix), None)

    async def wait(self, asked: Awaited) -> Regions:
        """Wait until a region serves all that was acknowledged here before.

        Raises:
            DeadlineExceeded: it has not in time.
        """
        region, since_s = (
            changes.other_region(self._around.book, asked.region),
            self._around.clock_s(),
        )
        while obstacle := await self._obstacle(region, asked.region, since_s):
            if self._around.clock_s() > since_s + asked.timeout_s:
                why = f"{asked.region} may still lack writes: {obstacle}"
                raise DeadlineExceeded(why, definite=True)
            await asyncio.sleep(POLL_S)
        return await self.status()

    async def _obstacle(self, region: RegionId, name: str, since_s: float) -> str:
        """Why a region does not serve all that was acknowledged before a time; "" if it does."""
        if not (channels := self._channels.to(region)):
            raise BadRequest(f"nothing is shared with {name}")
        if left := [one.flushing for one in channels if not one.flushing.has_flushed(since_s)]:
            return left[0].obstacle or "the comparison has not ended"
        try:
            shares = (await self._around.link.call(region, RegionShares())).shares
        except DynamoError as error:
            return str(error)
        is_filled = all(decode_as(one, Share).stage is Stage.SERVING for one in shares)
        return "" if is_filled else "it is still being filled"


def _checked(addresses: list[str]) -> tuple[str, ...]:
    try:
        return tuple(str(parse_address(address)) for address in addresses)
    except ValueError as error:
        raise BadRequest(f"an address is host:port: {error}") from error
