"""Reads a bucket's limits, and reads and writes Redis keys (see `core/bulk/transfers.py`)."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

import msgspec
from msgspec import Raw

from dynamo.client.answers import expect_status, is_not_found
from dynamo.client.bulk.pages import error_of_bulk_result
from dynamo.client.errors import BadAnswer, Lost, Unreachable
from dynamo.client.network.blocking import run_blocking
from dynamo.client.paths import Name, Quorum, bucket_path, key_path, name_bytes
from dynamo.client.requests import ClientRequest
from dynamo.client.sync_client import SyncBucketClient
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
from dynamo.features.dumps.commands.dump_requests import BlockingDumpClient, DumpClient
from dynamo.features.dumps.rules.contents import decode, encode

KEYS_AT_ONCE: Final = 8

_NOT_SENT: Final = "not sent, because an earlier request failed"
_FRAMING_BYTES: Final = 16  # encoding overhead of a page, and of each key in it


class TransferClient:
    """Sends one bucket's import and export requests. `objects` is its ordinary client."""

    def __init__(self, client: BlockingDumpClient, name: Name, bucket_type: Name) -> None:
        self.client = client
        self.objects = SyncBucketClient(client.bucket(name, bucket_type=bucket_type))
        self.bucket = Bucket(name_bytes(bucket_type), name_bytes(name))

    def read_limits(self) -> BucketLimits:
        """The bucket's limits and the cluster's current time, as a node reports them."""
        request = ClientRequest(method="GET", path=f"{bucket_path(self.bucket)}/limits")
        answer = run_blocking(self.client.send_request(request))
        expect_status(answer, 200, read=True)
        try:
            return msgspec.json.decode(answer.body, type=BucketLimits)
        except msgspec.DecodeError as error:
            raise BadAnswer(
                f"invalid bucket limits in the response: {error}", definite=True
            ) from None

    def read_redis_keys(
        self, keys: Sequence[bytes]
    ) -> list[tuple[bytes, RedisKey | DynamoError | None]]:
        """The value of each key; None if it is missing or not a Redis key.

        After one key gets no answer, the rest fail without being sent. The concurrent reads use an
        event loop rather than threads, so that Ctrl-C does not wait for them.
        """
        done: list[tuple[bytes, RedisKey | DynamoError | None]] = []
        left = iter(keys)
        is_silent = False

        async def work(client: DumpClient) -> None:
            nonlocal is_silent
            for key in left:
                try:
                    if is_silent:
                        raise Unreachable(_NOT_SENT)
                    done.append((key, await self._read(client, key)))
                except DynamoError as error:
                    is_silent |= isinstance(error, Unreachable | Lost | DeadlineExceeded)
                    done.append((key, error))

        async def run() -> None:
            async with DumpClient(self.client.urls) as client:
                await asyncio.gather(*(work(client) for _ in range(KEYS_AT_ONCE)))

        asyncio.run(run())
        return done

    async def _read(self, client: DumpClient, key: bytes) -> RedisKey | None:
        path = key_path(Key(*self.bucket, key), "redis")
        request = ClientRequest(method="GET", path=path, options=[("sloppy_quorum", False)])
        if is_not_found(answer := await client.send_request(request)):
            return None
        expect_status(answer, 200, read=True)
        try:
            return decode(answer.body, RedisKey)
        except BadRequest as error:
            raise BadAnswer(str(error), definite=True) from None

    def store_redis_keys(
        self, keys: Sequence[bytes], given: Callable[[bytes], RedisWrite], w: Quorum | None
    ) -> list[tuple[bytes, bool | DynamoError]]:
        """Store keys, and return whether each was stored.

        `given` is called just before a key is sent, so that a delay does not extend its TTL.
        """
        done: list[tuple[bytes, bool | DynamoError]] = []
        for page in _pages((key, encode(given(key))) for key in keys):
            try:
                done.extend(self._store(page, w))
            except DynamoError as error:  # each further page would fail too
                done.extend((key, error) for key, _ in page)
                unsent = error if error.definite else Unreachable(_NOT_SENT)
                done.extend((key, unsent) for key in keys[len(done) :])
                break
        return done

    def _store(
        self, page: list[tuple[bytes, Raw]], w: Quorum | None
    ) -> list[tuple[bytes, bool | DynamoError]]:
        path = f"{bucket_path(self.bucket)}/redis"
        options = [("w", w), ("dw", w)]
        request = ClientRequest(
            method="POST", path=path, options=options, body=encode(RedisWriteBatch(page))
        )
        answer = run_blocking(self.client.send_request(request))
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
