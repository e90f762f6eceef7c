"""Decodes large values piece by piece, so that the event loop can serve other requests."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from io import BytesIO
from typing import Final

from msgspec import structs

from dynamo.core.encoding.codec import decode_value, split_header_and_body
from dynamo.core.ids import Dot
from dynamo.core.objects.views import ObjectView, object_view_of
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.versioning.siblings import Encoded, Siblings

VALUE_BYTES: Final = 2**20
"""Values above this size count as large."""

_STEP_BYTES: Final = 2**19


async def decode_view_in_steps(
    state: Siblings,
    conflicts: Conflicts,
    cluster_ms: Callable[[], int],
    by_stand_ins: bool,
    key_hash: bytes = b"",
) -> ObjectView:
    """Like `object_view_of`, but yields to the event loop while it copies large bodies.

    Raises:
        CodecError: a stored value is malformed.
    """
    bodies: dict[Dot, memoryview] = {}

    def without_body(dot: Dot, encoded: Encoded) -> Encoded:
        rest, body = split_header_and_body(encoded)
        if len(body) <= _STEP_BYTES or decode_value(rest).datatype_state:
            return encoded
        bodies[dot] = body
        return rest

    entries = {
        actor: (last, tuple(without_body(Dot(actor, last - age), v) for age, v in enumerate(live)))
        for actor, (last, live) in state.entries.items()
    }
    view = object_view_of(Siblings(entries), conflicts, cluster_ms, by_stand_ins, key_hash=key_hash)
    for at, (dot, value) in enumerate(view.values):
        if dot in bodies and not value.deleted:
            view.values[at] = dot, replace(value, body=await _copy_in_steps(bodies[dot]))
    return structs.replace(view, state=state)


async def _copy_in_steps(body: memoryview) -> bytes:
    copy = BytesIO()  # `getvalue` returns the buffer without another copy
    for start in range(0, len(body), _STEP_BYTES):
        copy.write(body[start : start + _STEP_BYTES])
        await asyncio.sleep(0)
    return copy.getvalue()
