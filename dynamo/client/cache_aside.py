"""`get_or_load`: read a cached value, or load and store it. See also `loading.py`."""

import inspect
from collections.abc import (
    Awaitable,
    Callable,
    Sequence,
)
from contextlib import suppress
from typing import Final, Unpack

from dynamo.client.answers import has_reached_primary
from dynamo.client.codecs import T, decode_with, encode_with
from dynamo.client.conditions import condition_headers
from dynamo.client.errors import ClientError, ConditionFailed, Undecodable
from dynamo.client.headers import parse_context
from dynamo.client.loading import PendingLoad
from dynamo.client.network.endpoint_log import log
from dynamo.client.options import (
    DeleteOptions,
    LoadOptions,
    PutOptions,
    ReadOptions,
    check_options,
    options_declared_by,
)
from dynamo.client.paths import Name, key_path
from dynamo.client.requests import ClientRequest
from dynamo.client.single_keys import SingleKeyRequests, expect_stored
from dynamo.client.usage_warnings import warn_of_stand_ins
from dynamo.client.values import Found, covers_no_write
from dynamo.core.values import Value
from dynamo.errors import RequestError

_WITHOUT_LEASES: Final = (400, 404, 405)
"""The statuses of a lease in a Redis database, or in a cluster that is still being upgraded."""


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
        `timeout_s` for its result or error. Other processes may load the key too, and the value
        that is stored first wins. If the key has siblings, this method returns the newest instead
        of raising `Conflict`, or loads the key again if one of them is a tombstone. If only
        stand-ins responded, the loaded value is stored only if the bucket has `allow_mult`, or the
        default policy and a resolver.

        The loaded value is returned but not stored if any client writes or deletes the key, or
        flushes the bucket, during the load.

        A value that the codec cannot decode, for example after a change to its class, is loaded
        again and replaced. The client logs a warning when that happens.
        """
        check_options(options, LoadOptions)
        has_loaded = False

        async def read_again_or_load(own: PendingLoad) -> Value:
            nonlocal has_loaded
            seen, may_store = await self._lease_or_read(key, options)
            if (cached := self._newest_if_decodable(seen)) is not None:
                return cached
            if _newest(seen.siblings) is not None:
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
            if not (may_store and own.begin_storing()):
                return value
            try:
                await self._store_loaded(key, value, seen, options)
            except ConditionFailed:  # another process has stored or deleted the key
                seen = await self._read_cached(key, options)
                if (cached := self._newest_if_decodable(seen)) is not None:
                    return cached
                own.is_invalidated = True
            return value

        seen = await self._read_cached(key, options)
        if (value := _newest(seen.siblings)) is not None:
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

    async def _read_cached(self, key: Name, options: LoadOptions) -> Found[T]:
        """Read a key. An unconfirmed miss only causes a load, so the cache stays available."""
        return await self.get(key, allow_partial=True, **options_declared_by(options, ReadOptions))

    async def _lease_or_read(self, key: Name, options: LoadOptions) -> tuple[Found[T], bool]:
        """Take a lease on the key, or else read it, since another caller may just have loaded it.

        Returns the key's state, and whether a loaded value may be stored under that state.
        """
        full_key = self._requests.key(key)
        request = ClientRequest(
            method="POST", path=f"{key_path(full_key)}/lease", is_idempotent=True
        )
        available: LoadOptions = {"sloppy_condition": True, **options}
        has_leases = True
        try:
            answer = await self._requests.send_request(
                full_key, request, options_declared_by(available, DeleteOptions), DeleteOptions
            )
            has_leases = answer.status not in _WITHOUT_LEASES
            if answer.status == 204 and (context := parse_context(answer.headers)) is not None:
                reached_primary = has_reached_primary(answer)
                return Found(siblings=(), context=context, reached_primary=reached_primary), True
        except (ClientError, RequestError):
            pass  # the read may still succeed, and otherwise reports the problem
        seen = await self._read_cached(key, options)
        # A delete of an absent key would leave no trace, so storing it requires the lease.
        return seen, seen.exists or not (has_leases and seen.reached_primary)

    async def _store_loaded(
        self, key: Name, value: Value, seen: Found[T], options: LoadOptions
    ) -> None:
        """Store a loaded value. Raises `ConditionFailed` if the key has changed since `seen`."""
        conditions = condition_headers(seen.context, seen if self._needs_condition(seen) else None)
        if seen.reached_primary and not covers_no_write(seen.context):
            # Unlike an ETag, the context also changes when a lease or expired value is deleted.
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
    """The value to serve. A tombstone among the siblings may have invalidated the others."""
    if any(sibling.deleted for sibling in siblings):
        return None
    return max(siblings, key=lambda value: value.modified_at_ms, default=None)
