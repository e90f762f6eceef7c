"""Finds keys with siblings and hidden concurrent writes, for the report after a heal."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

from dynamo.client.client import Client
from dynamo.client.reports import parse_report
from dynamo.core.reports.bucket_types import TypeList, TypeStatus
from dynamo.core.reports.hidden_writes import HiddenWrites
from dynamo.core.reports.wording import pluralize
from dynamo.errors import DynamoError

LOAD_BUCKET: Final = "demo-load"
"""The bucket for the demo page's generated load. Conflicts in it are not reported."""

_CONFLICT_SEARCH_S_MAX: Final = 5.0
_NAMED_MAX: Final = 5


async def describe_conflicts(client: Client) -> str:
    """Name the keys with siblings, and then any buckets that hide writes, with the remedies."""
    siblings = await _describe_siblings(client)
    try:
        hidden = parse_report(await client.hidden_writes(), HiddenWrites)
    except DynamoError as error:
        return f"{siblings} Hidden writes could not be counted: {error}"
    return f"{siblings} {hidden.sentence} {hidden.to_do}".rstrip()


async def _describe_siblings(client: Client) -> str:
    """Describe the keys with siblings in one sentence, noting if some keys could not be read."""
    named = list[str]()
    count = 0
    is_complete = False
    with suppress(TimeoutError, DynamoError):
        async with asyncio.timeout(_CONFLICT_SEARCH_S_MAX):
            async for key in _keys_in_conflict(client):
                named = sorted([*named, key])[:_NAMED_MAX]
                count = count + 1
        is_complete = True
    sentence = f"{pluralize(count, 'key is', 'keys are') if count else 'No keys are'} in conflict"
    if not is_complete:
        sentence += f" among those that could be read within {_CONFLICT_SEARCH_S_MAX:g} s"
    more = " and others" if count > len(named) else ""
    return f"{sentence}: {', '.join(named)}{more}." if count else f"{sentence}."


async def _keys_in_conflict(client: Client) -> AsyncIterator[str]:
    for listed in parse_report(await client.bucket_types(), TypeList).types:
        status = parse_report(await client.bucket_type(listed.name), TypeStatus)
        if not status.active or status.props.get("datatype") or status.props.get("consistent"):
            continue
        prefix = "" if listed.name == "default" else f"{listed.name}/"
        async for name in client.list_buckets(bucket_type=listed.name):
            if prefix + name == LOAD_BUCKET:
                continue
            bucket = client.bucket(name, bucket_type=listed.name)
            keys = [key async for key in bucket.list_keys(sloppy_quorum=False)]
            async for key, found in bucket.get_each(keys, allow_partial=True):
                if isinstance(found, DynamoError):
                    raise found
                if len(found.siblings) > 1:
                    yield repr(f"{prefix}{name}/{key}"[:80])[1:-1]
