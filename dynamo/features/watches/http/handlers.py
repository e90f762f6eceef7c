"""Streams the current and later states of keys, as JSON lines or as server-sent events."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final
from urllib.parse import urlsplit

from dynamo.api.api import Api
from dynamo.core.ids import KEY_BYTES_MAX, Bucket, check_key, encode_bucket
from dynamo.core.watch_limits import KEYS_MAX
from dynamo.errors import BadRequest
from dynamo.features.watches.api.service import WatchService, permissions_to_watch
from dynamo.features.watches.rules.interests import Interest, range_interest
from dynamo.http.credentials import credentials_in
from dynamo.http.parameters import parse_query, query_entries, wants_json
from dynamo.http.paths import PathNames
from dynamo.http.reply import StreamedReply
from dynamo.http.request import Headers, HttpRequest
from dynamo.http.resources.buckets import parse_name

JSON_LINES: Final = "application/x-ndjson"
EVENT_STREAM: Final = "text/event-stream"

# A proxy that compressed or buffered the stream would hold its events back.
_UNCOMPRESSED: Final = "Cache-Control: no-store, no-transform\r\n"
_UNBUFFERED: Final = "X-Accel-Buffering: no\r\n"

_PROXY_HEADERS: Final = ("Forwarded", "Via", "X-Forwarded-For", "X-Forwarded-Host", "X-Real-IP")

_RECONNECT: Final = b"retry: 1000\n\n"
"""The milliseconds before a browser reconnects. By default, it waits for three seconds or more."""


class WatchHandlers:
    """The handler for the path `watch` of a bucket."""

    def __init__(self, api: Api) -> None:
        self._logins = api.logins
        self._buckets = api.buckets
        self._own_address = api.own_http_address()
        self.service = api.installed[WatchService]

    async def watch(self, request: HttpRequest, target: PathNames, query: str) -> StreamedReply:
        """GET of a stream. A HEAD only checks the request."""
        bucket = Bucket(target.bucket_type, target.bucket)
        interests = _parse_interests(bucket, query)
        credentials = request.derived[credentials_in]
        needs = permissions_to_watch(is_range=interests[0].is_range)
        # The router has checked the login and the permission to read, and has charged for one key.
        if check := self._logins.check(credentials, request.origin, needs, bucket, keys=0):
            await check
        self.service.require_capacity(bucket, interests)
        if interests[0].is_range:
            separator = self._buckets.properties(*bucket).group_separator
            group = parse_name("group", parse_query(query))
            interests = [interests[0].in_group(bucket, separator, group)]
        # The other keys delay later requests. Checking them would always fail at a limit of one.
        for _ in interests[1:]:
            self._logins.charge_finished_request(credentials)
        if not self._logins.is_enforced_for(credentials):
            credentials = None  # they may be unverified, and of any size
        is_proxied = may_be_proxied(request.headers, *self._own_address)
        events = self.service.events(
            bucket,
            interests,
            credentials,
            is_proxied=is_proxied,
            as_json=wants_json(parse_query(query)),
        )
        if EVENT_STREAM in request.headers.get("Accept", "").lower():
            media_type, chunks = EVENT_STREAM, _as_event_stream(events)
        else:
            media_type, chunks = JSON_LINES, _as_lines(events)
        request.cache_line = _UNCOMPRESSED
        head = f"Content-Type: {media_type}; charset=utf-8\r\nVary: Accept\r\n{_UNBUFFERED}"
        return StreamedReply(head, chunks, is_long_lived=True)


def may_be_proxied(headers: Headers, own_hosts: frozenset[str], own_port: int) -> bool:
    """Whether the same URL may lead to another node. A TCP proxy shows only in the `Host`."""
    if any(name in headers for name in _PROXY_HEADERS):
        return True
    try:
        named = urlsplit(f"//{headers.get('Host', '')}")
        return named.hostname not in {*own_hosts, None} or named.port not in (own_port, None)
    except ValueError:
        return True


def _parse_interests(bucket: Bucket, query: str) -> list[Interest]:
    keys: dict[bytes, None] = {}
    bounds: dict[str, bytes] = {}  # the router has rejected different values of one parameter
    for name, text in query_entries(query):
        value = text.encode("utf-8", "surrogateescape")
        if name == "key":
            keys[value] = None
        elif name in ("prefix", "start", "end"):
            if len(value) > KEY_BYTES_MAX:
                raise BadRequest(f"{name} must be at most {KEY_BYTES_MAX} bytes long")
            bounds[name] = value
        elif name == "group":
            bounds.setdefault("prefix", b"")
        elif name == "index":
            raise BadRequest("a watch selects keys by name, and cannot use an index: remove it")
    if bool(keys) == bool(bounds):
        raise BadRequest(
            "a watch needs either key parameters or one prefix or range, such as ?key=a&key=b,"
            " ?prefix=list1/, ?start=a&end=b or ?group=ann; an empty prefix selects the whole"
            " bucket"
        )
    if len(keys) > KEYS_MAX:
        raise BadRequest(
            f"a watch can name at most {KEYS_MAX} keys, got {len(keys)}; watch a prefix instead"
        )
    if bounds:
        return [range_interest(bucket, **bounds)]
    return [Interest(encode_bucket(bucket) + check_key(key), is_range=False) for key in keys]


async def _as_lines(events: AsyncGenerator[list[bytes], None]) -> AsyncGenerator[bytes, None]:
    async with aclosing(events):
        async for batch in events:
            yield b"\n".join(batch) + b"\n"
            del batch  # frees its memory while the watch is idle


async def _as_event_stream(
    events: AsyncGenerator[list[bytes], None],
) -> AsyncGenerator[bytes, None]:
    async with aclosing(events):
        yield _RECONNECT
        async for batch in events:
            yield b"".join(b"data: %b\n\n" % event for event in batch)
            del batch
