"""Sends the requests of one dump to the cluster, and repeats those that fail."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Protocol, TypeVar

from msgspec.structs import replace

from dynamo.features.dumps.rules.contents import (
    DumpCursor,
    DumpHeader,
    DumpPage,
    DumpPageRequest,
    DumpStart,
)
from dynamo.features.dumps.rules.tracking import ChangesRequest, LockedKeys, RereadRequest

_T = TypeVar("_T")


class RetryingClient(Protocol):
    """The methods of `DumpClient` that a dump needs."""

    async def post(self, path: str, asked: object, shape: type[_T]) -> _T:
        """Send one request."""

    async def retry(self, attempt: Callable[[bool], Awaitable[_T]], retry_s: float) -> _T:
        """Repeat an attempt, whose argument says whether an earlier one has failed."""


class PageSource:
    """The cluster, as one dump sees it.

    Attributes:
        request: asks for the first page of all selected keys.
        on_progress: is told the position in the ring after each page.
    """

    def __init__(
        self,
        client: RetryingClient,
        start: DumpStart,
        *,
        retry_s: float,
        best_effort: bool,
        strict: bool,
    ) -> None:
        self.header: DumpHeader = start.header
        self.retry_s = retry_s
        self.request = DumpPageRequest(
            origin=self.header.origin,
            selection=self.header.selection,
            bucket_types=[entry.bucket_type for entry in self.header.buckets if not entry.bucket],
            behind=[],
            cursor=DumpCursor(),
            best_effort=best_effort,
            format=self.header.format,
            strict=strict,
        )
        self.on_progress: Callable[[DumpPage], None] = lambda _page: None
        self._client = client
        self._behind = start.behind

    async def read_pages(
        self, request: DumpPageRequest, cursor: DumpCursor
    ) -> AsyncIterator[DumpPage]:
        """Yield the pages from `cursor` to the end of the ring."""
        while cursor.partition < self.header.partitions:
            page = await self._read("/admin/dump/pages", replace(request, cursor=cursor), None)
            cursor = page.cursor
            self.on_progress(page)
            yield page

    async def reread(self, request: DumpPageRequest, keys: list[bytes]) -> DumpPage:
        """Send a `RereadRequest`."""
        return await self._read("/admin/dump/keys", request, keys)

    async def collect(self, request: ChangesRequest) -> LockedKeys:
        """Ask which keys have been locked."""
        return await self._client.retry(
            lambda _: self._client.post("/admin/dump/changes", request, LockedKeys), self.retry_s
        )

    async def _read(
        self, path: str, request: DumpPageRequest, keys: list[bytes] | None
    ) -> DumpPage:
        client = self._client

        async def attempt(has_failed: bool) -> DumpPage:
            if has_failed:  # the set of lagging nodes may have changed since the failure
                start = await client.post("/admin/dump", self.header.selection, DumpStart)
                self._behind = start.behind
            page = replace(request, behind=self._behind)
            asked = page if keys is None else RereadRequest(page, keys)
            return await client.post(path, asked, DumpPage)

        return await client.retry(attempt, self.retry_s)
