"""Reads a watched key, without counting the read as a client's."""

from dataclasses import replace
from typing import Any

from msgspec import structs

from dynamo.api.buckets import BucketService
from dynamo.api.keys import KeyRequest, Work
from dynamo.api.large_reads import VALUE_BYTES
from dynamo.api.objects import ObjectService
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.ids import Key
from dynamo.core.objects.views import ObjectView
from dynamo.core.watch_limits import EVENT_BYTES_MAX
from dynamo.features.watches.node.subscriber import ChangeSubscriber
from dynamo.node.node import Node
from dynamo.node.requests.key_request import ClockRead
from dynamo.node.requests.scope import RequestScope

_OVERSIZED_BODY = bytes(EVENT_BYTES_MAX + 1)


class WatchReads:
    """The reads of one node's watches."""

    def __init__(self, node: Node, objects: ObjectService, buckets: BucketService) -> None:
        self._node = node
        self._coordinator = node.coordinator
        self._objects = objects
        self._properties = buckets.properties

    def read(
        self, key: Key, options: RequestOptions, scope: RequestScope
    ) -> Work[tuple[bytes, ObjectView]]:
        """Read an object without counting a hit, a miss or a latency. Also returns its encoded key.

        The members of a large collection are not read.
        """
        return self._objects.read(
            key,
            options,
            scope,
            self._watched_state_of,
            self._watched_state_in_steps,
            returns_value=False,
            is_timed=False,
        )

    def _watched_state_of(
        self, request: KeyRequest[Any], view: ObjectView | None = None
    ) -> tuple[bytes, ObjectView]:
        return request.encoded, self._objects.view_of_finished_read(
            request, view, counts_in_metrics=False
        )

    async def _watched_state_in_steps(self, request: KeyRequest[Any]) -> tuple[bytes, ObjectView]:
        view = (
            await self._objects.read_uncounted(request)
            if request.size_bytes > VALUE_BYTES
            else None
        )
        return self._watched_state_of(request, view)

    async def read_outline(
        self, key: Key, options: RequestOptions, scope: RequestScope
    ) -> tuple[bytes, ObjectView] | None:
        """Like `read`, but fetches no bodies. The view has oversized placeholders.

        Returns None unless the values are certainly too large for an event, or have expired.
        """
        properties = self._properties(key.bucket_type, key.bucket)
        if properties.consistent:  # only its coordinator knows which state is final
            return None
        encoded = self._coordinator.encode_key(key)
        read_outlines = self._node.installed[ChangeSubscriber].outlines.read
        if not (outlines := await read_outlines(encoded)):
            return None
        request: ClockRead[None] = ClockRead(
            self._coordinator.batcher.begin,
            lambda _request: None,
            key,
            encoded,
            self._node.ctx.clock_s() + scope.timeout_s,
            read=properties.read_quorum(options),
            conflicts=properties.conflicts,
            counts_in_metrics=False,
        )
        await request
        if not any(outline.clock().has_seen(request.found) for outline in outlines):
            outlines = await read_outlines(encoded)  # the key may have changed in between
        current = [outline for outline in outlines if outline.clock().has_seen(request.found)]
        if not (current and request.primaries):
            return None
        request.state = current[0]
        view = self._objects.view_of_finished_read(request, counts_in_metrics=False)
        # If some siblings are hidden or have expired, the others may fit an event.
        if len(view.values) < len(view.state):
            return None
        values = [
            (dot, value if value.deleted else replace(value, body=_OVERSIZED_BODY))
            for dot, value in view.values
        ]
        return encoded, structs.replace(view, values=values)
