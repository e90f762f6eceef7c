"""`get_or_load`: read a cached value, or load and store it. See also `loading.py`."""

import inspect
from collections.abc import (
    Awaitable,
    Callable,
    Sequence,
)
from contextlib import suppress
from typing import Unpack

from dynamo.client.codecs import T, decode_with, encode_with
from dynamo.client.conditions import condition_headers
from dynamo.client.errors import ConditionFailed, Undecodable
from dynamo.client.loading import Load
from dynamo.client.network.endpoint_log import log
from dynamo.client.options import (
    LoadOptions,
    PutOptions,
    ReadOptions,
    check_options,
    options_declared_by,
)
from dynamo.client.paths import Name
from dynamo.client.single_keys import SingleKeyRequests, expect_stored
from dynamo.client.usage_warnings import warn_of_stand_ins
from dynamo.client.values import Found, covers_no_write
from dynamo.core.values import Value


class CacheAside(SingleKeyRequests[T]):
    """The part of `BucketClient` that uses the bucket as a cache."""

    async def get_or_load(
        self,
        key: Name,
        load: Callable[[], Awaitable[T | Value | bytes] | T | Value | bytes],
        **options: Unpack[LoadOptions],
    ) -> T:
        """Return the value of `key`. If it has none, store and return the result of `load()`.

        Within one client, only one caller loads a key at a time, and the others wait up to
        `timeout_s` for its result or error. Other processes may load the key too. Without a
        resolver, the value that is stored first wins. If the key has siblings, this method returns
        the newest instead of raising `Conflict`. If only stand-ins responded, the loaded value is
        stored only if the bucket has `allow_mult`, or the default policy and a resolver.

        The loaded value is not stored if this client deletes the key or flushes the bucket during
        the load, or if any client deletes the expired value that is being reloaded. Another
        client's delete of an absent key does not prevent a stale value, so set `ttl_s`.

        A value that the codec cannot decode, for example after a change to its class, is loaded
        again and replaced. The client logs a warning when that happens.
        """
        check_options(options, LoadOptions)
        has_loaded = False

        async def read_again_or_load(own: Load) -> Value:
            nonlocal has_loaded
            seen = await self.get(
                key, **options_declared_by(options, ReadOptions)
            )  # read again, since another caller may just have loaded the key
            if (cached := self._newest_if_decodable(seen)) is not None:
                return cached
            if seen:
                log.warning(
                    "reloading a value in bucket %r that the codec cannot decode",
                    self._requests.key(key).bucket.decode(errors="replace"),
                )
            has_loaded = True
            loaded = load()
            value = encode_with(
                await loaded if inspect.isawaitable(loaded) else loaded, self._codec
            )
            if await self._could_hide_value(seen, options):
                warn_of_stand_ins(
                    "the loaded value was not stored, because the key may already have a value"
                )
                return value
            await self._check_resolver(options.get("timeout_s"))
            if not own.begin_storing():
                return value
            try:
                await self._store_loaded(key, value, seen, options)
            except ConditionFailed:  # another process has stored or deleted the key
                seen = await self.get(key, **options_declared_by(options, ReadOptions))
                if (cached := self._newest_if_decodable(seen)) is not None:
                    return cached
                own.is_invalidated = True
            return value

        value = _newest((await self.get(key, **options_declared_by(options, ReadOptions))).siblings)
        if value is not None:
            with suppress(Undecodable):
                return decode_with(value, self._codec, key)
        wait_s = options.get("timeout_s") or self._client_parts.timeout_s
        full_key = self._requests.key(key)
        loads = self._client_parts.loads
        while True:
            value = await loads.join_or_load(full_key, read_again_or_load, wait_s)
            try:
                return decode_with(value, self._codec, key)
            except Undecodable:
                if has_loaded:  # otherwise, it came from a concurrent caller with another codec
                    raise

    async def _store_loaded(
        self, key: Name, value: Value, seen: Found[T], options: LoadOptions
    ) -> None:
        """Store a loaded value. Raises `ConditionFailed` if the key has changed since `seen`."""
        conditions = condition_headers(seen.context, seen if self._needs_condition(seen) else None)
        if seen.reached_primary and not covers_no_write(seen.context):
            # Unlike an ETag, the context also changes when an expired value is deleted.
            conditions["x-riak-if-not-modified"] = str(seen.context)
        # Either of two loaded values will do, so the condition need not cost availability.
        available: LoadOptions = {"sloppy_condition": True, **options}
        answer = await self._write(
            key, value, conditions, options_declared_by(available, PutOptions)
        )
        expect_stored(answer)

    def _newest_if_decodable(self, seen: Found[T]) -> Value | None:
        if (value := _newest(seen.siblings)) is not None:
            with suppress(Undecodable):
                decode_with(value, self._codec)
                return value
        return None


def _newest(siblings: Sequence[Value]) -> Value | None:
    values = (sibling for sibling in siblings if not sibling.deleted)
    return max(values, key=lambda value: value.modified_at_ms, default=None)
