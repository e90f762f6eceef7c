"""Sends any number of keys as bulk requests, one page after the other, and collects each result.

As with single requests, a key that fails definitely is tried at the next endpoint, and a write of
unknown outcome is never sent again. After a request that failed as a whole no further one is sent,
since each would wait for its timeout.
"""

import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, Generic, Literal, NamedTuple, TypeVar

from msgspec.json import Decoder

from dynamo.client.answers import Answer, expect, failure, require_route
from dynamo.client.bucket_requests import BucketRequests
from dynamo.client.errors import BadAnswer, BulkError, RateLimited, Refused, Unreachable
from dynamo.client.options import KeyOptions, parameters_of
from dynamo.client.paths import Name, bucket_path, name_bytes
from dynamo.client.requests import Request, checked_timeout_s
from dynamo.core.bulk import BYTES_MAX, KEYS_MAX, Result, Results, from_json
from dynamo.core.ids import check_key
from dynamo.errors import BadRequest, DynamoError

_PAGE_BYTES_MAX: Final = BYTES_MAX - len(b'{"keys":[]}')
_JSON: Final = {"content-type": "application/json"}
_RESULTS: Final = Decoder(Results)

_Given = TypeVar("_Given")
_Done = TypeVar("_Done")


class Entry(NamedTuple):
    """One key of a request: its place among the caller's, its name, and its JSON."""

    place: int
    name: bytes
    item: bytes


@dataclass(frozen=True, slots=True)
class Operation(Generic[_Given, _Done]):
    """What differs between reads, writes and deletes.

    Attributes:
        kind: of the options that it takes.
        encode: the name and the JSON of what the caller gave; raises `BadRequest`.
        decode: the result of a key that did not fail.
        alone: the single request for a value that is too large for a bulk request.
    """

    name: Literal["get", "put", "delete"]
    kind: type[KeyOptions]
    encode: Callable[[_Given], tuple[bytes, bytes]]
    decode: Callable[[Result], _Done]
    alone: Callable[[_Given], Awaitable[_Done]]


class Pages(Generic[_Given, _Done]):
    """One call of `get_many`, `put_many` or `delete_many`."""

    def __init__(
        self,
        requests: BucketRequests,
        operation: Operation[_Given, _Done],
        given: Iterable[_Given],
        options: KeyOptions,
    ) -> None:
        self._parameters = parameters_of(options, operation.kind)
        if options.get("session") is not None or options.get("request_id") is not None:
            raise BadRequest("session and request_id are for requests for a single key")
        if isinstance(given, str | bytes) or not isinstance(given, Iterable):
            raise BadRequest(f"{operation.name}_many takes a collection, got {given!r:.80}")
        self._shared = requests.shared
        timeout_s = options.get("timeout_s")
        self._timeout_s = checked_timeout_s(
            self._shared.timeout_s if timeout_s is None else timeout_s
        )
        self._path = f"{bucket_path(requests.bucket)}/bulk/{operation.name}"
        self._operation = operation
        self._is_read = operation.name == "get"
        self._given = list(given)
        unsent = Unreachable("not sent, because an earlier request failed")
        self._results: list[_Done | DynamoError] = [unsent] * len(self._given)
        self._is_begun = False

    async def run(self) -> list[_Done]:
        """The result for each key.

        Raises:
            Refused: the first request was rejected as a whole, so nothing was done.
            BulkError: any other failure.
        """
        for page in _pages(self._entries(), distinct=not self._is_read):
            if len(page[0].item) >= _PAGE_BYTES_MAX:
                await self._alone(page[0])
            elif not await self._send(page):
                break
            self._is_begun = True
        results: list[Any] = self._results
        if any(isinstance(result, DynamoError) for result in results):
            raise BulkError(results, is_read=self._is_read)
        return results

    def _entries(self) -> Iterator[Entry]:
        for place, one in enumerate(self._given):
            try:
                yield Entry(place, *self._operation.encode(one))
            except BadRequest as error:
                self._results[place] = error

    async def _send(self, page: Sequence[Entry]) -> bool:
        """Get a result for each key of a page. Returns False if a request failed as a whole."""
        deadline_s, attempts = time.monotonic() + self._timeout_s, self._shared.endpoints
        while page and (left_s := deadline_s - time.monotonic()) > 0:
            try:
                results = await self._exchange(page, left_s)
            except DynamoError as error:
                is_wrong = isinstance(error, Refused) and not isinstance(error, RateLimited)
                if is_wrong and not self._is_begun:
                    raise
                for entry in page:
                    self._results[entry.place] = error
                return False
            self._is_begun = True
            failed, left_out = self._keep(page, results)
            if len(left_out) == len(page):
                await self._alone(left_out.pop(0))
            if left_out:  # a further part of the answer, which has its own time
                deadline_s = time.monotonic() + self._timeout_s
            attempts -= bool(failed)
            page = [*left_out, *(failed if attempts > 0 else ())]
        return True

    def _keep(
        self, page: Sequence[Entry], results: Sequence[Result]
    ) -> tuple[list[Entry], list[Entry]]:
        """Store results. Returns the keys for another endpoint, and those that did not fit."""
        failed, left_out = [], []
        for entry, result in zip(page, results, strict=True):
            try:
                if result.error is not None:
                    raise _error_of(result, is_read=self._is_read)
                self._results[entry.place] = self._operation.decode(result)
            except DynamoError as error:
                self._results[entry.place] = error.with_traceback(None)
                if result.status == 503 and error.definite:
                    failed.append(entry)
                elif result.status == 413 and self._is_read:
                    left_out.append(entry)
        return failed, left_out

    async def _exchange(self, page: Sequence[Entry], timeout_s: float) -> list[Result]:
        request = Request(
            method="POST",
            path=self._path,
            options=self._parameters,
            headers=_JSON,
            body=b'{"keys":[%b]}' % b",".join([entry.item for entry in page]),
            is_query=self._is_read,
        )
        answer = require_route(await self._shared.exchange(request, timeout_s), "bulk requests")
        expect(answer, 200, read=self._is_read)
        try:
            results = from_json(answer.body, _RESULTS).results
        except ValueError as error:
            raise BadAnswer(f"not a bulk answer: {error}", definite=self._is_read) from None
        if len(results) != len(page):
            raise BadAnswer(f"{len(results)} results for {len(page)} keys", definite=self._is_read)
        return results

    async def _alone(self, entry: Entry) -> None:
        try:
            self._results[entry.place] = await self._operation.alone(self._given[entry.place])
        except DynamoError as error:
            self._results[entry.place] = error


def key_bytes(key: Name) -> bytes:
    """A caller's key as bytes. Raises `BadRequest` if it is none."""
    return check_key(name_bytes(key))


def _pages(entries: Iterable[Entry], *, distinct: bool) -> Iterator[list[Entry]]:
    """Pages within the limits of a request; an entry that exceeds them has a page of its own.

    With `distinct`, no page has a key twice, so that a retry cannot reorder its writes.
    """
    page: list[Entry] = []
    names: set[bytes] = set()
    size_bytes = 0
    for entry in entries:
        size_bytes += len(entry.item) + 1
        if page and (size_bytes > _PAGE_BYTES_MAX or len(page) == KEYS_MAX or entry.name in names):
            yield page
            page, names, size_bytes = [], set(), len(entry.item) + 1
        page.append(entry)
        if distinct:
            names.add(entry.name)
    if page:
        yield page


def _error_of(result: Result, *, is_read: bool) -> DynamoError:
    """The error that a single request with this result would raise."""
    said = result.error or ""
    if result.status == 429:
        return RateLimited(said, result.retry_after_s or 1.0)
    headers = {"x-dynamo-definite": str(result.definite), "x-dynamo-acks": str(result.acks)}
    answer = Answer(status=result.status, headers=headers, body=said.encode(errors="replace"))
    return failure(answer, read=is_read) or Refused(result.status, said)
