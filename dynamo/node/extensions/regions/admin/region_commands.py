"""The operator's commands for regions: cards, shares, pauses and status."""

import asyncio
from functools import partial

import msgspec
from msgspec.structs import replace

from dynamo.core.cluster.features import Feature
from dynamo.core.ids import Address
from dynamo.core.regions import changes
from dynamo.core.regions.changes import Awaited, Naming, Sharing, Turn
from dynamo.core.regions.channels import ChannelSharing
from dynamo.core.regions.region_config import (
    ADDRESSES_MAX,
    Card,
    RegionId,
    Share,
    ShareStage,
    decode_as,
)
from dynamo.core.reports.regions import Regions, combine_reports
from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError, NotReady
from dynamo.node.calls import call_all
from dynamo.node.context import NodeContext
from dynamo.node.extensions.regions.admin import channel_shares
from dynamo.node.extensions.regions.admin.reporter import RegionReporter
from dynamo.node.extensions.regions.admin.share_changes import POLL_S, ShareChanges
from dynamo.node.extensions.regions.sending.replication_streams import ReplicationChannels
from dynamo.node.extensions.regions.services import Site
from dynamo.node.membership.publisher import Publisher
from dynamo.node.part import Handlers, Part, answered_by
from dynamo.rpc.messages.regions import Prospect, ReadProspect, RegionShares
from dynamo.settings.toml_files import parse_address


class RegionCommands(Part):
    """Changes this region's config. An invalid request raises `BadRequest` and changes nothing."""

    def __init__(
        self,
        ctx: NodeContext,
        site: Site,
        publisher: Publisher,
        channels: ReplicationChannels,
        reporting: RegionReporter,
    ) -> None:
        self._ctx = ctx
        self._site = site
        self._local = site.local
        self._link = site.link
        self._publisher = publisher
        self._view = site.view
        self._channels = channels
        self._share_changes = ShareChanges(ctx, site.view, publisher, site.local, site.link)
        self._wire = site.link.wire
        self._rng = ctx.rng
        self._cluster = ctx.cluster
        self._address = ctx.config.link_port and Address(
            ctx.config.advertised_rpc.host, ctx.config.link_port
        )
        self._report = partial(reporting.report, names_keys=True)

    def handlers(self) -> Handlers:
        return {ReadProspect: answered_by(self._prospect)}

    def _prospect(self, request: ReadProspect) -> Prospect:
        stores, prefix = self._site.stores, request.prefix
        if prefix and not (stores.hints.is_empty and stores.refill.is_over):
            raise NotReady("it is still repairing replicas; try again")
        partitions = range(self._view.ring.partitions if prefix else 0)
        holds = any(stores.objects.keys(one, prefix, b"", 1)[0] for one in partitions)
        return Prospect(str(self._address or ""), holds, msgspec.json.encode(self._report()))

    async def status(self) -> Regions:
        """The status of all regions, combined from the reports of this region's nodes."""
        ctx, reports, silent = self._ctx, [], []
        asked = dict.fromkeys(
            sorted(self._view.peers() if self._local.config.me else ()), ReadProspect(b"")
        )
        for node, reply in (
            await call_all(self._site.send, asked, ctx.config.replica_timeout_s)
        ).items():
            if isinstance(reply, Prospect):
                reports.append(msgspec.json.decode(reply.report, type=Regions))
            else:
                silent.append(str(node))
        report = combine_reports(self._report(), reports, silent)
        return replace(
            report, channels=await channel_shares.status(ctx, self._view, self._local, self._link)
        )

    async def card(self, asked: Naming) -> Card:
        """This region's card: the name, addresses and CA that other regions need to link with it.

        The first call names the region.
        """
        self._view.require(Feature.REGIONS)
        identity = RegionId(self._rng.randbytes(8).hex())
        changes.with_name(self._local.config, asked.name, identity)
        prospects = await self._local.ask_all(ReadProspect(b""))
        own = [one.address for one in prospects.values() if one.address]
        if not own:
            raise BadRequest("no node listens for other regions: set [node] link_port, and restart")
        addresses, authority = (
            _checked_addresses(asked.addresses or own[:ADDRESSES_MAX]),
            self._wire.authority(),
        )
        await self._local.publish_config(
            changes.with_name(self._local.config, asked.name, identity)
        )
        return Card(
            name=self._local.config.name,
            identity=self._local.config.me,
            cluster=self._cluster.name,
            partitions=self._cluster.partitions,
            addresses=addresses,
            authority=authority,
        )

    async def add(self, card: Card) -> Regions:
        """Link with the region that `card` describes, or update its addresses and CA."""
        self._view.require(Feature.REGIONS)
        _checked_addresses([*card.addresses])
        region_config, partitions = self._local.config, self._cluster.partitions
        await self._local.publish_config(
            changes.with_card(region_config, card, partitions, has_tls=self._wire.has_tls)
        )
        return await self.status()

    async def turn(self, asked: Turn) -> Regions:
        """Pause, resume or remove a region."""
        await self._local.publish_config(
            changes.with_state(self._local.config, asked.region, asked.state)
        )
        return await self.status()

    async def share(self, asked: Sharing) -> Regions:
        """Begin, change or end the sharing of a bucket with other regions (`ShareChanges.make`)."""
        warning = await self._share_changes.make(asked)
        return replace(await self.status(), warning=warning)

    async def share_channels(self, asked: ChannelSharing) -> Regions:
        """Begin, change or end the sharing of pub/sub channels with other regions."""
        await channel_shares.change(self._view, self._publisher, self._local, asked)
        return await self.status()

    async def wait(self, asked: Awaited) -> Regions:
        """Wait until another region serves every write acknowledged here before this call.

        Raises:
            DeadlineExceeded: the region has not caught up in time.
        """
        region, since_s = (
            changes.other_region(self._local.config, asked.region),
            self._ctx.clock_s(),
        )
        while obstacle := await self._why_not_delivered(region, asked.region, since_s):
            if self._ctx.clock_s() > since_s + asked.timeout_s:
                why = f"{asked.region} may still lack writes: {obstacle}"
                raise DeadlineExceeded(why, definite=True)
            await asyncio.sleep(POLL_S)
        return await self.status()

    async def _why_not_delivered(self, region: RegionId, name: str, since_s: float) -> str:
        """Why a region does not serve all that was acknowledged before a time; "" if it does."""
        if not (channels := self._channels.to_region(region)):
            raise BadRequest(f"nothing is shared with {name}")
        if left := [one.barriers for one in channels if not one.barriers.has_synced(since_s)]:
            return left[0].obstacle or "the comparison has not ended"
        try:
            shares = (await self._link.call(region, RegionShares())).shares
        except DynamoError as error:
            return str(error)
        is_filled = all(decode_as(one, Share).stage is ShareStage.SERVING for one in shares)
        return "" if is_filled else "it is still being filled"


def _checked_addresses(addresses: list[str]) -> tuple[str, ...]:
    try:
        return tuple(str(parse_address(address)) for address in addresses)
    except ValueError as error:
        raise BadRequest(f"an address is host:port: {error}") from error
