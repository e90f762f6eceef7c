"""Reads all keys of a bucket: it lists them first, and then reads them in bulk requests.

Both ask only primaries. Stand-ins would answer too, but lack what was written before an outage.
"""

import itertools
from collections.abc import Iterator
from functools import partial
from typing import IO, Final

from dynamo.client.paths import name_bytes
from dynamo.client.sync_client import SyncBucketClient
from dynamo.client.values import Found
from dynamo.commands.dump_requests import Progress
from dynamo.commands.printing import one_line
from dynamo.commands.transfer.retries import patiently
from dynamo.core.bulk import KEYS_MAX
from dynamo.core.reports.wording import many
from dynamo.errors import DynamoError

LISTING_S: Final = 3600.0


def list_into(spool: IO[bytes], bucket: SyncBucketClient) -> int:
    """Keep the keys of a bucket in a file, and count them. A list cannot wait for a slow reader."""
    count = 0
    for key in bucket.list_keys(timeout_s=LISTING_S, sloppy_quorum=False):
        spool.write(f"{name_bytes(key).hex()}\n".encode())
        count += 1
        if not count % 100_000:
            Progress.say(f"listing: {many(count, 'key')}")
    spool.seek(0)
    return count


def read_listed(
    spool: IO[bytes], bucket: SyncBucketClient, retry_s: float
) -> Iterator[tuple[bytes, Found]]:
    """Read the keys of `list_into`.

    Raises:
        DynamoError: one cannot be read.
    """
    while keys := [bytes.fromhex(line.decode()) for line in itertools.islice(spool, KEYS_MAX)]:
        for key, found in patiently(partial(bucket.get_each, sloppy_quorum=False), keys, retry_s):
            if isinstance(found, DynamoError):
                found.add_note(
                    f"The key {one_line(key.decode(errors='surrogateescape'))} cannot be read."
                )
                raise found
            yield key, found
