"""Reads of large values: limits how many run at once, and decodes them piece by piece.

A read holds its value until the other replicas have answered, so dozens at once would hold all
those values in memory. The size of a value is known only after it was read or stored once, so keys
of large values are remembered.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import replace
from io import BytesIO
from typing import Final, TypeVar

from msgspec import structs

from dynamo.core.encoding.codec import decode_value, split_header_and_body
from dynamo.core.ids import Dot, Key
from dynamo.core.objects.views import ObjectView, object_view_of
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.versioning.siblings import Encoded, Siblings
from dynamo.errors import DeadlineExceeded, Overloaded
from dynamo.node.requests.key_request import KeyRequest

_T = TypeVar("_T")

VALUE_BYTES: Final = 2**20
"""Values above this size count as large."""

AT_ONCE_MAX: Final = 2
WAIT_S_MAX: Final = 5.0
_KEYS_MAX: Final = 4096
_STEP_BYTES: Final = 2**19


class LargeReadLimiter:
    """Remembers the keys of large values, and limits the reads of them."""

    def __init__(self) -> None:
        self.sizes: OrderedDict[Key, int] = OrderedDict()
        self._semaphore = asyncio.Semaphore(AT_ONCE_MAX)

    def is_known_large(self, key: Key) -> bool:
        """Whether the value of a key was large when it was last read or stored here."""
        return bool(self.sizes) and key in self.sizes

    def remember_large(self, key: Key, size_bytes: int = VALUE_BYTES) -> None:
        """Remember that a key's value is large. Beyond `_KEYS_MAX`, the oldest key is forgotten."""
        self.sizes[key] = size_bytes
        self.sizes.move_to_end(key)
        if len(self.sizes) > _KEYS_MAX:
            self.sizes.popitem(last=False)

    async def run_limited(self, read: KeyRequest[_T]) -> _T:
        """Await a read once fewer than `AT_ONCE_MAX` large values are being read.

        Raises:
            Overloaded: the read could not start within `WAIT_S_MAX`.
        """
        patient_s = asyncio.get_running_loop().time() + WAIT_S_MAX
        try:
            async with asyncio.timeout_at(min(patient_s, read.deadline_s)):
                await self._semaphore.acquire()
        except TimeoutError:
            if read.deadline_s < patient_s:
                raise DeadlineExceeded(definite=True) from None
            raise Overloaded("too many concurrent reads of large values") from None
        try:
            return await read
        finally:
            self._semaphore.release()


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
