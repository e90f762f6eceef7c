"""Fetches the pages of a dump, in the order in which they are written.

If the cluster has never committed a transaction, that is the order of the ring. Otherwise the
bucket types that support transactions are deferred to a second pass (`whole_transactions.py`).
"""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractContextManager
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from dynamo.features.dumps.commands.page_source import PageSource
from dynamo.features.dumps.commands.page_spool import PageSpool
from dynamo.features.dumps.commands.whole_transactions import (
    DumpMustRestart,
    PartialTransactions,
    TrackedPass,
)
from dynamo.features.dumps.rules.bucket_entries import transactional_types_of
from dynamo.features.dumps.rules.contents import DumpCursor, DumpGaps, DumpPage

PASSES_MAX: Final = 3

SILENCE_S_MAX: Final = 30.0
"""An empty page follows at this interval, so that a restore from a pipe renews its lease."""

_MAY_SPLIT: Final = DumpGaps(may_split_transactions=True)


class TransactionsBegan(DumpMustRestart):
    """Keys were written to the dump as they were read, and a transaction may have changed them."""

    def __init__(self) -> None:
        super().__init__("transactions may have changed keys that were already dumped")


async def fetch_pages(
    source: PageSource,
    cursor: DumpCursor,
    *,
    defers: bool,
    new_spool: Callable[[], AbstractContextManager[PageSpool]],
    warn: Callable[[str], None],
) -> AsyncGenerator[DumpPage, None]:
    """Yield the pages after `cursor`. With `defers`, earlier pages have no transactional keys.

    Raises:
        DumpMustRestart: the pages so far are of no use.
        PartialTransactions: it could hold part of a transaction, and is not `best_effort`.
    """
    header = source.header
    if not defers:
        async for page in source.read_pages(source.request, cursor):
            if not page.has_transactions:
                yield page
            elif source.request.best_effort:
                yield _as_stored(page, gaps=_MAY_SPLIT.union(page.gaps))
            else:
                raise TransactionsBegan
        return
    deferred_types = transactional_types_of(header)
    deferred = DumpCursor(header.partitions - 1, is_deferred=True)
    if others := [name for name in source.request.bucket_types if name not in deferred_types]:
        async for page in source.read_pages(replace(source.request, bucket_types=others), cursor):
            if page.cursor.partition < header.partitions:
                yield _as_stored(page, cursor=DumpCursor(), first_pass=page.cursor)
            else:
                yield _as_stored(page, cursor=deferred)
    for passes in range(1, PASSES_MAX + 1):
        with new_spool() as spool:
            tracked = TrackedPass(source, deferred_types, spool)
            reading = asyncio.create_task(tracked.run())
            try:
                while not (await asyncio.wait([reading], timeout=SILENCE_S_MAX))[0]:
                    yield DumpPage([], [], deferred)
                await reading
            except PartialTransactions as error:
                if passes == PASSES_MAX or not error.may_be_repeated:
                    raise
                warn(f"{error.reason}; reading the keys of transactions again")
                continue
            finally:
                reading.cancel()
                await asyncio.gather(reading, return_exceptions=True)
            if tracked.problem:
                warn(f"warning: {tracked.problem}")
            for page in tracked.current_pages():
                yield _as_stored(page, cursor=deferred)
            gaps = _MAY_SPLIT if tracked.problem else UNSET
            yield DumpPage([], [], DumpCursor(header.partitions), gaps=gaps)
            return


def _as_stored(page: DumpPage, **changes: object) -> DumpPage:
    return replace(page, locked=UNSET, has_transactions=UNSET, **changes)
