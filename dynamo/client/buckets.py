"""The client for one bucket. It inherits from `single_keys.py` and `bucket_admin.py`."""

import inspect
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TypeVar, Unpack

from dynamo.client.bucket_requests import LISTING_S as LISTING_S
from dynamo.client.bucket_requests import OnReceipt as OnReceipt
from dynamo.client.bulk.reads import make_bulk_read_call
from dynamo.client.bulk.writes import Put, delete_many, put_many
from dynamo.client.codecs import T, decode_with, encode_with
from dynamo.client.conditions import condition_headers
from dynamo.client.datatypes.keys import CounterKey, HllKey, MapKey, SetKey
from dynamo.client.errors import ConditionFailed
from dynamo.client.headers import TTL
from dynamo.client.indexes import Indexes, inherited_index_entries, with_index_entries
from dynamo.client.options import (
    DeleteOptions,
    PutOptions,
    ReadOptions,
    UpdateOptions,
    check_options,
    options_declared_by,
)
from dynamo.client.paths import Name
from dynamo.client.retries import RETRY_S, UpdateRetries
from dynamo.client.single_keys import SingleKeyRequests
from dynamo.client.usage_warnings import warn_of_stand_ins
from dynamo.client.values import Context, Found
from dynamo.core.values import Value
from dynamo.errors import DynamoError, only_stand_ins

_Key = TypeVar("_Key", bound=Name)


class BucketClient(SingleKeyRequests[T]):
    """One bucket of a cluster, whose codec reads values as `T`. Created by `Client.bucket`.

    The keyword `options` of a request are in dynamo/client/options.py. Every method may raise the
    errors in dynamo/client/errors.py.
    """

    async def get_many(
        self, keys: Iterable[Name], **options: Unpack[ReadOptions]
    ) -> list[Found[T]]:
        """`get` for any number of keys, up to 1,000 a request. Returns the results in order.

        `timeout_s` applies to each request. Sessions, request ids and receipts are not supported.

        Raises:
            BulkError: some keys failed; it has the results of the others.
        """
        pages = make_bulk_read_call(
            self._requests, keys, options, self._codec, self._resolve, self.get
        )
        return await pages.run()

    async def get_each(
        self, keys: Iterable[_Key], **options: Unpack[ReadOptions]
    ) -> AsyncIterator[tuple[_Key, Found[T] | DynamoError]]:
        """Like `get_many`, but yield each key with its result or error, in no particular order.

        It needs only bounded memory, however many keys there are.
        """
        pages = make_bulk_read_call(
            self._requests, keys, options, self._codec, self._resolve, self.get
        )
        async for entry, result in pages.iter_results():
            yield entry.given, result

    async def put_many(
        self,
        values: Mapping[str, T | Value | bytes]
        | Mapping[bytes, T | Value | bytes]
        | Iterable[tuple[Name, T | Value | bytes] | Put],
        **options: Unpack[PutOptions],
    ) -> None:
        """`put` for a dict, or for pairs of key and value; a `Put` can add a context and a TTL.

        Each write succeeds or fails by itself. Writes to one key are made in order.

        Raises:
            BulkError: some failed; it tells which, and whether they may have had an effect.
        """
        await put_many(self._requests, values, options, self._codec, self.put)

    async def delete_many(
        self,
        keys: Iterable[Name | tuple[Name, Context | None]],
        **options: Unpack[DeleteOptions],
    ) -> list[bool]:
        """`delete` for keys, or for pairs of key and context. Returns the results in order.

        Raises:
            BulkError: some keys failed; the error has the results of the others.
        """
        return await delete_many(self._requests, keys, options)

    async def update(
        self,
        key: Name,
        change: Callable[[T | None], T | Value | bytes | None],
        *,
        keep_ttl: bool | None = None,
        indexes: Indexes | None = None,
        conditional: bool = False,
        retry_s: float = RETRY_S,
        **options: Unpack[UpdateOptions],
    ) -> T | None:
        """Read a value, change it, and write it back with the context of the read.

        In a consistent bucket, or with `conditional`, an update that loses to another write begins
        again, so `change` may be called several times. At most one of its results is written.
        Otherwise concurrent updates leave siblings in a bucket with `allow_mult`, which the
        resolver merges at the next read, and in other buckets all but one of them are lost.

        Args:
            key: the key to update.
            change: gets the current value (None if there is none) and returns the new one, or None
                to write nothing. Bytes get the content type of the current value.
            keep_ttl: if True, the new value expires when the current one would have, and nothing
                is written if that time has passed; `ttl_s` then counts only if there is no current
                value. Otherwise the expiry is set anew, as by `put`. If that drops an expiry, the
                client warns once for each bucket, unless this is False or `ttl_s` is given.
                A kept expiry time may shift by up to the request's latency.
            indexes: new secondary index terms, by field. The entries of other fields stay, unless
                `change` returns a `Value`.
            conditional: write only if the key is still as it was read, as `put` with `if_match`.
            retry_s: no new attempt begins after this time.
            **options: apply to the read and to the write separately.

        Returns:
            The written value; None if nothing was written.

        Raises:
            ConditionFailed: other writes won until `retry_s` was over. Nothing was written.
            QuorumError: also if only stand-ins say that there is no value, and the bucket keeps no
                siblings. The write would hide a value that the primaries may have.
            DynamoError: if it is not `definite`, the change is applied once or not at all.
        """
        check_options(options, UpdateOptions)
        retries = UpdateRetries(self._client_parts.connections, retry_s)
        return await retries.retry_until_condition_holds(
            partial(
                self._try_update,
                key,
                change,
                retries,
                options,
                keep_ttl=keep_ttl,
                indexes=indexes,
                conditional=conditional,
            )
        )

    async def _try_update(
        self,
        key: Name,
        change: Callable[[T | None], T | Value | bytes | None],
        retries: UpdateRetries,
        options: UpdateOptions,
        *,
        keep_ttl: bool | None,
        indexes: Indexes | None,
        conditional: bool,
    ) -> T | ConditionFailed | None:
        """One attempt of `update`."""
        asked_at_s = time.monotonic()  # before the read, so a slow answer cannot extend the TTL
        seen = await self.get(key, **options_declared_by(options, ReadOptions))
        if await self._could_hide_value(seen, options):
            raise only_stand_ins()
        before = seen.value
        kept = inherited_index_entries(seen.siblings, before, self._codec)
        changed = change(before)
        if changed is None:
            if not (seen or seen.reached_primary):
                warn_of_stand_ins("update() found no value, but there may be one")
            return None
        if self._resolve is not None:
            await self._check_resolver(options.get("timeout_s"))
        content_type = before.content_type if isinstance(before, Value) else None
        value = encode_with(changed, self._codec, content_type)
        if kept and not isinstance(changed, Value):
            value = replace(value, indexes=(*value.indexes, *kept))
        value = with_index_entries(value, indexes)
        after = decode_with(value, self._codec)
        put, expires_at_s = options_declared_by(options, PutOptions), None
        if keep_ttl and seen:
            put["ttl_s"] = put["ttl_jitter"] = None
            if seen.ttl_s is None:
                put["ttl_s"] = 0
            elif (expires_at_s := asked_at_s + seen.ttl_s) <= time.monotonic():
                return None
        conditions = condition_headers(seen.context, seen if conditional else None)
        send = partial(self._write, key, value, conditions, put, expires_at_s=expires_at_s)
        answer = await retries.write_at_most_once(send, self._is_consistent if seen else None)
        if isinstance(answer, ConditionFailed):
            return answer
        is_dropped = seen.ttl_s is not None and TTL not in answer.headers
        if is_dropped and keep_ttl is None and options.get("ttl_s") is None:
            self._warn_of_dropped_expiry()
        return after

    async def get_or_load(
        self,
        key: Name,
        load: Callable[[], Awaitable[T | Value | bytes] | T | Value | bytes],
        **options: Unpack[UpdateOptions],
    ) -> T:
        """The value of `key`; if it has none, store and return what `load()` returns.

        In one client, one caller at a time loads a key. The others wait up to `timeout_s` for its
        result or its error. Other processes may load it too, so siblings raise no `Conflict`:
        the newest is returned. The loaded value is not stored if only stand-ins answered and the
        bucket keeps no siblings, since it could hide a value that the primaries have.
        """
        check_options(options, UpdateOptions)

        async def read_again_or_load() -> Value:
            seen = await self.get(
                key, **options_declared_by(options, ReadOptions)
            )  # read again, since another caller may just have loaded the key
            if (cached := _newest(seen.siblings)) is not None:
                return cached
            loaded = load()
            value = encode_with(
                await loaded if inspect.isawaitable(loaded) else loaded, self._codec
            )
            if await self._could_hide_value(seen, options):
                warn_of_stand_ins("the loaded value is not stored, since the key may have one")
                return value
            try:
                await self.put(
                    key, value, context=seen.context, **options_declared_by(options, PutOptions)
                )
            except ConditionFailed:  # the bucket is consistent, and another process was first
                seen = await self.get(key, **options_declared_by(options, ReadOptions))
            return _newest(seen.siblings) or value

        value = _newest((await self.get(key, **options_declared_by(options, ReadOptions))).siblings)
        if value is None:
            wait_s = options.get("timeout_s") or self._client_parts.timeout_s
            full_key = self._requests.key(key)
            value = await self._client_parts.loads.join_or_load(
                full_key, read_again_or_load, wait_s
            )
        return decode_with(value, self._codec)

    def counter(self, key: Name) -> CounterKey:
        """The counter of this key. The bucket's type must have the datatype `counter`."""
        return CounterKey(self._requests, key)

    def set(self, key: Name) -> SetKey:
        """The set of this key. The bucket's type must have the datatype `set` or `gset`."""
        return SetKey(self._requests, key)

    def map(self, key: Name) -> MapKey:
        """The map of this key. The bucket's type must have the datatype `map`."""
        return MapKey(self._requests, key)

    def hll(self, key: Name) -> HllKey:
        """The HyperLogLog of this key. The bucket's type must have the datatype `hll`."""
        return HllKey(self._requests, key)

    async def _could_hide_value(self, seen: Found[T], options: UpdateOptions) -> bool:
        """Whether a write after the read `seen` could overwrite a value that the read missed.

        That is so if only stand-ins said "not found", and the bucket keeps no siblings.
        """
        is_unsure = not (seen.exists or seen.reached_primary)
        return is_unsure and not await self._keeps_siblings(options.get("timeout_s"))


def _newest(siblings: Sequence[Value]) -> Value | None:
    values = (sibling for sibling in siblings if not sibling.deleted)
    return max(values, key=lambda value: value.modified_at_ms, default=None)
