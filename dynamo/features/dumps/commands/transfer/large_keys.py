"""Exports and imports collections that are too large for one request.

A collection is read in pages. It is stored as `dynamo restore` does it: first its chunks, then the
root record that points to them.
"""

import secrets
import tempfile
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final, Literal, TypeVar

import msgspec

from dynamo.client.answers import expect_status, is_not_found
from dynamo.client.errors import BadAnswer, Denied
from dynamo.client.network.blocking import run_blocking
from dynamo.client.paths import key_path
from dynamo.client.requests import ClientRequest
from dynamo.client.values import Found
from dynamo.commands.progress import ProgressLine
from dynamo.core.bulk.transfers import RedisKey, RedisValue
from dynamo.core.chunks.heads import root_chunk_ids_in_siblings
from dynamo.core.datatypes.as_objects import SUMMARY_TYPE
from dynamo.core.datatypes.content import Content, ContentNode, ExpiryDot
from dynamo.core.datatypes.members.chunked import ChunkedMembers
from dynamo.core.datatypes.versions import DatatypeVersion, encode_version
from dynamo.core.dumps.verdicts import Outcome
from dynamo.core.encoding.codec import decode_context, encode_siblings, encode_value
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.ids import ACTOR_BYTES, Actor, Dot, Key, encode_key
from dynamo.core.reports.wording import pluralize
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import BadRequest, NotPresent
from dynamo.features.dumps.commands.transfer.collection_spool import (
    SpooledCollection,
    spool_collection,
)
from dynamo.features.dumps.commands.transfer.pacing import UNLIMITED, ImportPacer
from dynamo.features.dumps.commands.transfer.redis_values import as_record_value
from dynamo.features.dumps.commands.transfer.requests import TransferClient
from dynamo.features.dumps.rules.contents import (
    IMPORT_ORIGIN,
    PAGE_KEYS_MAX,
    CollectionChunkBatch,
    RestorePageRequest,
)

_PIECE_BYTES: Final = 2**20
_SHOWN_KEY_CHARS_MAX: Final = 30


class _DatatypePage(msgspec.Struct):
    type: str
    value: msgspec.Raw
    continuation: str | None = None


_P = TypeVar("_P", RedisKey, _DatatypePage)


def is_large_collection(found: Found) -> bool:
    """Whether a read returned only a size summary, because the collection is too large."""
    return any(value.content_type == SUMMARY_TYPE for value in found.siblings)


class LargeKeyTransfer:
    """Transfers the large collections of one bucket. Requests are retried for up to `retry_s`."""

    def __init__(
        self, requests: TransferClient, retry_s: float, pacer: ImportPacer = UNLIMITED
    ) -> None:
        self._pacer = pacer
        self._requests = requests
        self._retry_s = retry_s

    def has_same_members(self, key: bytes, collection: SpooledCollection) -> bool:
        """Whether the Redis key `key` in the cluster has exactly the members of `collection`."""
        try:
            held = spool_collection(
                page for page in self._redis_pages(key) if not isinstance(page, bytes)
            )
        except NotPresent:
            return False
        return held is not None and held.equals(collection)

    def read_pages(self, key: bytes, *, is_redis: bool) -> Iterator[tuple[int, Value]]:
        """Yield each page of a large collection as (total number of pages, page).

        Yields nothing if the key is deleted while it is read.
        """
        pages = map(as_record_value, filter(None, self._redis_pages(key)))
        written: list[tuple[str, int]] = []
        with tempfile.TemporaryFile() as spool:
            try:
                for page in pages if is_redis else self._datatype_pages(key):
                    # The key was replaced by another type, so drop the earlier pages.
                    if written and page.content_type != written[0][0]:
                        written.clear()
                        spool.seek(0)
                    written.append((page.content_type, spool.write(page.body)))
            except NotPresent:
                return
            spool.seek(0)
            for content_type, size_bytes in written:
                yield len(written), Value(body=spool.read(size_bytes), content_type=content_type)

    def store(
        self,
        key: bytes,
        collection: SpooledCollection,
        found: Found,
        ttl_s: float | None,
        is_wanted: Callable[[], bool],
        *,
        replaces: bool,
    ) -> bool:
        """Store a large collection, replacing the versions in `found`.

        It is one write, by a new actor id that is never used again. Sending the chunks can take
        minutes, so the collection's root record is sent only if `is_wanted()` is still true then.
        Returns whether the collection was stored. Without `replaces`, it is not stored if a
        client has created the key meanwhile.
        """
        progress = ProgressLine(f"importing {_quote(key)}")
        dot = Dot(Actor(secrets.token_bytes(ACTOR_BYTES)), 1)
        now_ms = self._requests.read_limits().time_ms
        members = ChunkedMembers(collection.kind, collection.build_tries(dot, now_ms))
        incarnation = Content(collection.kind, ContentNode((), members), now_ms)
        if ttl_s:
            incarnation.expires_at_ms = min(now_ms + round(1000 * ttl_s), NEVER_MS)
            incarnation.named_by = ExpiryDot(*dot, now_ms)
        replaced = dict(decode_context(found.context.token)) if found.context else {}
        head = encode_version(
            DatatypeVersion({**replaced, dot.actor: dot.counter}, [incarnation], 3), now_ms
        )
        state = EMPTY.write(dot.actor, encode_value(head), replaced, 0)
        encoded = encode_key(Key(*self._requests.bucket, key))
        roots = root_chunk_ids_in_siblings(state)

        total = collection.count_chunks(roots)
        batches = _with_progress(_pieces(collection.chunks(roots), self._pacer), total, progress)
        pieces = (
            CollectionChunkBatch(encoded, roots, chunks, is_first=not at)
            for at, chunks in enumerate(batches)
        )
        last = RestorePageRequest(
            IMPORT_ORIGIN, [encoded], [encode_siblings(state)], undelete=True, replace=replaces
        )
        try:
            for piece in pieces:
                self._restore(RestorePageRequest(IMPORT_ORIGIN, [], [], pieces=[piece]))
            return is_wanted() and self._restore(last) != ["conflict"]
        except Denied as error:
            raise BadRequest(
                f"importing a large collection requires the same grants as a restore: {error}"
            ) from None

    def _restore(self, page: RestorePageRequest) -> list[Outcome]:
        client = self._requests.client
        post = partial(client.post, "/admin/restore/pages", page, list[Outcome])
        return run_blocking(client.retry(lambda _has_failed: post(), self._retry_s))

    def _redis_pages(self, key: bytes) -> Iterator[RedisValue]:
        for page in self._pages(key, "redis", partial(msgspec.msgpack.decode, type=RedisKey)):
            yield page.typed_value

    def _datatype_pages(self, key: bytes) -> Iterator[Value]:
        for page in self._pages(key, "datatypes", partial(msgspec.json.decode, type=_DatatypePage)):
            yield Value(body=bytes(page.value), content_type=f"application/riak_{page.type}")

    def _pages(
        self, key: bytes, resource: Literal["redis", "datatypes"], parse: Callable[[bytes], _P]
    ) -> Iterator[_P]:
        """Read a collection page by page. Raises `NotPresent` if the key is gone."""
        client = self._requests.client
        path = key_path(Key(*self._requests.bucket, key), resource)

        async def ask(continuation: str, _has_failed: bool) -> _P:
            options = [("sloppy_quorum", False), ("continuation", continuation)]
            request = ClientRequest(method="GET", path=path, options=options)
            if is_not_found(answer := await client.send_request(request)):
                raise NotPresent("the key no longer exists")
            expect_status(answer, 200, read=True)
            try:
                return parse(answer.body)
            except msgspec.DecodeError as error:
                raise BadAnswer(
                    f"invalid page of members in the response: {error}", definite=True
                ) from None

        progress = ProgressLine(f"reading {_quote(key)}")
        page_count = 0
        continuation: str | None = "0"
        while continuation is not None:
            self._pacer.wait_to_send(1)
            page = run_blocking(client.retry(partial(ask, continuation), self._retry_s))
            yield page
            continuation = page.continuation
            page_count += 1
            progress.show(pluralize(page_count, "page"))


def _quote(key: bytes) -> str:
    """A key's escaped name, short enough for a progress line."""
    name = repr(key.decode(errors="surrogateescape"))
    return name if len(name) <= _SHOWN_KEY_CHARS_MAX else f"{name[:_SHOWN_KEY_CHARS_MAX]}..."


def _with_progress(
    batches: Iterable[list[bytes]], total: int, progress: ProgressLine
) -> Iterator[list[bytes]]:
    sent = 0
    for chunks in batches:
        yield chunks
        sent += len(chunks)
        progress.show(f"{sent:,} of {pluralize(total, 'chunk')}")


def _pieces(chunks: Iterator[bytes], pacer: ImportPacer) -> Iterator[list[bytes]]:
    """Group chunks into requests. Each chunk counts as one key towards the rate limit."""
    piece: list[bytes] = []
    size_bytes = 0
    for data in chunks:
        if size_bytes >= _PIECE_BYTES or len(piece) == pacer.batch_size(PAGE_KEYS_MAX):
            pacer.wait_to_send(len(piece))
            yield piece
            piece = []
            size_bytes = 0
        piece.append(data)
        size_bytes += len(data)
    pacer.wait_to_send(len(piece))
    yield piece
