"""Copies the chunks of large collections between regions (`node/extensions/chunks/copier.py`).

A write's new chunks travel with the collection's root record. If the receiving region lacks other
chunks, its contact node passes them on to one primary, from which the other primaries fetch them
when the root record arrives. So each chunk crosses the link once.

On a slow link a copy may take longer than tombstone collection allows a state to wait in memory. So
before each page the sender records the key as if a value had been removed, which delays collecting
its tombstone. The argument in `sending/pieces.py` then holds for the root record too.
"""

from functools import partial

from msgspec.structs import replace

from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.regions.region_config import RegionId
from dynamo.errors import ChunksMissing, DynamoError, NotReady
from dynamo.features.regions.messages.requests import RegionPut
from dynamo.features.regions.node.quorums import too_few_primaries_error, write_quorum_of
from dynamo.features.regions.node.services import RegionServices
from dynamo.features.regions.node.tombstone_collection import in_flight_wait_s
from dynamo.node.context import NodeContext
from dynamo.node.extensions.chunks.answers import PIN_S_MAX, pin_chunks
from dynamo.node.extensions.chunks.copier import ChunkCopier
from dynamo.node.transfers.window import TrafficLane
from dynamo.rpc.messages.chunks import (
    ChunksReply,
    MissingChunksReply,
    ReadChunks,
    RegionReadChunks,
    RegionStoreChunks,
    StoreChunks,
)
from dynamo.storage.chunks.key_chunks import Roots


class CollectionTransfer:
    """One attempt to send a large collection to another region: its chunks, then its root record.

    The root record (`head`) must have been read in the current event loop iteration.

    Attributes:
        arrived_bytes: the size of the chunks that the other region has accepted, including earlier
            attempts.
        is_wanted: the owner sets this to False to cancel the attempt.
    """

    def __init__(
        self,
        ctx: NodeContext,
        services: RegionServices,
        region: RegionId,
        head: RegionPut,
        arrived_bytes: int,
    ) -> None:
        self.arrived_bytes = arrived_bytes
        self.is_wanted = True
        self._ctx = ctx
        self._services = services
        self._stores = services.stores
        self._local = services.local
        self._link = services.link
        self._region = region
        self._head = head
        self._recorded_s = ctx.clock_s()
        services.stores.watch.record_key_removal(head.keys[0])

    async def run(self, *, is_paced: bool) -> None:
        """Send the chunks that the region lacks, then the root record. Raises `DynamoError`."""
        [key] = self._head.keys
        roots = root_chunk_ids_in_encoded(self._head.states[0])
        sources = self._services.chunks.chunk_sources(key)

        async def read(request: ReadChunks) -> list[bytes]:
            bytes_max = self._local.message_bytes_max(self._region, is_paced=is_paced)
            request = replace(request, bytes_max=bytes_max, pin_s=PIN_S_MAX)
            return (await self._services.chunks.read_page(sources, request)).chunks

        objects = self._stores.objects
        objects.steps.run_and_respond(
            partial(pin_chunks, objects.chunks.chunks_of(key), roots, PIN_S_MAX), lambda _: None
        )
        await self._services.chunks.copy(key, roots, read, partial(self._fill, is_paced))
        await self._admit()
        if await self._local.send_states(
            self._region, self._head, TrafficLane.LARGE, is_paced=is_paced
        ):
            raise ChunksMissing(
                "the key was transferred and is still being copied within that region"
            )

    async def _admit(self) -> None:
        ctx = self._ctx
        head = self._head
        await self._link.connection_state(self._region).window.admit(TrafficLane.LARGE)
        now_s = ctx.clock_s()
        if not self.is_wanted or now_s > self._recorded_s + in_flight_wait_s(
            ctx.cluster.stragglers_s_max
        ):
            raise NotReady("the transfer expired or was cancelled; the key must be read again")
        if not self._link.can_replicate_to(head.origin, self._region, head.keys):
            raise NotReady("the region link is closed")
        self._recorded_s = now_s
        self._stores.watch.record_key_removal(head.keys[0])

    async def _fill(self, is_paced: bool, page: StoreChunks) -> MissingChunksReply:
        await self._admit()
        request = RegionStoreChunks(self._head.origin, page.key, page.roots, page.chunks)
        size_bytes = sum(map(len, page.chunks))
        missing = await self._link.call_in_window(
            self._region, request, TrafficLane.LARGE, size_bytes
        )
        self.arrived_bytes += size_bytes
        if is_paced:
            await self._local.pause_after_sending(page.chunks)
        return missing


async def store_chunks_from_region(
    ctx: NodeContext, services: RegionServices, request: RegionStoreChunks
) -> MissingChunksReply:
    """Forward a page of chunks from another region to a primary."""
    began_s = ctx.clock_s()
    page = StoreChunks(request.key, request.roots, request.chunks, 0)
    return replace(await _fill_here(services, page), took_ms=ctx.ms_since(began_s))


async def _fill_here(services: RegionServices, page: StoreChunks) -> MissingChunksReply:
    """Store a page of chunks on the first primary in this region that accepts it."""
    view = services.view
    name = services.local.config.name
    problem = str(too_few_primaries_error(name))
    primaries = write_quorum_of(view, page.key).primaries
    for node in filter(view.reachable.__contains__, primaries):
        try:
            return await services.chunks.store_page_at(node, replace(page, pin_s=PIN_S_MAX))
        except DynamoError as error:
            problem = f"{node} in {name}: {error}"
    raise NotReady(problem)


async def read_chunks_for_region(
    chunks: ChunkCopier, region_request: RegionReadChunks
) -> ChunksReply:
    """Read a page of chunks for another region."""
    request = ReadChunks(
        region_request.key,
        region_request.roots,
        region_request.ids,
        region_request.is_deep,
        region_request.bytes_max,
        0,
    )
    return await chunks.read_page(chunks.chunk_sources(region_request.key), request)


async def fetch_chunks_from_region(
    services: RegionServices, region: RegionId, origin: bytes, key: bytes, roots: Roots
) -> None:
    """Copy a large collection's chunks from another region to a primary in this one.

    A read with a session token needs them when it has found the root record only there.
    """

    async def read(page: ReadChunks) -> list[bytes]:
        bytes_max = services.local.message_bytes_max(region)
        request = RegionReadChunks(origin, key, page.roots, page.ids, page.is_deep, bytes_max)
        return (await services.link.call(region, request)).chunks

    await services.chunks.copy(key, roots, read, partial(_fill_here, services))
