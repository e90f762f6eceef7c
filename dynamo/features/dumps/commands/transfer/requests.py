"""Reads a bucket's limits, and reads and writes Redis keys (see `core/bulk/transfers.py`).

Each call runs an event loop of its own, so any thread can make it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Final, TypeVar

import msgspec
from msgspec import Raw

from dynamo.client.answers import expect_status, is_not_found
from dynamo.client.bulk.pages import error_of_bulk_result
from dynamo.client.errors import BadAnswer, Lost, Unreachable
from dynamo.client.paths import Quorum, bucket_path, key_path
from dynamo.client.requests import ClientRequest
from dynamo.core.bulk.bulk import BulkResponseBody
from dynamo.core.bulk.transfers import (
    PAGE_BYTES_MAX,
    BucketLimits,
    RedisKey,
    RedisWrite,
    RedisWriteBatch,
)
from dynamo.core.ids import Bucket, Key
from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError
from dynamo.features.dumps.commands.dump_requests import DumpClient
from dynamo.features.dumps.rules.contents import decode, encode
from dynamo.terminal.options import given_credential_options

KEYS_AT_ONCE: Final = 8

_Done = TypeVar("_Done")

_NOT_SENT: Final = "not sent, because an earlier request failed"
_FRAMING_BYTES: Final = 16  # encoding overhead of a page, and of each key in it


class TransferClient:
    """Sends one bucket's import and export requests to the nodes at `urls`."""

    def __init__(self, urls: list[str], bucket: Bucket) -> None:
        self.bucket = bucket
        self._urls = urls
        # Read the options now, since worker threads cannot see click's context.
        self._login = given_credential_options()

    def new_client(self) -> DumpClient:
        """A new client, for use in the calling thread's event loop."""
        return DumpClient(self._urls, self._login)

    def fetch_cluster_time_ms(self) -> int:
        """The cluster's current time in milliseconds, as a node reports it."""
        return self.read_limits().time_ms

    def read_limits(self) -> BucketLimits:
        """The bucket's limits, as a node reports them."""
        request = ClientRequest(method="GET", path=f"{bucket_path(self.bucket)}/limits")

        async def ask() -> BucketLimits:
            async with self.new_client() as client:
                answer = await client.send_request(request)
            expect_status(answer, 200, read=True)
            return msgspec.json.decode(answer.body, type=BucketLimits)

        try:
            return asyncio.run(ask())
        except msgspec.DecodeError as error:
            raise BadAnswer(
                f"invalid bucket limits in the response: {error}", definite=True
            ) from None

    def read_redis_keys(
        self, keys: Sequence[bytes]
    ) -> list[tuple[bytes, RedisKey | DynamoError | None]]:
        """The value of each key; None if it is missing or not a Redis key."""

        async def read(client: DumpClient, key: bytes) -> RedisKey | None:
            options = [("sloppy_quorum", False)]
            request = ClientRequest(method="GET", path=self._path_of(key), options=options)
            answer = await client.send_request(request)
            if is_not_found(answer):
                return None
            expect_status(answer, 200, read=True)
            try:
                return decode(answer.body, RedisKey)
            except BadRequest as error:
                raise BadAnswer(str(error), definite=True) from None

        return self._each(read, keys)

    def store_redis_keys(
        self, keys: Sequence[bytes], given: Callable[[bytes], RedisWrite], w: Quorum | None
    ) -> list[tuple[bytes, bool | DynamoError]]:
        """Store keys, and return whether each was stored.

        `given` is called just before a key is sent, so that a delay does not extend its TTL.
        """
        done: list[tuple[bytes, bool | DynamoError]] = []

        async def run() -> None:
            async with self.new_client() as client:
                for page in _pages((key, encode(given(key))) for key in keys):
                    try:
                        done.extend(await self._store(client, page, w))
                    except DynamoError as error:  # each further page would fail too
                        done.extend((key, error) for key, _ in page)
                        unsent = error if error.definite else Unreachable(_NOT_SENT)
                        done.extend((key, unsent) for key in keys[len(done) :])
                        return

        asyncio.run(run())
        return done

    async def _store(
        self, client: DumpClient, page: list[tuple[bytes, Raw]], w: Quorum | None
    ) -> list[tuple[bytes, bool | DynamoError]]:
        path = f"{bucket_path(self.bucket)}/redis"
        options = [("w", w), ("dw", w)]
        request = ClientRequest(
            method="POST", path=path, options=options, body=encode(RedisWriteBatch(page))
        )
        answer = await client.send_request(request)
        expect_status(answer, 200, read=False)
        try:
            results = msgspec.json.decode(answer.body, type=BulkResponseBody).results
            return [
                (
                    key,
                    error_of_bulk_result(result, is_read=False)
                    if result.error
                    else result.status == 204,
                )
                for (key, _), result in zip(page, results, strict=True)
            ]
        except (msgspec.DecodeError, ValueError) as error:
            raise BadAnswer(f"invalid response: expected one result per key: {error}") from None

    def _path_of(self, key: bytes) -> str:
        return key_path(Key(*self.bucket, key), "redis")

    def _each(
        self, ask: Callable[[DumpClient, bytes], Awaitable[_Done]], keys: Sequence[bytes]
    ) -> list[tuple[bytes, _Done | DynamoError]]:
        """Call `ask` for each key. After one gets no answer, the rest fail without being sent."""
        done: list[tuple[bytes, _Done | DynamoError]] = []
        left = iter(keys)
        is_silent = False

        async def work(client: DumpClient) -> None:
            nonlocal is_silent
            for key in left:
                try:
                    if is_silent:
                        raise Unreachable(_NOT_SENT)
                    done.append((key, await ask(client, key)))
                except DynamoError as error:
                    is_silent |= isinstance(error, Unreachable | Lost | DeadlineExceeded)
                    done.append((key, error))

        async def run() -> None:
            async with self.new_client() as client:
                await asyncio.gather(*(work(client) for _ in range(KEYS_AT_ONCE)))

        asyncio.run(run())
        return done


def _pages(writes: Iterable[tuple[bytes, bytes]]) -> Iterator[list[tuple[bytes, Raw]]]:
    """Group encoded writes into pages, one for each request. A large write gets its own page."""
    page: list[tuple[bytes, Raw]] = []
    page_bytes = _FRAMING_BYTES
    for key, write in writes:
        size_bytes = len(key) + len(write) + _FRAMING_BYTES
        if page and page_bytes + size_bytes > PAGE_BYTES_MAX:
            yield page
            page = []
            page_bytes = _FRAMING_BYTES
        page.append((key, Raw(write)))
        page_bytes += size_bytes
    if page:
        yield page
