"""Stores the entries of a file: reads each page of keys, and writes with the contexts it read.

So an import replaces only what it has seen, and a concurrent write becomes a sibling. Pages are
stored in parallel, except those that share a key, so the lines of one key take effect in order.

Redis keys have no causal contexts. Each is stored by one update, which replaces or creates the key.
A large collection is stored by `large_keys.py`.
"""

import enum
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Final

from dynamo.client.bulk.writes import Put
from dynamo.client.options import PutOptions
from dynamo.client.paths import name_bytes
from dynamo.client.sync_client import SyncBucketClient
from dynamo.client.values import Context, Found, covers_no_write
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.bulk.bulk import check_metadata
from dynamo.core.bulk.transfers import ListElements, RedisWrite
from dynamo.core.encoding.codec import encode_context
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.expiry.ttl import TTL_S_MIN
from dynamo.core.values import Value, value_bytes
from dynamo.errors import BadRequest, DynamoError
from dynamo.features.dumps.commands.transfer.exporting import read_all_or_raise
from dynamo.features.dumps.commands.transfer.large_keys import LargeKeyTransfer
from dynamo.features.dumps.commands.transfer.pacing import UNLIMITED, ImportPacer
from dynamo.features.dumps.commands.transfer.records import ImportedValue, ImportEntry
from dynamo.features.dumps.commands.transfer.redis_values import as_http_body
from dynamo.features.dumps.commands.transfer.requests import TransferClient
from dynamo.features.dumps.commands.transfer.retries import retry_failed_items, with_item_results

PAGE_KEYS: Final = 500
PAGE_BYTES: Final = 2**20
PAGES_AT_ONCE: Final = 4
"""The most pages of keys that are stored in parallel.

Together their keys use about half of a node's default `requests_in_flight_max`.
"""

_EMPTY_CONTEXT: Final = Context(encode_context({}))


class ImportOutcome(enum.Enum):
    """The outcome of importing one key."""

    NEW = enum.auto()
    REPLACED = enum.auto()
    RESOLVED = enum.auto()  # it replaced siblings
    EQUAL = enum.auto()
    KEPT = enum.auto()  # the key has another value, which stays
    EXPIRED = enum.auto()


Done = tuple[ImportEntry, ImportOutcome | DynamoError]


class Importer:
    """Imports into one bucket."""

    def __init__(
        self,
        requests: TransferClient,
        options: PutOptions,
        *,
        replaces: bool,
        retry_s: float,
        pacer: ImportPacer = UNLIMITED,
    ) -> None:
        bucket = requests.objects
        if requests.bucket.bucket_type == REDIS_TYPE:  # only the file's plain objects are put
            options = options | PutOptions(as_object=True)
        # `pr=1`, because stand-in (fallback) nodes alone cannot tell whether a key exists.
        self._get = partial(bucket.get_each, pr=1)
        self._put = partial(_put_each, bucket, options)
        # The bucket's TTL jitter must not shift an absolute expiry time.
        self._put_without_jitter = partial(_put_each, bucket, options | PutOptions(ttl_jitter=0))
        self._put_returning = bucket.put_returning
        self._requests = requests
        self._options = options
        self._delete = with_item_results(
            partial(bucket.delete_many, w=options.get("w"), dw=options.get("dw"))
        )
        self.large = LargeKeyTransfer(requests, retry_s, pacer)
        self.pacer = pacer
        self._replaces = replaces
        self._retry_s = retry_s

    def run(self, entries: Iterable[ImportEntry], tell: Callable[[list[Done]], bool]) -> None:
        """Import, and pass each page's outcomes to `tell`, in order, until it returns False.

        Every page that was started is reported, even if `entries` raises.
        """
        at_work: deque[tuple[Sequence[bytes], Future[list[Done]]]] = deque()
        with ThreadPoolExecutor(PAGES_AT_ONCE) as threads:
            try:
                for page in group_into_pages(entries, self.pacer):
                    while len(at_work) == PAGES_AT_ONCE or not all(
                        page.keys().isdisjoint(keys) for keys, _ in at_work
                    ):
                        if not tell(at_work.popleft()[1].result()):
                            return
                    self.pacer.wait_to_send(len(page))
                    at_work.append((list(page), threads.submit(self._store, page)))
            finally:
                for _, outcomes in at_work:
                    tell(outcomes.result())

    def _store(self, page: dict[bytes, ImportEntry]) -> list[Done]:
        outcomes: dict[bytes, ImportOutcome | DynamoError] = {}
        puts: list[tuple[int, Put]] = []
        exact_puts: list[tuple[int, Put]] = []
        for_redis: list[bytes] = []
        large: list[tuple[bytes, ImportedValue, Found]] = []
        deletes: list[tuple[bytes, Context]] = []
        for key, found in retry_failed_items(self._get, list(page), self._retry_s):
            if isinstance(found, DynamoError):
                outcomes[key] = found
                continue
            now_s = time.time()
            siblings = [
                sibling for sibling in page[key].siblings if not _has_expired(sibling, now_s)
            ]
            if siblings and siblings[0].large is not None:
                large.append((key, siblings[0], found))
                continue
            outcomes[key] = self._outcome(siblings, found)
            if outcomes[key] not in (
                ImportOutcome.NEW,
                ImportOutcome.REPLACED,
                ImportOutcome.RESOLVED,
            ):
                continue
            context = found.context
            if context is not None and covers_no_write(context) and _has_tombstone(siblings):
                try:
                    context, siblings = self._create_for_tombstone(key, siblings, context)
                except DynamoError as failure:
                    outcomes[key] = failure
                    continue
            # All siblings are written with the same context, so they stay concurrent.
            for turn, sibling in enumerate(siblings):
                if sibling.value.deleted:
                    deletes.append((key, context or _EMPTY_CONTEXT))
                elif sibling.redis is not None:
                    for_redis.append(key)
                else:
                    put = Put(key, sibling.value, context, _ttl_s(sibling, now_s))
                    (puts if sibling.expires_at_s is None else exact_puts).append((turn, put))
        for request, some in ((self._put, puts), (self._put_without_jitter, exact_puts)):
            # A bulk request may contain a key only once. To keep requests full, send the first
            # sibling of every key, then the second, and so on.
            some.sort(key=lambda write: write[0])
            for put, error in retry_failed_items(request, [put for _, put in some], self._retry_s):
                if isinstance(error, DynamoError):
                    outcomes[name_bytes(put.key)] = error
        store = partial(
            self._requests.store_redis_keys,
            given=lambda key: self._write_of(page[key].siblings[0]),
            w=self._options.get("w"),
        )
        refused = []
        for key, stored in retry_failed_items(store, for_redis, self._retry_s):
            if isinstance(stored, DynamoError):
                outcomes[key] = stored
            elif not stored:
                refused.append(key)
        # These keys already exist. An earlier attempt of this import may have written them, so
        # compare their values.
        for key, found in retry_failed_items(self._get, refused, self._retry_s):
            is_equal = not isinstance(found, DynamoError) and _has_same_values(
                page[key].siblings, found
            )
            outcomes[key] = ImportOutcome.EQUAL if is_equal else ImportOutcome.KEPT
        deletes = [delete for delete in deletes if isinstance(outcomes[delete[0]], ImportOutcome)]
        for (key, _), error in retry_failed_items(self._delete, deletes, self._retry_s):
            if isinstance(error, DynamoError):
                outcomes[key] = error
        # Large collections go last: they can take minutes, which would outdate the TTLs above.
        for key, sibling, found in large:
            outcomes[key] = self._store_large(key, sibling, found)
        return [(entry, outcomes[key]) for key, entry in page.items()]

    def _create_for_tombstone(
        self, key: bytes, siblings: list[ImportedValue], missing: Context
    ) -> tuple[Context, list[ImportedValue]]:
        """Give a missing key its first value. Returns a context, and the siblings to write with it.

        With the default conflict policy, a delete with a missing key's context stores nothing. A
        tombstone can become a sibling only by replacing some version, so this writes one.

        Raises:
            DynamoError: the write failed.
        """
        first, *others = (sibling for sibling in siblings if not sibling.value.deleted)
        options = self._options
        if (ttl_s := _ttl_s(first, time.time())) is not None:
            options = options | PutOptions(ttl_s=ttl_s)

        def create(_keys: Sequence[bytes]) -> list[tuple[bytes, Found | DynamoError]]:
            try:
                return [(key, self._put_returning(key, first.value, context=missing, **options))]
            except DynamoError as error:
                return [(key, error)]

        [(_, stored)] = retry_failed_items(create, [key], self._retry_s)
        if isinstance(stored, DynamoError):
            raise stored
        if stored.context is None or len(stored.siblings) > 1:
            return missing, others  # the new context would replace another client's write
        return stored.context, siblings

    def _store_large(
        self, key: bytes, sibling: ImportedValue, found: Found
    ) -> ImportOutcome | DynamoError:
        def is_wanted() -> bool:
            return (
                self._replaces
                or not dict(read_all_or_raise(self._get, [key], self._retry_s))[key].siblings
            )

        assert sibling.large is not None
        try:
            if (self._replaces or not found.siblings) and self.large.store(
                key, sibling.large, found, self._left_s(sibling), is_wanted, replaces=self._replaces
            ):
                return self._outcome([sibling], found)
            is_equal = self.large.has_same_members(key, sibling.large)
        except DynamoError as error:
            return error
        return ImportOutcome.EQUAL if is_equal else ImportOutcome.KEPT

    def _left_s(self, sibling: ImportedValue) -> float | None:
        ttl_s = _ttl_s(sibling, time.time())
        return self._options.get("ttl_s") if ttl_s is None else ttl_s

    def _write_of(self, sibling: ImportedValue) -> RedisWrite:
        assert sibling.redis is not None
        ttl_s = self._left_s(sibling)
        left_ms = min(round(ttl_s * 1000), NEVER_MS) if ttl_s else None
        return RedisWrite(
            sibling.redis, left_ms, self._replaces, isinstance(sibling.redis, ListElements)
        )

    def _outcome(self, siblings: Sequence[ImportedValue], found: Found) -> ImportOutcome:
        if all(sibling.value.deleted for sibling in siblings):
            return ImportOutcome.EXPIRED
        if not found.siblings:
            return ImportOutcome.NEW
        if self._replaces:
            return ImportOutcome.REPLACED if len(found.siblings) == 1 else ImportOutcome.RESOLVED
        return ImportOutcome.EQUAL if _has_same_values(siblings, found) else ImportOutcome.KEPT


def _put_each(
    bucket: SyncBucketClient, options: PutOptions, puts: Sequence[Put]
) -> Iterator[tuple[Put, object]]:
    """Store values in bulk, or singly if they have too much metadata. Yields results and errors."""
    in_bulk = []
    singly = []
    for put in puts:
        try:
            check_metadata(put.value)
            in_bulk.append(put)
        except BadRequest:
            singly.append(put)
    yield from with_item_results(partial(bucket.put_many, **options))(in_bulk)
    for put in singly:
        own = options if put.ttl_s is None else options | PutOptions(ttl_s=put.ttl_s)
        try:
            bucket.put(put.key, put.value, context=put.context, **own)
        except DynamoError as error:
            yield put, error
        else:
            yield put, None


def group_into_pages(
    entries: Iterable[ImportEntry], pacer: ImportPacer = UNLIMITED
) -> Iterator[dict[bytes, ImportEntry]]:
    """Group entries into pages of distinct keys, of the size that suits `pacer`.

    If `entries` raises, the partial page is yielded before the error.
    """
    page: dict[bytes, ImportEntry] = {}
    size_bytes = 0
    keys_max = pacer.batch_size(PAGE_KEYS)
    try:
        for entry in entries:
            if len(page) == keys_max or size_bytes >= PAGE_BYTES or entry.key in page:
                yield page
                page = {}
                size_bytes = 0
            page[entry.key] = entry
            size_bytes += sum([value_bytes(sibling.value) for sibling in entry.siblings])
            size_bytes += PAGE_BYTES * any(sibling.large for sibling in entry.siblings)
    except DynamoError:
        yield page
        raise
    yield page


def _has_same_values(siblings: Sequence[ImportedValue], found: Found) -> bool:
    return _bodies(found.siblings) == _bodies(map(_as_read, siblings))


def _as_read(sibling: ImportedValue) -> Value:
    """The value as a read would show it."""
    if sibling.redis is None or isinstance(sibling.redis, bytes):
        return sibling.value
    return Value(body=as_http_body(sibling.redis)[1])


def _bodies(values: Iterable[Value]) -> Counter[bytes | None]:
    return Counter(None if value.deleted else value.body for value in values)


def _has_tombstone(siblings: Sequence[ImportedValue]) -> bool:
    return any(sibling.value.deleted for sibling in siblings)


def _has_expired(sibling: ImportedValue, now_s: float) -> bool:
    return sibling.expires_at_s is not None and sibling.expires_at_s - now_s < TTL_S_MIN


def _ttl_s(sibling: ImportedValue, now_s: float) -> float | None:
    if sibling.expires_at_s is None:
        return sibling.ttl_s
    return max(round(sibling.expires_at_s - now_s, 3), TTL_S_MIN)
