"""Sends any number of keys as bulk requests, one page after the other, and collects each result.

A page is the keys of one request. As with single requests, a key whose failure certainly had no
effect is tried at the next endpoint, and a write of unknown outcome is never sent again. Once a
whole request has failed, no further one is sent, since each would wait for its timeout.

One node serves a whole page, and during a partition it cannot reach the primaries of every key.
Reads of such keys are repeated as single requests, which the client routes by key.
"""

import time
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, Generic, Literal, TypeVar

from msgspec import Struct
from msgspec.json import Decoder

from dynamo.client.answers import (
    CODE,
    EXPLANATION,
    HttpAnswer,
    error_of_5xx_answer,
    expect_status,
    with_explanation,
)
from dynamo.client.bucket_requests import BucketRequestSender
from dynamo.client.errors import (
    BadAnswer,
    BulkError,
    ConditionFailed,
    RateLimited,
    Refused,
    Unreachable,
)
from dynamo.client.options import KeyOptions, query_parameters_of
from dynamo.client.paths import Name, bucket_path, name_bytes
from dynamo.client.requests import ClientRequest, checked_timeout_s
from dynamo.client.usage_warnings import warn_of_server_warnings
from dynamo.core.bulk.bulk import BYTES_MAX, KEYS_MAX, BulkResponseBody, BulkResult, from_json
from dynamo.core.ids import Key, check_key
from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError, QuorumError

_PAGE_BYTES_MAX: Final = BYTES_MAX - len(b'{"keys":[]}')
_SINGLE_READS_MAX: Final = 32
_JSON: Final = {"content-type": "application/json"}
_RESULTS: Final = Decoder(BulkResponseBody)

_Given = TypeVar("_Given")
_Done = TypeVar("_Done")


class BulkEntry(Struct, Generic[_Given], frozen=True):
    """One key of a bulk call.

    Attributes:
        position: its index in the caller's input.
        given: what the caller passed for it: a key, a pair, or a `Put`.
        name: the key as bytes.
        item: its JSON in the request's body.
    """

    position: int
    given: _Given
    name: bytes = b""
    item: bytes = b""


@dataclass(frozen=True, slots=True)
class BulkOperation(Generic[_Given, _Done]):
    """The parts of a bulk call that differ between get, put and delete.

    Attributes:
        kind: the TypedDict that lists the options it takes.
        encode: turns one of the caller's items into its key and its JSON; raises `BadRequest`.
        decode: turns the server's result for a successful key into the caller's result.
        send_singly: the single request for a key that a bulk request cannot serve.
        reread: reads one key within a timeout, if a bulk read has not reached its replicas.
    """

    name: Literal["get", "put", "delete"]
    kind: type[KeyOptions]
    encode: Callable[[_Given], tuple[bytes, bytes]]
    decode: Callable[[BulkResult], _Done]
    send_singly: Callable[[_Given], Awaitable[_Done]]
    reread: Callable[[_Given, float], Awaitable[_Done]] | None = None


class BulkCall(Generic[_Given, _Done]):
    """One call such as `put_many`: splits the keys into bulk requests, and collects the results."""

    def __init__(
        self,
        requests: BucketRequestSender,
        operation: BulkOperation[_Given, _Done],
        given: Iterable[_Given] | AsyncIterable[_Given],
        options: KeyOptions,
    ) -> None:
        self._parameters = query_parameters_of(options, operation.kind)
        if options.get("session") is not None or options.get("request_id") is not None:
            raise BadRequest("session and request_id are supported only for single-key requests")
        if isinstance(given, str | bytes) or not isinstance(given, Iterable | AsyncIterable):
            raise BadRequest(f"{operation.name}_many expects a collection, got {given!r:.80}")
        self._client_parts = requests.client_parts
        timeout_s = options.get("timeout_s")
        self._timeout_s = checked_timeout_s(
            self._client_parts.timeout_s if timeout_s is None else timeout_s
        )
        self._path = f"{bucket_path(requests.bucket)}/bulk/{operation.name}"
        self._bucket = requests.bucket
        self._operation = operation
        self._is_read = operation.name == "get"
        self._items = given
        self._is_begun = False
        self._has_failed = False

    async def run(self) -> list[_Done]:
        """The result for each key, in order.

        Raises:
            Refused: as for `iter_results`.
            BulkError: any other failure.
        """
        # Read the caller's iterable to its end first: if it raises, nothing has been written yet.
        self._items = [item async for _, item in _enumerate(self._items)]
        results: list[Any] = [None] * len(self._items)
        async for entry, result in self.iter_results():
            results[entry.position] = result
        if any(isinstance(result, DynamoError) for result in results):
            raise BulkError(results, is_read=self._is_read)
        return results

    async def iter_results(self) -> AsyncIterator[tuple[BulkEntry[_Given], _Done | DynamoError]]:
        """Yield each key with its result or error. Only one response is in memory at a time.

        Raises:
            Refused: the first request was rejected as a whole, so nothing was done.
        """
        page: list[BulkEntry[_Given]] = []
        names: set[bytes] = set()  # a page writes each key once, so retries cannot reorder
        size_bytes = 0
        async for position, given in _enumerate(self._items):
            try:
                entry = BulkEntry(position, given, *self._operation.encode(given))
            except BadRequest as error:
                yield BulkEntry(position, given), error
                continue
            size_bytes += len(entry.item) + 1
            if size_bytes > _PAGE_BYTES_MAX or len(page) == KEYS_MAX or entry.name in names:
                async for done in self._send(page):
                    yield done
                page = []
                names = set()
                size_bytes = len(entry.item) + 1
            page.append(entry)
            if not self._is_read:
                names.add(entry.name)
        async for done in self._send(page):
            yield done

    async def _send(
        self, page: list[BulkEntry[_Given]]
    ) -> AsyncIterator[tuple[BulkEntry[_Given], _Done | DynamoError]]:
        """Send a page of keys, and yield their results.

        A key is sent again if it failed without effect, or its value did not fit in the response.
        """
        if page and len(page[0].item) >= _PAGE_BYTES_MAX:
            yield await self._send_singly(page.pop())
        left_s = self._timeout_s
        if self._operation.name == "delete":
            for entry in page:
                await self._client_parts.loads.invalidate(Key(*self._bucket, entry.name), left_s)
        endpoints = self._client_parts.endpoints
        at_once = KEYS_MAX
        while page:
            asked = page[:at_once]
            began_s = time.monotonic()
            try:
                results = await self._exchange(asked, left_s)
            except DynamoError as error:
                is_wrong = isinstance(error, Refused) and not isinstance(error, RateLimited)
                if is_wrong and not self._is_begun:
                    raise
                self._has_failed = True
                for entry in page:
                    yield entry, error
                return
            self._is_begun = True
            left_s = left_s - (time.monotonic() - began_s)
            endpoints = endpoints - 1
            failed = []
            left_out = []
            unreached = []
            for entry, result in zip(asked, results, strict=True):
                if self._is_read and _has_missed_replicas(result):
                    unreached.append((entry, result))
                elif result.status == 503 and result.definite and endpoints > 0:
                    failed.append((entry, result))
                elif result.status == 413 and self._is_read:
                    left_out.append(entry)
                else:
                    yield entry, self._decode_result(result)
            for at in range(0, len(unreached), _SINGLE_READS_MAX):
                batch = unreached[at : at + _SINGLE_READS_MAX]
                began_s = time.monotonic()
                reads = await self._client_parts.connections.gather(
                    self._read_again(*pair, began_s + left_s) for pair in batch
                )
                left_s -= time.monotonic() - began_s
                for read in reads:
                    yield read
            if left_s <= 0:
                for entry, result in failed:
                    yield entry, self._decode_result(result)
                failed = []
            if len(left_out) == len(asked):
                yield await self._send_singly(left_out.pop(0))
            page = [entry for entry, _ in failed] + left_out + page[at_once:]
            # Not all values fitted in one response. Ask next for twice as many keys as did fit.
            if len(page) > len(failed):
                left_s = self._timeout_s
                at_once = 2 * (len(asked) - len(left_out))

    async def _read_again(
        self, entry: BulkEntry[_Given], result: BulkResult, until_s: float
    ) -> tuple[BulkEntry[_Given], _Done | DynamoError]:
        """Read one key with a single request. If that fails, keep its bulk result."""
        reread = self._operation.reread
        timeout_s = until_s - time.monotonic()
        if reread is not None and timeout_s > 0:
            with suppress(DynamoError):
                return entry, await reread(entry.given, timeout_s)
        return entry, self._decode_result(result)

    def _decode_result(self, result: BulkResult) -> _Done | DynamoError:
        if result.warning is not None:
            warn_of_server_warnings({"x-dynamo-warning": result.warning})
        if result.error is not None:
            return error_of_bulk_result(result, is_read=self._is_read)
        try:
            return self._operation.decode(result)
        except DynamoError as error:
            return error

    async def _exchange(
        self, page: Sequence[BulkEntry[_Given]], timeout_s: float
    ) -> list[BulkResult]:
        self._check_no_failure()
        request = ClientRequest(
            method="POST",
            path=self._path,
            options=self._parameters,
            headers=_JSON,
            body=b'{"keys":[%b]}' % b",".join([entry.item for entry in page]),
            is_query=self._is_read,
        )
        answer = await self._client_parts.exchange(request, timeout_s)
        expect_status(answer, 200, read=self._is_read)
        try:
            results = from_json(answer.body, _RESULTS).results
        except ValueError as error:
            raise BadAnswer(f"invalid bulk response: {error}", definite=self._is_read) from None
        if len(results) != len(page):
            raise BadAnswer(
                f"expected {len(page)} results, got {len(results)}", definite=self._is_read
            )
        return results

    async def _send_singly(
        self, entry: BulkEntry[_Given]
    ) -> tuple[BulkEntry[_Given], _Done | DynamoError]:
        self._is_begun = True
        try:
            self._check_no_failure()
            return entry, await self._operation.send_singly(entry.given)
        except DynamoError as error:
            return entry, error

    def _check_no_failure(self) -> None:
        if self._has_failed:
            raise Unreachable("not sent, because an earlier request failed")


async def _enumerate(
    items: Iterable[_Given] | AsyncIterable[_Given],
) -> AsyncIterator[tuple[int, _Given]]:
    # Some collections, such as Django's query sets, are both, and `SyncClient` cannot await them.
    if isinstance(items, Iterable):
        for pair in enumerate(items):
            yield pair
    else:
        position = 0
        async for item in items:
            yield position, item
            position += 1


def _has_missed_replicas(result: BulkResult) -> bool:
    """Whether a read missed its quorum, timed out, or reached only stand-ins."""
    if result.error is None:
        return result.primaries == 0
    return isinstance(error_of_bulk_result(result, is_read=True), QuorumError | DeadlineExceeded)


def key_bytes(key: Name) -> bytes:
    """A caller's key as bytes. Raises `BadRequest` if it is not a valid key."""
    return check_key(name_bytes(key))


def error_of_bulk_result(result: BulkResult, *, is_read: bool) -> DynamoError:
    """Convert one key's failed bulk result to the error that a single-key request would raise."""
    message = result.error or ""
    if result.status == 412:
        return ConditionFailed()
    if result.status == 429:
        return RateLimited(message, result.retry_after_s or 1.0)
    headers = {"x-dynamo-definite": str(result.definite), "x-dynamo-acks": str(result.acks)}
    if result.code:
        headers |= {CODE: result.code, EXPLANATION: result.explanation or ""}
    answer = HttpAnswer(
        status=result.status, headers=headers, body=message.encode(errors="replace")
    )
    return error_of_5xx_answer(answer, read=is_read) or with_explanation(
        Refused(result.status, message), answer
    )
