"""The three passes of `dynamo import --from`: a dry run, the import, and a comparison.

Each pass reads all keys of the source again, so no keys are kept between passes. The source is
examined before and after them, because a comparison cannot notice keys that it never reads.
"""

import itertools
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from functools import partial
from typing import Final, NamedTuple

import click

from dynamo.client.sync_client import SyncBucketClient
from dynamo.client.values import Found
from dynamo.commands.printing import escape_unprintable
from dynamo.commands.progress import ProgressLine
from dynamo.core.buckets.property_settings import DATABASES, REDIS_TYPE
from dynamo.core.bulk.transfers import BucketLimits
from dynamo.core.datatypes.updates import MEMBERS_MAX
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.ids import KEY_BYTES_MAX
from dynamo.core.reports.wording import pluralize
from dynamo.features.dumps.commands.dump_requests import BlockingDumpClient
from dynamo.features.dumps.commands.transfer import redis_values
from dynamo.features.dumps.commands.transfer.collection_spool import SpooledCollection
from dynamo.features.dumps.commands.transfer.exporting import (
    LISTING_S,
    read_all_or_raise,
    read_spooled_keys,
    spool_keys,
)
from dynamo.features.dumps.commands.transfer.from_redis.discovery import (
    SourceTopology,
    TopologyDiscovery,
)
from dynamo.features.dumps.commands.transfer.from_redis.server import SourceError
from dynamo.features.dumps.commands.transfer.from_redis.source import (
    TOO_LARGE,
    SourceKey,
    SourceReader,
    UnimportableKey,
)
from dynamo.features.dumps.commands.transfer.from_redis.url import parse_url
from dynamo.features.dumps.commands.transfer.importer import Importer, group_into_pages
from dynamo.features.dumps.commands.transfer.pacing import UNLIMITED
from dynamo.features.dumps.commands.transfer.records import ImportedValue, ImportEntry
from dynamo.features.dumps.commands.transfer.requests import TransferClient
from dynamo.features.dumps.commands.transfer.summary import ImportSummary, key_text

EXPIRY_SLACK_S: Final = 5.0
"""The tolerance when the expiry times of source and copy are compared.

A copied TTL starts only when the write reaches the cluster, so the copy expires a little later.
"""

_NAMED_MAX: Final = 5
_REASONS_MAX: Final = 50
_EXPIRING_FIELDS: Final = "a hash with expiring fields"


class TargetDatabase(NamedTuple):
    """The database that receives the keys of one source database."""

    name: str
    bucket: SyncBucketClient
    importer: Importer


class KeysByReason:
    """Counts keys by reason, and keeps the first few names for each reason."""

    def __init__(self) -> None:
        self.count = 0
        self._by_reason: dict[str, tuple[int, list[str]]] = {}

    def add(self, database: int, key: bytes, why: str) -> None:
        """Count a key."""
        self.count += 1
        reason = f"database {database}, {why}"
        if reason not in self._by_reason and len(self._by_reason) >= _REASONS_MAX:
            reason = "other reasons"
        count, names = self._by_reason.get(reason, (0, []))
        if count < _NAMED_MAX:
            names.append(key_text(key))
        self._by_reason[reason] = count + 1, names

    def print_counts(self, heading: str) -> None:
        """Print the heading, and each reason with its key count and examples; nothing if empty."""
        if self.count:
            _say(f"{heading}:")
        for reason, (count, names) in self._by_reason.items():
            more = ", ..." if count > len(names) else ""
            _say(f"  {reason}: {pluralize(count, 'key')} ({', '.join(names)}{more})")


class RedisMigration:
    """Checks, copies and compares the keys of one source Redis."""

    def __init__(
        self,
        source: SourceReader,
        sizes: dict[int, int],
        targets: dict[int, TargetDatabase],
        limits: BucketLimits,
        retry_s: float,
    ) -> None:
        """`sizes` (key counts) and `targets` are keyed by the number of the source database.

        A source database without a target is not copied.
        """
        self._source = source
        self._sizes = sizes
        self._total = sum(sizes.values())
        self._targets = targets
        self._limits = limits
        self._retry_s = retry_s

    def dry_run(self, name: str) -> int:
        """Check all source keys. Returns how many cannot be imported, or only in part."""
        unfit = KeysByReason()
        sketches = KeysByReason()
        partly = KeysByReason()
        count = 0
        for database, entries in self._databases("checking", unfit, partly):
            for entry in entries:
                count += 1
                if entry.siblings[0].value.body.startswith(b"HYLL"):
                    sketches.add(database, entry.key, "a HyperLogLog")
        self._total = count + unfit.count
        _say(f"{pluralize(count, 'key')} from {name} can be imported")
        sketches.print_counts(
            "these keys are imported as strings, because PFCOUNT is not supported"
        )
        partly.print_counts(
            "these keys are imported without their field TTLs, because HEXPIRE is not supported"
        )
        unfit.print_counts(f"{pluralize(unfit.count, 'key')} cannot be imported")
        return unfit.count + partly.count

    def copy_keys(self) -> None:
        """Copy the source's keys into the cluster. Stops after a page in which a key has failed."""
        summary = ImportSummary(0)
        try:
            for database, entries in self._databases("importing", KeysByReason(), KeysByReason()):
                if target := self._targets.get(database):
                    target.importer.run(entries, summary.add)
                if summary.failed:
                    raise click.ClickException(summary.failure_message())
        finally:
            for line in summary.lines():
                _say(line)

    def compare_keys(self, *, allows_unfit: bool) -> int:
        """Compare source and cluster. Returns how many source keys are missing or different."""
        differing = KeysByReason()
        further = KeysByReason()
        equal = 0
        unfit, partly = (KeysByReason(), KeysByReason()) if allows_unfit else (differing, differing)
        for database, entries in self._databases("comparing", unfit, partly):
            pacer = (
                self._targets[database].importer.pacer if database in self._targets else UNLIMITED
            )
            for page in filter(None, group_into_pages(entries, pacer)):
                pacer.wait_to_send(len(page))
                read = partial(self._targets[database].bucket.get_each, sloppy_quorum=False)
                began_s = time.time()
                for key, found in read_all_or_raise(read, list(page), self._retry_s):
                    holds = partial(self._targets[database].importer.large.has_same_members, key)
                    if why := _difference(
                        page[key].siblings[0], found, holds, began_s, time.time()
                    ):
                        differing.add(database, key, why)
                    else:
                        equal += 1
        for database, target in self._targets.items():
            with tempfile.TemporaryFile() as spool:
                spool_keys(spool, target.bucket)
                for keys in read_spooled_keys(spool):
                    for key in self._source.find_missing_keys(database, keys):
                        further.add(database, key, "only in this cluster")
        _say(f"compared: {pluralize(equal, 'key is', 'keys are')} equal")
        if allows_unfit:
            partly.print_counts("the fields of these keys no longer expire")
        further.print_counts(
            f"found {pluralize(further.count, 'key')} not present in Redis (an import never"
            " deletes keys)"
        )
        differing.print_counts(pluralize(differing.count, "key differs", "keys differ"))
        return differing.count

    def _databases(
        self, doing: str, unfit: KeysByReason, partly: KeysByReason
    ) -> Iterator[tuple[int, Iterator[ImportEntry]]]:
        """Each source database's number, with its keys as import entries.

        Keys that cannot be imported are counted in `unfit` instead. Hashes that would lose the
        expiries of their fields are yielded, and also counted in `partly`.
        """
        total = self._total or 1
        counted = itertools.count(1)
        progress = ProgressLine(doing, total)

        def entries(database: int) -> Iterator[ImportEntry]:
            for held in map(
                self._chunked_if_too_large, self._source.scan_keys(database, self._limits)
            ):
                count = next(counted)
                progress.update(min(count, total), count)
                if isinstance(held, UnimportableKey):
                    unfit.add(database, *held)
                elif why := self._why_unfit(database, held):
                    unfit.add(database, held.key, why)
                else:
                    if held.has_expiring_fields:
                        partly.add(database, held.key, _EXPIRING_FIELDS)
                    value = redis_values.as_record_value(held.value)
                    sibling = ImportedValue(
                        value, held.expires_at_s, redis=held.value, large=held.large
                    )
                    yield ImportEntry(0, held.key, [sibling])

        return ((database, entries(database)) for database in self._sizes)

    def _chunked_if_too_large(
        self, held: SourceKey | UnimportableKey
    ) -> SourceKey | UnimportableKey:
        """Convert a collection to a chunked one if it was read whole but exceeds the size limit."""
        if isinstance(held, UnimportableKey) or held.large or isinstance(held.value, bytes):
            return held
        fits = redis_values.stored_bytes_max(held.value) <= self._limits.object_bytes_max
        if fits or not self._limits.allows_large_collections:
            return held
        return held._replace(large=SpooledCollection(held.value))

    def _why_unfit(self, database: int, held: SourceKey) -> str | None:
        if database not in self._targets:
            return "only databases 0 to 15 are supported"
        if not 0 < len(held.key) <= KEY_BYTES_MAX:
            return f"a key name that is empty or longer than {KEY_BYTES_MAX} bytes"
        if held.large is not None:
            return (
                TOO_LARGE if held.large.member_bytes_max > self._limits.object_bytes_max else None
            )
        if not isinstance(held.value, bytes) and len(held.value) > MEMBERS_MAX:
            return f"more than {MEMBERS_MAX} members"
        if redis_values.stored_bytes_max(held.value) > self._limits.object_bytes_max:
            return TOO_LARGE
        return None


def _difference(
    theirs: ImportedValue,
    found: Found,
    holds: Callable[[SpooledCollection], bool],
    began_s: float,
    ended_s: float,
) -> str | None:
    """How an imported key differs from its source, or None.

    The imported key was read between `began_s` and `ended_s`.
    """
    at_s = theirs.expires_at_s
    if not found.exists:
        return (
            None
            if at_s is not None and at_s < ended_s + EXPIRY_SLACK_S
            else "missing from this cluster"
        )
    assert theirs.redis is not None
    value = found.siblings[0]
    shown = redis_values.as_http_body(theirs.redis)
    is_equal = holds(theirs.large) if theirs.large else (value.content_type, value.body) == shown
    if len(found.siblings) > 1 or not is_equal:
        return "different value"
    ttl_s = found.ttls_s[0]
    if at_s is None or ttl_s is None:
        is_same = at_s is ttl_s
    else:
        since_s = min(at_s, NEVER_MS / 1000) - ttl_s
        is_same = began_s - EXPIRY_SLACK_S <= since_s <= ended_s + EXPIRY_SLACK_S
    return None if is_same else "different expiry"


def _say(line: str) -> None:
    ProgressLine.print_message(line, err=False)


def _warn(text: str) -> None:
    ProgressLine.print_message(f"Warning: {escape_unprintable(text)}")


def _warn_of_empty_database(source: SourceReader, named: int) -> None:
    with suppress(SourceError):  # the login may be restricted to one database
        if used := ", ".join(map(str, source.estimate_key_counts(None))):
            _warn(f"database {named} is empty. Databases with keys: {used}")


def _require_complete_source(topology: SourceTopology, outcome: str, *, allows_gaps: bool) -> None:
    if topology.gaps and not (allows_gaps and topology.shards):
        insist = (
            " To import the available data anyway, pass --allow-incomplete."
            if topology.shards
            else ""
        )
        gaps = (f"  {escape_unprintable(gap).rstrip('.')}." for gap in topology.gaps)
        raise click.ClickException(
            "\n".join(["the source is missing data:", *gaps, outcome + insist])
        )
    for text in (*topology.gaps, *topology.warnings):
        _warn(text)


def _require_empty_destination(targets: Iterable[TargetDatabase], *, is_dry: bool) -> None:
    """Refuse databases that have keys, since an import cannot tell which side deleted a key."""
    used = [f"database {target.name}" for target in targets if _has_keys(target.bucket)]
    if not used:
        return
    problem = (
        f"this cluster already has keys in {', '.join(used)}. An import would keep those that Redis"
        " has since deleted, and bring back those that were deleted here, such as ended sessions."
        " If the keys are only copies from an earlier import, remove them with FLUSHDB in this"
        " cluster. To keep them, pass --merge."
    )
    if not is_dry:
        raise click.ClickException(f"{problem} Nothing was imported.")
    _warn(problem)


def _has_keys(bucket: SyncBucketClient) -> bool:
    for _ in bucket.list_keys(timeout_s=LISTING_S, sloppy_quorum=False):
        return True
    return False


def import_from_redis(
    text: str,
    database: str | None,
    client: BlockingDumpClient,
    importer: Callable[[TransferClient], Importer],
    *,
    is_dry: bool,
    skips_unfit: bool,
    allows_gaps: bool,
    merges: bool,
    retry_s: float,
) -> None:
    """Import the Redis databases at the URL `text`, each into the database of the same number.

    If `database` is given, the URL must name one database, which is imported into that one.
    """
    url = parse_url(text)
    for warning in url.warnings:
        _warn(warning)
    names = [name.decode() for _, name in DATABASES]
    if database is not None and (database not in names or url.database is None):
        raise click.UsageError(
            "with --from, BUCKET must be a database number from 0 to 15, and the URL must specify"
            " the source database"
        )
    limits = TransferClient(client, names[0], REDIS_TYPE).read_limits()
    if not limits.is_redis_database:
        raise click.ClickException(
            "this cluster cannot store Redis keys, because it has a user-defined bucket type named"
            " redis; activate that type and set its sloppy_quorum to false"
        )
    with closing(TopologyDiscovery(url)) as discovery:
        before = discovery.discover_topology()
        _require_complete_source(before, "Nothing was imported.", allows_gaps=allows_gaps)
        source = SourceReader(before.shards, _warn)
        sizes = source.estimate_key_counts(url.database)
        targets = {}
        if url.database is not None and not sizes[url.database]:
            _warn_of_empty_database(source, url.database)
        for number in sizes:
            if (name := database or str(number)) in names:
                requests = TransferClient(client, name, REDIS_TYPE)
                targets[number] = TargetDatabase(name, requests.objects, importer(requests))
        if not merges:
            _require_empty_destination(targets.values(), is_dry=is_dry)
        migration = RedisMigration(source, sizes, targets, limits, retry_s)
        if migration.dry_run(escape_unprintable(before.name)) and not skips_unfit:
            raise click.ClickException(
                "Nothing was imported. To import the supported keys, pass --skip-unsupported."
            )
        if is_dry:
            return
        repeat = (
            "import again with --replace"
            if merges
            else "import again, after removing the imported keys with FLUSHDB in this cluster"
        )
        migration.copy_keys()
        if migration.compare_keys(allows_unfit=skips_unfit):
            raise click.ClickException(
                "The comparison found differences. If Redis is still in use, stop its writers and"
                f" {repeat}."
            )
        after = discovery.discover_topology()
        _require_complete_source(after, f"Then {repeat}.", allows_gaps=allows_gaps)
        if (after.shards, after.runs) != (before.shards, before.runs):
            raise click.ClickException(
                "Redis restarted, failed over or was resharded during the import, so keys may be"
                f" missing. You must {repeat}."
            )
        if missed := source.estimate_key_counts(url.database).keys() - sizes.keys():
            raise click.ClickException(
                f"Redis is still in use: database {min(missed)} received its first keys during the"
                f" import and was skipped. Stop its writers and {repeat}."
            )
