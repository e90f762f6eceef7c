"""The operator's commands for regions: cards, shares, pauses and status."""

import asyncio
from functools import partial

import msgspec
from msgspec.structs import replace

from dynamo.core.ids import Address
from dynamo.core.regions import changes
from dynamo.core.regions.changes import CardRequest, RegionStateChange, ShareRequest, WaitRequest
from dynamo.core.regions.channels import ChannelSharing
from dynamo.core.regions.region_config import (
    ADDRESSES_MAX,
    Card,
    RegionId,
    Share,
    ShareStage,
    decode_region_record,
)
from dynamo.core.reports.regions import Regions, combine_region_reports
from dynamo.errors import BadRequest, DynamoError, NotReady, TimeoutWithCause
from dynamo.features.regions.messages.requests import (
    ReadChangeReadiness,
    RegionChangeReadiness,
    RegionShares,
)
from dynamo.features.regions.node.admin import channel_shares
from dynamo.features.regions.node.admin.reporter import RegionReporter
from dynamo.features.regions.node.admin.share_changes import POLL_S, ShareChanger
from dynamo.features.regions.node.sending.replication_streams import ReplicationStreams
from dynamo.features.regions.node.services import RegionServices
from dynamo.node.calls import call_all
from dynamo.node.context import NodeContext
from dynamo.node.membership.publisher import GossipRecordPublisher
from dynamo.node.part import Handlers, Part, immediate_handler
from dynamo.settings.toml_files import parse_address


class RegionCommands(Part):
    """Changes this region's config. An invalid request raises `BadRequest` and changes nothing."""

    def __init__(
        self,
        ctx: NodeContext,
        services: RegionServices,
        publisher: GossipRecordPublisher,
        channels: ReplicationStreams,
        reporting: RegionReporter,
    ) -> None:
        self._ctx = ctx
        self._services = services
        self._local = services.local
        self._link = services.link
        self._publisher = publisher
        self._view = services.view
        self._channels = channels
        self._share_changes = ShareChanger(
            ctx, services.view, publisher, services.local, services.link
        )
        self._wire = services.link.wire
        self._rng = ctx.rng
        self._cluster = ctx.cluster
        self._address = ctx.config.link_port and Address(
            ctx.config.advertised_rpc.host, ctx.config.link_port
        )
        self._report = partial(reporting.report, names_keys=True)

    def handlers(self) -> Handlers:
        return {ReadChangeReadiness: immediate_handler(self._readiness)}

    def _readiness(self, request: ReadChangeReadiness) -> RegionChangeReadiness:
        stores = self._services.stores
        prefix = request.prefix
        if prefix and not (stores.hints.is_empty and stores.rebuild.has_all_data):
            raise NotReady("replica repair is still in progress; try again")
        partitions = range(self._view.ring.partitions if prefix else 0)
        holds = any(stores.objects.keys(partition, prefix, b"", 1)[0] for partition in partitions)
        return RegionChangeReadiness(
            str(self._address or ""), holds, msgspec.json.encode(self._report())
        )

    async def status(self) -> Regions:
        """The status of all regions, combined from the reports of this region's nodes."""
        ctx = self._ctx
        reports = []
        silent = []
        requests = dict.fromkeys(
            sorted(self._view.peers() if self._local.config.me else ()), ReadChangeReadiness(b"")
        )
        for node, reply in (
            await call_all(self._services.send, requests, ctx.config.replica_timeout_s)
        ).items():
            if isinstance(reply, RegionChangeReadiness):
                reports.append(msgspec.json.decode(reply.report, type=Regions))
            else:
                silent.append(str(node))
        report = combine_region_reports(self._report(), reports, silent)
        return replace(
            report,
            channels=await channel_shares.channel_share_status(
                ctx, self._view, self._local, self._link
            ),
        )

    async def make_region_card(self, request: CardRequest) -> Card:
        """This region's card: the name, addresses and CA that other regions need to link with it.

        The first call names the region.
        """
        identity = RegionId(self._rng.randbytes(8).hex())
        changes.with_region_name(self._local.config, request.name, identity)
        readiness_reports = await self._local.ask_all(ReadChangeReadiness(b""))
        own = [report.address for report in readiness_reports.values() if report.address]
        if not own:
            raise BadRequest(
                "no node is listening for connections from other regions; set [node] link_port and"
                " restart"
            )
        addresses = _checked_addresses(request.addresses or own[:ADDRESSES_MAX])
        authority = self._wire.authority()
        await self._local.publish_config(
            changes.with_region_name(self._local.config, request.name, identity)
        )
        return Card(
            name=self._local.config.name,
            identity=self._local.config.me,
            cluster=self._cluster.name,
            partitions=self._cluster.partitions,
            addresses=addresses,
            authority=authority,
        )

    async def add_region(self, card: Card) -> Regions:
        """Link with the region that `card` describes, or update its addresses and CA."""
        _checked_addresses(list(card.addresses))
        region_config = self._local.config
        partitions = self._cluster.partitions
        await self._local.publish_config(
            changes.with_card(region_config, card, partitions, has_tls=self._wire.has_tls)
        )
        return await self.status()

    async def set_region_state(self, request: RegionStateChange) -> Regions:
        """Pause, resume or remove a region."""
        await self._local.publish_config(
            changes.with_region_state(self._local.config, request.region, request.state)
        )
        return await self.status()

    async def share(self, request: ShareRequest) -> Regions:
        """Begin, change or end the sharing of a bucket with other regions (`ShareChanger`)."""
        warning = await self._share_changes.apply_change(request)
        return replace(await self.status(), warning=warning)

    async def share_channels(self, request: ChannelSharing) -> Regions:
        """Begin, change or end the sharing of pub/sub channels with other regions."""
        await channel_shares.change_channel_share(self._view, self._publisher, self._local, request)
        return await self.status()

    async def wait_for_region(self, request: WaitRequest) -> Regions:
        """Wait until another region serves every write acknowledged here before this call.

        Raises:
            DeadlineExceeded: the region has not caught up in time.
        """
        region = changes.other_region_id(self._local.config, request.region)
        since_s = self._ctx.clock_s()
        while obstacle := await self._why_not_delivered(region, request.region, since_s):
            if self._ctx.clock_s() > since_s + request.timeout_s:
                why = f"{request.region} may still be missing writes: {obstacle}"
                raise TimeoutWithCause(why, definite=True)
            await asyncio.sleep(POLL_S)
        return await self.status()

    async def _why_not_delivered(self, region: RegionId, name: str, since_s: float) -> str:
        """Why a region does not serve all writes acknowledged before `since_s`; "" if it does."""
        if not (channels := self._channels.streams_to_region(region)):
            raise BadRequest(f"no buckets are replicated with {name}")
        if left := [
            stream.barriers
            for stream in channels
            if not stream.barriers.check_or_request_sync(since_s)
        ]:
            return left[0].obstacle or "the comparison has not finished"
        try:
            shares = (await self._link.call(region, RegionShares())).shares
        except DynamoError as error:
            return str(error)
        is_filled = all(
            decode_region_record(record, Share).stage is ShareStage.SERVING for record in shares
        )
        return "" if is_filled else "the initial sync is still in progress"


def _checked_addresses(addresses: list[str]) -> tuple[str, ...]:
    try:
        return tuple(str(parse_address(address)) for address in addresses)
    except ValueError as error:
        raise BadRequest(f"address must have the form host:port: {error}") from error
