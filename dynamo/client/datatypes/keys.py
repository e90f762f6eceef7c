"""One key that holds a data type. Created by `counter`, `set`, `map` and `hll` of a bucket.

Like any write, an update goes to the next endpoint only if it certainly had no effect. A repeated
increment would count twice, so after an error that is not `definite` the application decides.

A removal undoes only the adds that one read saw, not concurrent ones. The caller passes the
context of that read, or the client reads first. Repeating a removal with the same context removes
nothing more, so an update that only removes members or fields is retried after any failure.
"""

import json
import operator
import re
from collections.abc import Callable, Sized
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, Generic, TypeVar, Unpack, cast

from dynamo.client.answers import (
    HttpAnswer,
    Json,
    JsonObject,
    error_code,
    expect_status,
    has_reached_primary,
    is_not_found,
)
from dynamo.client.bucket_requests import BucketRequestSender
from dynamo.client.datatypes.operations import (
    Changes,
    Members,
    counter_operation,
    decode_count_value,
    decode_map_value,
    decode_set_value,
    has_removals,
    has_removed,
    is_repeatable,
    map_operation,
    set_operation,
)
from dynamo.client.errors import BadAnswer, Refused, unconfirmed_absence
from dynamo.client.headers import parse_ttl_s
from dynamo.client.misses import read_and_confirm_miss
from dynamo.client.options import (
    GetOptions,
    KeyOptions,
    UpdateOptions,
    check_options,
    options_declared_by,
)
from dynamo.client.paths import Name, Option, key_path
from dynamo.client.requests import ClientRequest
from dynamo.client.usage_warnings import warn_of_stand_ins
from dynamo.client.values import Context
from dynamo.core.datatypes.content import FIELD_KINDS
from dynamo.core.ids import DEFAULT_BUCKET_TYPE
from dynamo.core.support.error_codes import ErrorCode
from dynamo.errors import BadRequest, DynamoError

_V = TypeVar("_V")

_INVALID = re.compile(rb"Invalid operation on datatype '(?P<kind>\w+)': (?P<start>[^:\n]*)")
"""Riak's error for an update that does not fit the data type. It quotes the update."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Fetched(Generic[_V]):
    """The result of reading a data type. It is truthy if the key exists, regardless of its value.

    Attributes:
        value: The value after merging all concurrent updates. It is 0 or empty if the key does not
            exist.
        exists: False if the key was never written, was deleted or has expired.
        context: The causal context of a set or map. Pass it to a removal that is based on this
            read.
        ttl_s: The number of seconds until the key expires, or None if it does not expire.
        reached_primary: False if only stand-ins responded, so the value may be incomplete.
        count: The total number of members or fields, if `value` contains only some of them.
        continuation: The token to pass to `page` for the next page, or None if this is the last
            page.
    """

    value: _V
    exists: bool
    context: Context | None = None
    ttl_s: float | None = None
    reached_primary: bool = True
    count: int | None = None
    continuation: str | None = None

    def __bool__(self) -> bool:
        return self.exists


class DataTypeKey(Generic[_V]):
    """The base class of the handles for one counter, set, map or HyperLogLog key."""

    _kinds: ClassVar[tuple[str, ...]]
    _empty: ClassVar[Json]
    _read: Callable[[Json], _V]

    def __init__(self, requests: BucketRequestSender, name: Name) -> None:
        self._requests = requests
        self._key = requests.key(name)
        # The default bucket type supports only Riak 1.4's counters, which have their own path and
        # are sent as plain numbers instead of JSON objects.
        self._is_plain = self._key.bucket_type == DEFAULT_BUCKET_TYPE
        if self._is_plain and "counter" not in self._kinds:
            raise self._wrong_type_error("the bucket has no type")
        self._path = key_path(self._key, "counters" if self._is_plain else "datatypes")

    async def get(self, **options: Unpack[GetOptions]) -> Fetched[_V]:
        """Read the key. A missing key does not raise an exception; it returns a falsy result.

        Raises:
            QuorumError: Too few replicas responded. Also raised if only stand-ins report the key
                as missing, since it may exist, unless you pass `allow_partial`.
        """
        return await self._get([], options)

    async def _get(
        self,
        query: list[Option],
        options: GetOptions,
        is_miss: Callable[[Fetched[_V]], bool] = operator.not_,
    ) -> Fetched[_V]:
        read = partial(self._fetch, query)
        timeout_s = self._requests.client_parts.timeout_s
        return await read_and_confirm_miss(read, options, timeout_s, is_miss)

    async def _fetch(self, query: list[Option], options: GetOptions) -> Fetched[_V]:
        request = ClientRequest(method="GET", path=self._path, options=query)
        return self._parse_fetched(await self._ask(request, options, GetOptions), read=True)

    async def _update(self, operation: Json, options: KeyOptions, *, returns: bool) -> HttpAnswer:
        request = ClientRequest(
            method="POST",
            path=self._path,
            options=[
                ("returnvalue" if self._is_plain else "returnbody", returns or None),
                ("plain_names", "map" in self._kinds or None),
            ],
            headers={"content-type": "application/json"},
            body=json.dumps(operation).encode(),
            is_idempotent=is_repeatable(operation),
        )
        try:
            answer = await self._ask(request, options, UpdateOptions)
        except DynamoError as error:
            if not (error.definite or request.is_idempotent):
                error.add_note(
                    "the update may have been applied; retrying an increment may count it twice"
                )
            raise
        expect_status(answer, 200 if returns else 204, read=False)
        return answer

    async def _apply(
        self, operation: JsonObject, context: Context | None, options: KeyOptions
    ) -> None:
        check_options(options, UpdateOptions)
        if operation:
            seen: JsonObject = {} if context is None else {"context": str(context)}
            await self._update(operation | seen, options, returns=False)

    async def _read_before_removal(
        self, options: KeyOptions, has_items: Callable[[_V], bool]
    ) -> Fetched[_V]:
        """Read a context. That of stand-ins would remove nothing that their value lacks."""
        check_options(options, UpdateOptions)
        reading = options_declared_by(options, GetOptions)
        seen = await self._fetch([("max_results", 1)], reading)
        if not seen.reached_primary and seen.continuation:
            seen = await self._fetch([], reading)
        if not seen.reached_primary and not (seen.exists and has_items(seen.value)):
            raise unconfirmed_absence("the item to remove" if seen.exists else "the key")
        return _warn_if_only_stand_ins(seen, "the removed items may still be present")

    async def _ask(
        self, request: ClientRequest, options: KeyOptions, kind: type[KeyOptions]
    ) -> HttpAnswer:
        answer = await self._requests.send_request(self._key, request, options, kind)
        if (code := error_code(answer)) == ErrorCode.NO_DATATYPE:
            raise self._wrong_type_error("the bucket's type has no datatype")
        if code == ErrorCode.SIBLINGS_REQUIRED:
            raise self._wrong_type_error("the bucket has no type, and allow_mult is not enabled")
        invalid = _INVALID.match(answer.body) if answer.status == 400 else None
        # If the error quotes the start of the whole update, the key's own data type is wrong.
        # Otherwise the error is about a field of a map.
        if invalid and (request.body or b"").startswith(invalid["start"]):
            held = invalid["kind"].decode()
            if held not in self._kinds or (held == "gset" and b"remove" in invalid["start"]):
                reason = (
                    f"the bucket's type has the datatype {held}, which does not support this"
                    " operation"
                )
                raise Refused(400, str(self._wrong_type_error(reason)))
        return answer

    def _parse_fetched(self, answer: HttpAnswer, *, read: bool) -> Fetched[_V]:
        exists = not is_not_found(answer)
        if exists:
            expect_status(answer, 200, read=read)
        try:
            if self._is_plain:
                document: Any = {"type": "counter", "value": int(answer.body) if exists else 0}
            else:
                document = json.loads(answer.body)
            if document["type"] in self._kinds:
                return Fetched(
                    value=self._read(document["value"] if exists else self._empty),
                    exists=exists,
                    context=Context.parse(document["context"]) if document.get("context") else None,
                    ttl_s=parse_ttl_s(answer.headers),
                    reached_primary=has_reached_primary(answer),
                    count=document.get("count"),
                    continuation=document.get("continuation"),
                )
        except (ValueError, LookupError, TypeError, RecursionError, DynamoError) as error:
            raise BadAnswer(
                f"invalid data type value in response: {error!r}", definite=read
            ) from error
        raise self._wrong_type_error(f"the bucket's type has the datatype {document['type']}")

    def _wrong_type_error(self, reason: str) -> BadRequest:
        kind = self._kinds[0]
        return BadRequest(
            f"{reason}; use a bucket type with the datatype {kind} (`--type` on the command line,"
            f" `bucket_type` in Python). To create one, run `dynamo bucket-type create {kind}s"
            f' \'{{"datatype":"{kind}"}}\'`'
        )


class CounterKey(DataTypeKey[int]):
    """A 64-bit integer counter, returned by `BucketClient.counter`."""

    _kinds = ("counter",)
    _empty = 0
    _read = staticmethod(decode_count_value)

    async def increment(self, by: int = 1, **options: Unpack[UpdateOptions]) -> int:
        """Add `by`, which may be negative, and return the new total.

        The total is not a unique ID, because two clients can get the same one during a network
        partition. After an error that is not `definite`, the increment may have been applied.
        """
        answer = await self._update(counter_operation(by), options, returns=True)
        return _warn_if_only_stand_ins(
            self._parse_fetched(answer, read=False), "the total may be missing some increments"
        ).value


class CollectionKey(DataTypeKey[_V]):
    """The base class of `SetKey` and `MapKey`."""

    async def count(self, **options: Unpack[GetOptions]) -> int:
        """Return the number of members or fields."""
        page = _warn_if_only_stand_ins(
            await self.page(max_results=1, **options), "the count may be too low"
        )
        return len(cast("Sized", page.value)) if page.count is None else page.count

    async def page(
        self,
        continuation: str | None = None,
        *,
        max_results: int = 1000,
        **options: Unpack[GetOptions],
    ) -> Fetched[_V]:
        """Return up to `max_results` members or fields, in no particular order.

        To get the next page, pass the result's `continuation`. Every member that exists throughout
        the iteration appears on one of the pages.
        """
        return await self._get(
            [("max_results", max_results), ("continuation", continuation)], options
        )


class SetKey(CollectionKey[frozenset[str]]):
    """A set of strings, returned by `BucketClient.set`. A `gset` does not support removal.

    `get` is rejected for a set with more than 10,000 members. Use `page` to read a larger set.
    """

    _kinds = ("set", "gset")
    _empty: ClassVar[Json] = []
    _read = staticmethod(decode_set_value)

    async def contains(self, member: str, **options: Unpack[GetOptions]) -> bool:
        """Return whether the set contains `member`, without reading the whole set.

        Like a missing key in `get`, a missing member must be confirmed by a primary.
        """
        _require_strings("contains", (member,))
        seen = await self._get([("member", member)], options, lambda seen: member not in seen.value)
        return member in _warn_if_only_stand_ins(seen, "the answer may be outdated").value

    async def add(self, *members: str, **options: Unpack[UpdateOptions]) -> None:
        """Add members.

        Retrying after an error that is not `definite` can restore a member that another client has
        removed in the meantime, so the client does not do that automatically.
        """
        await self._apply(
            set_operation(Members(add=_require_strings("add", members))), None, options
        )

    async def remove(
        self, *members: str, context: Context | None = None, **options: Unpack[UpdateOptions]
    ) -> None:
        """Remove members, undoing the additions that `context` covers.

        Without a context, the client reads the key first. A member that is added again concurrently
        remains in the set. Removing a missing member does not raise an exception, provided that a
        primary confirms its absence. If the response is lost, the client retries with the same
        context.
        """
        operation = set_operation(Members(remove=_require_strings("remove", members)))
        if context is None:
            seen = await self._read_before_removal(options, lambda held: held.issuperset(members))
            if not seen.exists:
                return
            context = seen.context
        await self._apply(operation, context, options)


class HllKey(DataTypeKey[int]):
    """A HyperLogLog, returned by `BucketClient.hll`.

    It estimates the number of distinct strings that were added, using constant space.
    """

    _kinds = ("hll",)
    _empty = 0
    _read = staticmethod(decode_count_value)

    async def add(self, *members: str, **options: Unpack[UpdateOptions]) -> None:
        """Add members to the estimate. A member that is added twice counts once."""
        await self._apply(
            set_operation(Members(add=_require_strings("add", members))), None, options
        )


class MapKey(CollectionKey[dict[str, Any]]):
    """A map of named fields, returned by `BucketClient.map`.

    A field is a register (a string), a flag, a counter, a set or a nested map. An update with
    another type replaces the field. If concurrent updates leave one name with several types, reads
    add a suffix, as in `name_counter` and `name_set`, and `update` accepts those names.

    `get` is rejected for a map with more than 10,000 fields. Use `page` or `fields` to read a
    larger map.
    """

    _kinds = ("map",)
    _empty: ClassVar[Json] = {}
    _read = staticmethod(decode_map_value)

    async def fields(
        self, name: str, *more: str, **options: Unpack[GetOptions]
    ) -> Fetched[dict[str, Any]]:
        """Like `get`, but read only the named fields. A primary must confirm a missing field."""
        names = _require_strings("fields", (name, *more))
        typed = [f"{name}_{kind}" for name in names for kind in FIELD_KINDS.values()]

        def lacks_field(seen: Fetched[dict[str, Any]]) -> bool:
            untyped = {field.rpartition("_")[0] for field in seen.value.keys() & typed}
            return not untyped.union(seen.value).issuperset(names)

        return await self._get([("member", member) for member in typed], options, lacks_field)

    async def update(
        self, changes: Changes, *, context: Context | None = None, **options: Unpack[UpdateOptions]
    ) -> None:
        """Change the given fields atomically, and keep the others.

        Args:
            changes: The change for each field, such as `{"name": "Alice", "admin": True, "visits":
                Increment(1), "tags": Members(add=["new"]), "address": {"city": "Oslo"}, "phone":
                None}`. None removes a field.
            context: The context of a read. Removals undo only the updates that it covers. Without a
                context, the client reads the key before a removal.
            **options: The quorums, TTL and other options.
        """
        operation = map_operation(changes)
        if context is None and has_removals(changes):
            seen = await self._read_before_removal(options, lambda held: has_removed(held, changes))
            operation = map_operation(changes, may_remove=seen.exists)
            context = seen.context
        await self._apply(operation, context, options)


def _warn_if_only_stand_ins(fetched: Fetched[_V], consequence: str) -> Fetched[_V]:
    """Return `fetched`, after a warning if only stand-ins answered.

    It is for methods that return a bare value, whose callers cannot check `reached_primary`.
    """
    if not fetched.reached_primary:
        warn_of_stand_ins(consequence)
    return fetched


def _require_strings(method: str, members: tuple[str, ...]) -> tuple[str, ...]:
    """Check that each argument of `method` is a string. Raises `BadRequest` otherwise."""
    for member in members:
        if not isinstance(member, str):
            raise BadRequest(
                f"{method} expects each member as a separate str argument, got {member!r:.80}: use"
                f' {method}("a", "b"), or {method}(*members) for a list'
            )
    return members
