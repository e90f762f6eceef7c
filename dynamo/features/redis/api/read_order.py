"""Runs the reads of a pipeline in parallel, and repeats those that may have run too early.

A writer sends `SET data`, then `SET flag`. A reader pipelines `GET flag`, `GET data`. It can get
the new flag with the old data only if the flag was written after the read of the data had begun.
So the reads run in *rounds*. A round's results are kept up to and including the first *fresh* one,
which may have been written after the round began, and the next round repeats the rest.

A result is not fresh in these cases:

1. Its write time precedes the round by more than the clocks can differ, or the key has no state.
   Tombstones have write times too, and are kept for longer than a read can take.
2. An earlier round has returned the same version. So a wrong clock that makes old writes look
   recent costs only one more round.

Every round keeps at least one result, so a hot key cannot starve a pipeline. After the second
round, each reads at most twice as many keys as the one before has kept, so n reads cost at most 4n.
Many hot keys still take up to one round each. Wider rounds gain little, because the read of a key
that is being written may have to go through its coordinator, and so delays its whole round.
"""

import math
from collections.abc import Iterator, Sequence
from typing import Any, Final

from dynamo.core.datatypes.content import Content
from dynamo.core.datatypes.join import content_at_current_time, decoded_siblings_of
from dynamo.core.datatypes.updates import LATE_MS, SETTLED_MS
from dynamo.core.datatypes.versions import pack_content
from dynamo.core.encoding.codec import write_and_expiry_times
from dynamo.core.ids import Key
from dynamo.core.objects.generations import GenerationRegistry
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.requests.key_request import KeyRequest

SKEW_MS: Final = SETTLED_MS - LATE_MS
"""The tolerated difference between the cluster times of two nodes, as for expiry."""


class ReadRounds:
    """Decides which reads of a pipeline, given by their keys, run in each round.

    Attributes:
        kept_bytes: the memory of the results that have been kept.
    """

    def __init__(
        self, keys: Sequence[Key], time: ClusterTime, generations: GenerationRegistry
    ) -> None:
        self._keys = keys
        self._time = time
        self._generations = generations
        self._fresh_from_ms = -math.inf
        self._versions: dict[Key, object] = {}
        self._settled: set[Key] = set()  # this round's results that are not fresh
        self._result_bytes: dict[Key, int] = {}
        self._failed: set[int] = set()
        self.kept_bytes = 0

    def __iter__(self) -> Iterator[Sequence[int]]:
        """Yield the indexes of each round. The caller runs them before it asks for the next."""
        keys = self._keys
        start = 0
        width = len(keys)
        while start < len(keys):
            end = min(start + width, len(keys))
            flushes = self._generations.changes
            self._begin_round()
            yield [at for at in range(start, end) if at not in self._failed]
            if flushes != self._generations.changes:  # a flush leaves no tombstones
                self._settled.clear()
            kept_end = self._end_of_kept_results(start, end)
            if kept_end < len(keys):
                self.kept_bytes += sum(self._result_bytes.pop(k, 0) for k in keys[start:kept_end])
            if start:
                width = 2 * (kept_end - start)
            start = kept_end

    def _begin_round(self) -> None:
        time = self._time
        self._fresh_from_ms = -math.inf if time.why_unsynchronised else time.now_ms() - SKEW_MS
        self._settled.clear()
        self._result_bytes.clear()

    def _end_of_kept_results(self, start: int, end: int) -> int:
        keys = self._keys
        for at in range(start, end):
            if keys[at] not in self._settled and at not in self._failed:
                # The reads of the same key that follow directly cannot be out of order.
                return next((later for later in range(at, end) if keys[later] != keys[at]), end)
        return end

    def record_failure(self, at: int) -> None:
        """Record that a read has failed. It has observed nothing, and is not repeated."""
        self._failed.add(at)

    def record_result(
        self, request: KeyRequest[Any], content: Content | None, size_bytes: int
    ) -> None:
        """Record what a read has found. A key without such a record counts as fresh."""
        key = request.key
        self._result_bytes[key] = size_bytes
        if request.is_tentative and not self._is_content_of_state(request, content):
            return
        changed_at_ms = -math.inf
        for _, values in request.state.entries.values():
            for value in values:
                written_at_ms, expires_at_ms = write_and_expiry_times(value)
                if content is None and expires_at_ms is not None:
                    written_at_ms = max(written_at_ms, expires_at_ms)
                changed_at_ms = max(changed_at_ms, written_at_ms)
        if changed_at_ms > self._fresh_from_ms:
            version = (request.encoded, request.state.version_vector(), content is None)
            if self._versions.get(key) != version:
                self._versions[key] = version
                return
        self._settled.add(key)

    def _is_content_of_state(self, request: KeyRequest[Any], content: Content | None) -> bool:
        """Whether the key's coordinator has returned what the quorum read before it had found."""
        found = content_at_current_time(decoded_siblings_of(request.state), self._time.now_ms)
        if found is None or content is None:
            return found is content
        return pack_content(found) == pack_content(content)
