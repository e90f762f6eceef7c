"""Finds keys with siblings and hidden concurrent writes, for the report after a heal."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

from dynamo.client.buckets import BucketClient
from dynamo.client.client import Client
from dynamo.client.conflicts import why_no_conflicts
from dynamo.client.reports import parse_report
from dynamo.core.reports.bucket_types import TypeList, TypeStatus
from dynamo.core.reports.hidden_writes import HiddenWrites
from dynamo.core.reports.wording import pluralize
from dynamo.errors import DynamoError

LOAD_BUCKET: Final = "demo-load"
"""The bucket for the demo page's generated load."""

LIST_BUCKET: Final = "shared-list"
"""The bucket of the demo's shared list."""

_SKIPPED_BUCKETS: Final = {
    LOAD_BUCKET: "The background load resolves its own conflicts.",
    LIST_BUCKET: "The shared list marks its own conflicts.",
}
"""The buckets whose applications merge siblings, and what the report says about each."""

_SEARCH_S_MAX: Final = 15.0
_BUCKETS_AT_ONCE: Final = 8
_NAMED_MAX: Final = 5


@dataclass
class _Findings:
    """The result of a search. A count of 0 means "none" only if `why_incomplete` is empty."""

    outage: str
    count: int = 0
    named: list[str] = field(default_factory=list)
    skipped: set[str] = field(default_factory=set)
    why_incomplete: str = ""

    def add(self, key: str) -> None:
        self.count += 1
        self.named = sorted([*self.named, repr(key[:80])[1:-1]])[:_NAMED_MAX]

    def note_error(self, error: DynamoError) -> None:
        self.why_incomplete = self.outage or f"a request failed ({error})"

    @contextmanager
    def noting_errors(self) -> Iterator[None]:
        try:
            yield
        except DynamoError as error:
            self.note_error(error)

    def describe(self) -> str:
        if self.why_incomplete and not self.count:
            return f"Whether any keys are in conflict is not known, because {self.why_incomplete}."
        sentences = [_SKIPPED_BUCKETS[bucket] for bucket in sorted(self.skipped)]
        key = "other key" if self.skipped else "key"
        if self.count:
            subject = pluralize(self.count, f"{key} is", f"{key}s are")
            more = " and others" if self.count > len(self.named) else ""
            sentences.append(f"{subject} in conflict: {', '.join(self.named)}{more}.")
        else:
            sentences.append(f"No {key}s are in conflict.")
        if self.why_incomplete:
            sentences.append(f"There may be more, because {self.why_incomplete}.")
        return " ".join(sentences)


async def describe_conflicts(client: Client, outage: str = "") -> str:
    """Name the keys with siblings, and then any buckets that hide writes, with the remedies.

    `outage` is a clause such as "n1 is paused", which is given as the reason if the search fails.
    """
    findings = _Findings(outage)
    try:
        async with asyncio.timeout(_SEARCH_S_MAX):
            await _search_all_buckets(client, findings)
    except TimeoutError:
        findings.why_incomplete = f"the search did not finish within {_SEARCH_S_MAX:g} s"
    try:
        hidden = parse_report(await client.hidden_writes(), HiddenWrites)
    except DynamoError as error:
        return f"{findings.describe()} Hidden writes could not be counted: {error}"
    return f"{findings.describe()} {hidden.sentence} {hidden.to_do}".rstrip()


async def _search_all_buckets(client: Client, findings: _Findings) -> None:
    """Search several buckets at once, because each listing takes seconds over a slow link."""
    slots = asyncio.Semaphore(_BUCKETS_AT_ONCE)
    async with asyncio.TaskGroup() as searches:
        with findings.noting_errors():
            async for name, bucket in _list_plain_buckets(client):
                if name in _SKIPPED_BUCKETS:
                    findings.skipped.add(name)
                    continue
                await slots.acquire()
                search = searches.create_task(_search_bucket(bucket, name, findings))
                search.add_done_callback(lambda _: slots.release())


async def _list_plain_buckets(client: Client) -> AsyncIterator[tuple[str, BucketClient]]:
    for listed in parse_report(await client.bucket_types(), TypeList).types:
        status = parse_report(await client.bucket_type(listed.name), TypeStatus)
        if not status.active or status.props.get("datatype") or status.props.get("consistent"):
            continue
        prefix = "" if listed.name == "default" else f"{listed.name}/"
        async for name in client.list_buckets(bucket_type=listed.name):
            yield prefix + name, client.bucket(name, bucket_type=listed.name)


async def _search_bucket(bucket: BucketClient, name: str, findings: _Findings) -> None:
    with findings.noting_errors():
        if why_no_conflicts(await bucket.properties()):
            return
        async for key, found in bucket.list_conflicts():
            if isinstance(found, DynamoError):
                findings.note_error(found)
            else:
                findings.add(f"{name}/{key}")
