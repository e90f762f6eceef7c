"""What the operations of one update may load of a large collection, with all its scripts.

They run in one turn of the loop, and may hold every member that they load. `Forest.load` charges
each chunk before it reads it, so no command needs a limit of its own for time or memory.
"""

from typing import Final

from dynamo.core.chunks.chunk import ChunkId
from dynamo.errors import BadRequest

STEPS_MAX: Final = 2_000_000
BYTES_MAX: Final = 160 * 2**20
"""Enough for a member of the largest default size and its two neighbours."""

_REMEDY: Final = "take fewer members in one command, and fewer commands in one MULTI or script"
TOO_MUCH_WORK: Final = f"this is too much work on a large key at once; {_REMEDY}"


class Budget:
    """The work and the bytes that one attempt of an update has left.

    Attributes:
        steps_max: the `Forest.steps` after which it loads nothing more.
    """

    def __init__(self, steps: int, member_bytes_max: int) -> None:
        """Begin at these `Forest.steps`. A node that allows larger members gets more of both."""
        scale = max(1.0, 2.5 * member_bytes_max / BYTES_MAX)
        self.steps_max = steps + scale * STEPS_MAX
        self._bytes_max = int(scale * BYTES_MAX)
        self._size_bytes = 0
        self._charged: set[ChunkId] = set()

    def charge(self, chunk_id: ChunkId, size_bytes: int) -> None:
        """Count a chunk's bytes, once. Raises `BadRequest` if they do not fit."""
        if chunk_id not in self._charged:
            self._charged.add(chunk_id)
            self._size_bytes += size_bytes
        if self._size_bytes > self._bytes_max:
            raise BadRequest(
                f"one update loads at most {self._bytes_max} bytes of a large key; {_REMEDY}"
            )
