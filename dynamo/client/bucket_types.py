"""Creates and activates a bucket type idempotently, while other processes may do the same.

The cluster guarantees that only one definition of a type ever becomes active. Racing callers can
invalidate each other's inactive definitions, however, so each one repeats "look, create if missing,
activate" until the type is active. A caller never replaces a definition that it has seen, which
ends the race, and it succeeds only after checking the definition that became active. A conflict
with an inactive definition is retried, because that definition may still lose the race.
"""

import random
import time
from collections.abc import Mapping
from typing import Final, Protocol

from dynamo.client.answers import Json, JsonObject
from dynamo.client.errors import BadAnswer, BucketTypeConflict, Denied, Refused, Unreachable
from dynamo.client.network.connections import Connections
from dynamo.client.requests import checked_timeout_s
from dynamo.core.buckets.property_rules import DEFAULTS, DW_REQUIRED, coerce_properties
from dynamo.core.support.backoff import next_backoff_s
from dynamo.errors import DynamoError

_PAUSE_S_MIN: Final = 0.05
_PAUSE_S_MAX: Final = 1.0

_FIXED_DEFAULTS: Final[JsonObject] = {"consistent": False, "datatype": None, "write_once": False}
"""Properties that decide what kind of data a type holds. They are compared even if omitted."""


class _BucketTypeAdmin(Protocol):
    """The methods of `Client` that the setup uses."""

    async def bucket_type(self, name: str) -> JsonObject: ...

    async def create_bucket_type(
        self, name: str, properties: Mapping[str, Json], *, allow_unknown: bool
    ) -> None: ...

    async def activate_bucket_type(self, name: str) -> object: ...

    async def update_bucket_type(self, name: str, properties: Mapping[str, Json]) -> None: ...


class BucketTypeSetup:
    """One call of `Client.ensure_bucket_type`."""

    def __init__(
        self, client: _BucketTypeAdmin, name: str, properties: JsonObject, *, allow_unknown: bool
    ) -> None:
        self._allow_unknown = allow_unknown
        self._client = client
        self._name = name
        self._properties = properties
        self._is_rejected = False
        self._existing: JsonObject = {}

    async def run(self, connections: Connections, retry_s: float) -> None:
        """Repeat the setup until it succeeds, fails permanently, or `retry_s` has passed."""
        deadline_s = time.monotonic() + checked_timeout_s(retry_s, "retry_s")
        pause_s = 0.0
        while True:
            try:
                if await self._attempt():
                    await self._require_dw()
                    return
                raise Refused(404, f"bucket type {self._name!r} is not active on every node yet")
            except (Denied, Unreachable, BadAnswer):
                raise
            except DynamoError:
                pause_s = next_backoff_s(pause_s, _PAUSE_S_MIN, _PAUSE_S_MAX)
                if self._is_rejected or time.monotonic() + pause_s >= deadline_s:
                    raise
            await connections.sleep(random.uniform(0, pause_s))

    async def _attempt(self) -> bool:
        was_active = await self._check()
        if was_active is None:
            await self._create()
        try:
            # Also for an active type: activation returns only after telling the other nodes.
            await self._client.activate_bucket_type(self._name)
        except Denied:
            if not was_active:
                raise
        return bool(was_active or await self._check())

    async def _require_dw(self) -> None:
        """Set a requested `dw` that may have matched only the built-in one, which is optional."""
        dw = self._properties.get("dw")
        if dw != DEFAULTS["dw"] or self._properties.get(DW_REQUIRED) is False:
            return
        if self._existing.get(DW_REQUIRED) or self._existing.get("consistent"):
            return
        await self._client.update_bucket_type(self._name, {"dw": dw})

    async def _create(self) -> None:
        try:
            await self._client.create_bucket_type(
                self._name, self._properties, allow_unknown=self._allow_unknown
            )
        except Refused as error:
            # Either another caller was faster, or the definition is invalid.
            if error.status != 429 and await self._check() is None:
                self._is_rejected = True
            raise

    async def _check(self) -> bool | None:
        """Return whether the type is active, or None if it does not exist.

        Raises:
            BucketTypeConflict: it has different properties.
        """
        try:
            status = await self._client.bucket_type(self._name)
        except Refused as error:
            if error.status == 404:
                return None
            raise
        if not isinstance(existing := status.get("props"), dict):
            raise BadAnswer("bucket type status response is missing 'props'", definite=True)
        self._existing = existing
        coerced, _ = coerce_properties(self._properties)
        requested = {**_FIXED_DEFAULTS, **self._properties, **coerced}
        actual: dict[str, Json] = _FIXED_DEFAULTS | existing
        differences = {
            name: (actual.get(name), wanted)
            for name, wanted in requested.items()
            if actual.get(name) != wanted and name != DW_REQUIRED
        }
        is_active = status.get("active") is True
        if differences:
            self._is_rejected = is_active
            if not is_active:
                remedy = "or replace the inactive type with create_bucket_type"
            elif fixed := [name for name in _FIXED_DEFAULTS if name in differences]:
                remedy = (
                    f"because {' and '.join(fixed)} cannot be changed after activation, or call"
                    " remove_bucket_type if the type has no keys"
                )
            else:
                remedy = "or change it with update_bucket_type"
            shown = "; ".join(
                f"{name} is {has!r:.80}, not {wanted!r:.80}"
                for name, (has, wanted) in differences.items()
            )
            raise BucketTypeConflict(
                f"bucket type {self._name!r} already exists with different properties: {shown}."
                f" Use another name, {remedy}",
                differences,
            )
        return is_active
