"""Parses an application's requests and their responses from the bytes on its connections.

This works with any client library, and also shows the retries that a library hides from its caller.
"""

import re
import sys
import textwrap
import zlib
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count, pairwise
from typing import Final
from urllib.parse import parse_qsl, unquote, unquote_to_bytes

import httptools
import msgspec

from chaos.simulation.connection import Endpoint
from chaos.simulation.front_ends import REDIS_PORT
from chaos.simulation.world import World
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.bulk.bulk import BulkRequestBody, from_json
from dynamo.core.bulk.transactions import TransactionItem, TransactionResponseBody
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Address, Key, encode_key
from dynamo.core.users.permissions import Permission
from dynamo.errors import DynamoError
from dynamo.features.redis.rules.replies import Failure
from dynamo.features.redis.server.commands.catalogue import key_arguments_of
from dynamo.features.redis.server.commands.table import find_command
from dynamo.features.redis.server.parser import CommandLimits, MalformedCommand, Parser
from dynamo.http.paths import DATA_PATHS

NO_REPLY: Final = "no reply"

_SHOWN_CHARS_MAX: Final = 28
_BODY_BYTES_MAX: Final = 16 * 1024
_GZIP: Final = 16 + zlib.MAX_WBITS
_REPLICAS: Final = 3
_WRITE_BY_POST: Final = re.compile(r"(.*/buckets/[^/]+/keys/[^/]+)(/delete)?")
"""The paths at which POST means PUT or DELETE. The timeline shows those more familiar names."""
_RETRY_LOOKUP = re.compile(r"(/types/[^/]+)?/buckets/[^/]+/retries")
_WATCH_PATH: Final = re.compile(r"(/types/[^/]+)?/buckets/[^/]+/watch")

_TRANSACTION: Final = msgspec.json.Decoder(BulkRequestBody[TransactionItem])
_TRANSACTION_RESULTS: Final = msgspec.json.Decoder(TransactionResponseBody)
_SHOWN_ENTRIES_MAX: Final = 3

_KEY_PATH: Final = re.compile(
    r"(?:/types/([^/]+))?/buckets/([^/]+)/(?:keys|datatypes|counters)/([^/]+)"
)
_DATATYPE_ANSWER: Final = re.compile(rb'\{"type":"\w+","value":(.*?)(?:,"context":"[^"]*")?\}')
_HANDSHAKE_COMMANDS: Final = frozenset({b"hello", b"auth", b"client", b"select"})
_BLOCKING_COMMANDS: Final = re.compile(rb"b[lrz]m?(pop|move).*|wait.*")
_LEASE_UNITS_S: Final = {b"ex": 1.0, b"px": 0.001}
_NO_COMMAND_LIMITS: Final = CommandLimits(sys.maxsize, sys.maxsize, sys.maxsize)


@dataclass(slots=True, kw_only=True)
class SeenRequest:
    """A request to a node, or a connection that failed before it carried one.

    Attributes:
        beside: the node given to `Application.beside`, whose network faults the client shares.
        connection: the number of the application's connection that carried the request.
        caller: which of the concurrent callers sent it, counted from 1; 0 if that is not known.
        key: the name of its only key, or of a transaction's first written key; otherwise empty.
        primaries: the primaries of that key.
        other_keys: the primaries of each other key of a transaction, by name.
        is_blocking: it may wait for another client, as BLPOP does.
        lease_s: the TTL of a create-if-absent write, such as SET NX EX for a lock; else 0.
        ended_s: when its response arrived or its connection ended; None until then.
        is_answered: a response arrived, and it was neither an HTTP 5xx nor a Redis error.
    """

    node: str
    text: str
    sent_s: float
    beside: str = ""
    connection: int = 0
    caller: int = 0
    key: str = ""
    primaries: tuple[str, ...] = ()
    other_keys: dict[str, tuple[str, ...]] = field(default_factory=dict)
    is_write: bool = False
    is_blocking: bool = False
    lease_s: float = 0.0
    ended_s: float | None = None
    answer: str = NO_REPLY
    is_answered: bool = False


class ApplicationRequests:
    """Records the requests that an application sends to the simulated nodes.

    Attributes:
        on_sent: called with each request and its connection, before the node receives it.
        on_ended: called with each request that received its response, or lost its connection.
    """

    def __init__(self, world: World) -> None:
        self.requests: list[SeenRequest] = []
        self.on_sent: Callable[[SeenRequest, Endpoint], None] = lambda request, end: None
        self.on_ended: Callable[[SeenRequest], None] = lambda request: None
        self.next_connection = count(1).__next__
        self.now_s = world.loop.time
        self._ring = next(world.running_nodes()).ring

    def watch(self, address: Address, beside: str) -> "RequestTap":
        """Create the tap that parses a new connection to a node. Used as `Application.watch`."""
        return (_RedisTap if address.port == REDIS_PORT else _HttpTap)(self, address.host, beside)

    def primaries(self, key: Key) -> tuple[str, ...]:
        """The primaries of a key, assuming three replicas; empty if the key is invalid."""
        try:
            partition = self._ring.partition_of(encode_key(key))
        except DynamoError:
            return ()
        return tuple(sorted(self._ring.preference_list(partition, _REPLICAS).primaries))


class RequestTap:
    """Reads the requests of one connection."""

    def __init__(self, log: ApplicationRequests, node: str, beside: str) -> None:
        self._log = log
        self._node = node
        self._beside = beside
        self._dialled_s = log.now_s()
        # Requests that await their replies. None stands for an unlogged request, e.g. a handshake.
        self._waiting: deque[SeenRequest | None] = deque()
        self._has_received_reply = False
        self._connection = log.next_connection()
        self._end: Endpoint

    @property
    def awaits_node_reply(self) -> bool:
        """Whether the next reply is pending, and is not for a blocking command such as BLPOP."""
        return bool(self._waiting) and not (self._waiting[0] and self._waiting[0].is_blocking)

    def on_opened(self, end: Endpoint) -> None:
        self._end = end

    def on_sent(self, data: bytes) -> None:
        raise NotImplementedError

    def on_received(self, data: bytes) -> None:
        raise NotImplementedError

    def on_closed(self) -> None:
        shown = [request for request in self._waiting if request]
        if not shown and (self._waiting or not self._has_received_reply):
            shown = [self._seen("connect", self._dialled_s)]
            shown[0].answer = "failed"
        self._waiting.clear()
        for request in shown:
            request.ended_s = self._log.now_s()
            self._log.on_ended(request)

    def _seen(self, text: str, at_s: float) -> SeenRequest:
        request = SeenRequest(node=self._node, text=text, sent_s=at_s, beside=self._beside)
        request.connection = self._connection
        self._log.requests.append(request)
        return request

    def _asked(self, request: SeenRequest, key: Key | None, name: str) -> None:
        if key is not None:
            request.key, request.primaries = name, self._log.primaries(key)
        self._waiting.append(request)
        self._log.on_sent(request, self._end)

    def _answered(self, answer: str, *, is_answered: bool) -> None:
        self._has_received_reply = True
        if self._waiting and (request := self._waiting.popleft()):
            request.ended_s = self._log.now_s()
            request.answer = answer
            request.is_answered = is_answered
            self._log.on_ended(request)


class _Message:
    """Collects an HTTP message from httptools' callbacks, and passes on its URL and body."""

    def __init__(self, on_complete: Callable[[bytes, bytes], None]) -> None:
        self.headers: dict[bytes, bytes] = {}
        self._on_complete = on_complete
        self._url = self._body = b""

    def on_url(self, url: bytes) -> None:
        self._url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers[name.lower()] = value

    def on_body(self, body: bytes) -> None:
        self._body = (self._body + body)[:_BODY_BYTES_MAX]

    def on_message_complete(self) -> None:
        body = self._body
        with suppress(zlib.error):  # raised if the body is not gzip; then it stays as it is
            body = zlib.decompressobj(_GZIP).decompress(body, _BODY_BYTES_MAX) or body
        self._on_complete(self._url, body if len(body) < _BODY_BYTES_MAX else b"")
        self._url = self._body = b""
        self.headers.clear()


class _HttpTap(RequestTap):
    def __init__(self, log: ApplicationRequests, node: str, beside: str) -> None:
        super().__init__(log, node, beside)
        self._request = _Message(self._on_request)
        self._requests = httptools.HttpRequestParser(self._request)
        self._answers = httptools.HttpResponseParser(_Message(self._on_answer))
        self._is_head_request = False
        self._is_opening_watch = False

    def on_sent(self, data: bytes) -> None:
        with suppress(httptools.HttpParserError, httptools.HttpParserUpgrade):
            self._requests.feed_data(data)

    def on_received(self, data: bytes) -> None:
        with suppress(httptools.HttpParserError, httptools.HttpParserUpgrade):
            self._answers.feed_data(data)
        # A watch never ends, so it counts as answered once it has been accepted.
        if self._is_opening_watch and self._answers.get_status_code() == 200:
            self._is_opening_watch = False
            self._answered("200 watching", is_answered=True)
        # A response to HEAD has a Content-Length but no body, so the parser would wait forever.
        if self._is_head_request and self._waiting and data.endswith(b"\n"):
            self._on_answer(b"", b"")
            self._answers = httptools.HttpResponseParser(_Message(self._on_answer))

    def _on_request(self, url: bytes, body: bytes) -> None:
        method = self._requests.get_method().decode()
        self._is_head_request = method == "HEAD"
        path, _, query = url.decode("latin-1").partition("?")
        self._is_opening_watch = method == "GET" and bool(_WATCH_PATH.fullmatch(path))
        if not path.startswith(DATA_PATHS) or _RETRY_LOOKUP.fullmatch(path):
            self._waiting.append(None)
            return
        if path == "/transactions" and (entries := _parse_transaction(body)):
            self._on_transaction(entries)
            return
        if method == "POST" and (write := _WRITE_BY_POST.fullmatch(path)):
            method = "DELETE" if write[2] else "PUT"
            path = write[1]
        key = None
        name = path
        if found := _KEY_PATH.fullmatch(path):
            bucket_type, bucket, last = (unquote_to_bytes(part) for part in found.groups(""))
            key = Key(bucket_type or DEFAULT_BUCKET_TYPE, bucket, last)
            name = _shown(bucket + b"/" + last) or path
        options = [
            option for option in query.split("&") if option and not option.startswith("timeout=")
        ]
        target = f"{name}?{unquote('&'.join(options))}".removesuffix("?")
        request = self._seen(f"{method} {target} {_shown(body)}".rstrip(), self._log.now_s())
        request.is_write = method not in ("GET", "HEAD")
        headers = self._request.headers
        for condition in ("If-Match", "If-None-Match"):
            if condition.lower().encode() in headers:
                request.text += f" ({condition})"
        if b"if-none-match" in headers:
            request.lease_s = _parse_amount(dict(parse_qsl(query)).get("ttl_s", "").encode())
        self._asked(request, key, name)

    def _on_transaction(self, entries: list[tuple[str, Key]]) -> None:
        names = {key: _shown(key.bucket + b"/" + key.key) or "..." for _, key in entries}
        shown = [f"{action} {names[key]}" for action, key in entries[:_SHOWN_ENTRIES_MAX]]
        if len(entries) > len(shown):
            shown.append("...")
        request = self._seen(f"TRANSACTION {', '.join(shown)}", self._log.now_s())
        action, first = entries[0]
        request.is_write = action != "check"
        request.other_keys = {names[key]: self._log.primaries(key) for _, key in entries[1:]}
        self._asked(request, first, names[first])

    def _on_answer(self, _url: bytes, body: bytes) -> None:
        if (status := self._answers.get_status_code()) >= 200:
            if datatype := _DATATYPE_ANSWER.fullmatch(body):
                body = datatype[1]
            elif body.startswith(b'{"failed":'):
                body = _summarize_transaction(body)
            description = {300: "siblings", 404: "not found"}.get(status) or _shown(
                body, status >= 400
            )
            self._answered(f"{status} {description}".rstrip(), is_answered=status < 500)


class _RedisTap(RequestTap):
    def __init__(self, log: ApplicationRequests, node: str, beside: str) -> None:
        super().__init__(log, node, beside)
        self._commands = Parser()
        self._database = b"0"
        self._unread = b""

    def on_sent(self, data: bytes) -> None:
        self._commands.feed(data)
        with suppress(MalformedCommand):
            while words := self._commands.next_command(_NO_COMMAND_LIMITS):
                self._on_command(words)

    def _on_command(self, words: list[bytes]) -> None:
        name = words[0].lower()
        if name in _HANDSHAKE_COMMANDS:
            self._database = words[-1] if name == b"select" else self._database
            self._waiting.append(None)
            return
        keys = list[bytes]()
        is_write = False
        with suppress(Failure, IndexError):
            row = find_command(words)
            keys, is_write = (
                list(key_arguments_of(row, words)),
                not set(row.needs or ()) <= {Permission.GET},
            )
        key = Key(REDIS_TYPE, self._database, keys[0]) if len(keys) == 1 else None
        shown = 8 if name == b"set" else 4  # SET has its condition and expiry after the value
        text = " ".join(_shown(word) or "..." for word in words[:shown])
        if len(words) > shown:
            text += " ..."
        request = self._seen(text, self._log.now_s())
        request.is_write = is_write
        request.is_blocking = bool(_BLOCKING_COMMANDS.fullmatch(name))
        options = [word.lower() for word in words[3:]] if name == b"set" else []
        for unit, amount in pairwise(options if b"nx" in options else ()):
            request.lease_s += _LEASE_UNITS_S.get(unit, 0) * _parse_amount(amount)
        self._asked(request, key, _shown(keys[0]) if key else "")

    def on_received(self, data: bytes) -> None:
        self._unread += data
        with suppress(ValueError):  # the reply is incomplete; wait for more bytes
            while self._unread:
                reply_text, end = _reply_at(self._unread, 0)
                kind, self._unread = self._unread[:1], self._unread[end:]
                # RESP3 pushes (`>`) are not replies, except for those that confirm a subscription.
                if kind != b">" or b"subscribe" in reply_text:
                    self._answered(_shown(reply_text, kind == b"-"), is_answered=kind != b"-")


def _parse_transaction(body: bytes) -> list[tuple[str, Key]]:
    """The action and key of each entry, with the writes first. Empty if the body is invalid."""
    entries: list[tuple[str, Key]] = []
    try:
        for item in from_json(body, _TRANSACTION).keys:
            names = (item.type, item.bucket, item.key or "")
            bucket_type, bucket, key = (name.encode(errors="surrogateescape") for name in names)
            entries.append((item.action, Key(bucket_type, bucket, item.key_base64 or key)))
    except ValueError:
        return []
    return sorted(entries, key=lambda entry: entry[0] == "check")


def _summarize_transaction(body: bytes) -> bytes:
    """The keys whose conditions have failed, or `body` if it is the response to another request."""
    with suppress(ValueError):
        response = from_json(body, _TRANSACTION_RESULTS)
        names = [f"{result.bucket}/{result.key or '...'}" for result in response.results]
        return f"conflict on {', '.join(names)}".encode() if response.failed else b""
    return body


def _parse_amount(text: bytes) -> float:
    return float(text) if re.fullmatch(rb"\d{1,12}(\.\d+)?", text) else 0.0


def _reply_at(data: bytes, at: int) -> tuple[bytes, int]:
    """Parse the RESP2 or RESP3 reply at offset `at`. Returns it as text, and its end offset.

    Raises `ValueError` if the reply is incomplete.
    """
    end = data.index(b"\r\n", at)
    kind = data[at : at + 1]
    line = data[at + 1 : end]
    at = end + 2
    if kind == b"_" or (kind in b"$*" and line == b"-1"):
        return b"nil", at
    if kind in b"$=":
        return data[at : at + int(line)], data.index(b"\r\n", at + int(line)) + 2
    if kind not in b"*~>%":
        return line, at
    items = []
    for _ in range(int(line) * (2 if kind == b"%" else 1)):
        item, at = _reply_at(data, at)
        items.append(item)
    return b"[" + b", ".join(items) + b"]", at


def _shown(data: bytes, is_error: bool = False) -> str:
    """Shorten bytes for a report; "" if they are not printable.

    A long value is cut in the middle, and a long error message at its end.
    """
    text = " ".join(data.decode(errors="replace").split())
    if "\ufffd" in text or not text.isprintable():
        return ""
    if is_error:
        return textwrap.shorten(text, 2 * _SHOWN_CHARS_MAX, placeholder=" ...")
    half = _SHOWN_CHARS_MAX // 2
    return text if len(text) <= _SHOWN_CHARS_MAX else f"{text[: half - 2]}...{text[1 - half :]}"
