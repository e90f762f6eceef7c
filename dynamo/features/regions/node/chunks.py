"""Copies the chunks of large collections between regions (`node/chunks/copier.py`).

A write's new chunks travel with the collection's root record. If the receiving region lacks other
chunks, its contact node passes them on to one primary, from which the other primaries fetch them
when the root record arrives. So each chunk crosses the link once.
`sending/pieces.py` is the sending side.
"""

from functools import partial

from msgspec.structs import replace

from dynamo.core.regions.region_config import RegionId
from dynamo.errors import DynamoError, NotReady
from dynamo.features.regions.node.quorums import too_few_primaries_error, write_quorum_of
from dynamo.features.regions.node.services import RegionServices
from dynamo.node.chunks.answers import PIN_S_MAX
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.context import NodeContext
from dynamo.rpc.messages.chunks import (
    ChunksReply,
    MissingChunksReply,
    ReadChunks,
    RegionReadChunks,
    RegionStoreChunks,
    StoreChunks,
)
from dynamo.storage.chunks.key_chunks import Roots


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
