"""Limits how much of a large collection one update may load, including all its scripts.

An update's operations run without yielding to the event loop, and may keep every member that they
load in memory. `ChunkWorkspace.load` charges each chunk to the budget before it reads it, so no
command needs a limit of its own for time or memory.
"""

from typing import Final

from dynamo.core.chunks.chunk import ChunkId
from dynamo.errors import BadRequest

STEPS_MAX: Final = 2_000_000
BYTES_MAX: Final = 160 * 2**20
"""The most bytes that one update may load of a large collection.

It is enough to load three adjacent members, each as large as the default size limit allows.
"""

_REMEDY: Final = "use fewer members per command, and fewer commands per MULTI or script"
TOO_MUCH_WORK: Final = f"the request exceeds the work limit for a large key; {_REMEDY}"


class LoadBudget:
    """The limits on CPU work and loaded bytes for one attempt of an update.

    Attributes:
        steps_max: the value of the work counter `ChunkWorkspace.steps` above which no more chunks
            are loaded.
    """

    def __init__(self, steps: int, member_bytes_max: int) -> None:
        """Start the budget at `steps`, the current value of the counter `ChunkWorkspace.steps`.

        A high `member_bytes_max` raises both limits.
        """
        scale = max(1.0, 2.5 * member_bytes_max / BYTES_MAX)
        self.steps_max = steps + scale * STEPS_MAX
        self._bytes_max = int(scale * BYTES_MAX)
        self._size_bytes = 0
        self._counted_chunks: set[ChunkId] = set()

    def charge(self, chunk_id: ChunkId, size_bytes: int) -> None:
        """Count a chunk's bytes, unless already counted. Raises `BadRequest` above the limit."""
        if chunk_id not in self._counted_chunks:
            self._counted_chunks.add(chunk_id)
            self._size_bytes += size_bytes
        if self._size_bytes > self._bytes_max:
            raise BadRequest(
                f"a single update cannot load more than {self._bytes_max} bytes of a large key;"
                f" {_REMEDY}"
            )
