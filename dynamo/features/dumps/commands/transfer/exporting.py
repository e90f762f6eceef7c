"""Reads all keys of a bucket: it lists them first, and then reads them in bulk requests.

The listing and the reads ask only primaries, since stand-ins lack what was written before an
outage.
"""

import itertools
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import IO, Final, TypeVar

from dynamo.client.errors import Denied
from dynamo.client.paths import name_bytes
from dynamo.client.sync_client import SyncBucketClient
from dynamo.client.values import Found
from dynamo.commands.printing import as_one_line
from dynamo.commands.progress import ProgressLine
from dynamo.core.bulk.bulk import KEYS_MAX
from dynamo.core.expiry.ttl import lifetime_of
from dynamo.core.reports.wording import pluralize
from dynamo.errors import DynamoError
from dynamo.features.dumps.commands.transfer.large_keys import is_large_collection
from dynamo.features.dumps.commands.transfer.redis_values import (
    as_record_value,
    has_ambiguous_escape,
)
from dynamo.features.dumps.commands.transfer.requests import TransferClient
from dynamo.features.dumps.commands.transfer.retries import retry_failed_items

LISTING_S: Final = 3600.0
_EXACT_KEYS_MAX: Final = 32  # keys held in memory at once; each may be large

_T = TypeVar("_T")


def spool_keys(spool: IO[bytes], bucket: SyncBucketClient, prefix: str | None = None) -> int:
    """Write a bucket's keys to the file `spool`, and return their number.

    The keys go to a file first, because a streamed listing times out if it is consumed slowly.
    """
    count = 0
    for key in bucket.list_keys(prefix=prefix, timeout_s=LISTING_S, sloppy_quorum=False):
        spool.write(f"{name_bytes(key).hex()}\n".encode())
        count += 1
        if not count % 100_000:
            ProgressLine.print_message(f"listing: {pluralize(count, 'key')}")
    spool.seek(0)
    return count


def read_spooled_keys(spool: IO[bytes]) -> Iterator[list[bytes]]:
    """Read back the keys that `spool_keys` spooled, in pages of one bulk request each."""
    while keys := [bytes.fromhex(line.decode()) for line in itertools.islice(spool, KEYS_MAX)]:
        yield keys


def may_have_default_ttl(bucket: SyncBucketClient) -> bool:
    """Whether the bucket has a default TTL; True if the user may not read its properties."""
    try:
        return bool(lifetime_of(bucket.properties()).ttl_s)
    except Denied:
        return True


def read_spooled_values(
    spool: IO[bytes], bucket: SyncBucketClient, database: TransferClient | None, retry_s: float
) -> Iterator[tuple[bytes, Found]]:
    """Yield each key that `spool_keys` spooled, with its value.

    `database` is None unless the bucket is a Redis database.

    Raises:
        DynamoError: a key cannot be read.
    """
    read = partial(bucket.get_each, sloppy_quorum=False)
    for keys in read_spooled_keys(spool):
        inexact = []
        large = []
        for key, found in read_all_or_raise(read, keys, retry_s):
            if is_large_collection(found):
                large.append(key)
            elif database and len(found.siblings) == 1 and has_ambiguous_escape(found.siblings[0]):
                inexact.append(key)
            else:
                yield key, found
        while database and (some := inexact[:_EXACT_KEYS_MAX]):
            del inexact[:_EXACT_KEYS_MAX]
            for key, held in read_all_or_raise(database.read_redis_keys, some, retry_s):
                if held is None:  # deleted since, or a plain object
                    yield key, bucket.get(key, sloppy_quorum=False)
                else:
                    ttl_s = None if held.left_ms is None else held.left_ms / 1000
                    yield (
                        key,
                        Found(
                            siblings=(as_record_value(held.typed_value),),
                            context=None,
                            ttls_s=(ttl_s,),
                        ),
                    )
        # Exporting a large collection can take minutes, which would outdate the TTLs of the keys
        # that were read with it. So large collections come last, and each is read again by itself.
        for key in large:
            yield from read_all_or_raise(read, [key], retry_s)


def read_all_or_raise(
    read: Callable[[Sequence[bytes]], Iterable[tuple[bytes, _T | DynamoError]]],
    keys: Sequence[bytes],
    retry_s: float,
) -> Iterator[tuple[bytes, _T]]:
    """Each key with the result of `read`. Raises if a key still fails after retries."""
    for key, found in retry_failed_items(read, keys, retry_s):
        if isinstance(found, DynamoError):
            found.add_note(
                f"Could not read the key {as_one_line(key.decode(errors='surrogateescape'))}."
            )
            raise found
        yield key, found
