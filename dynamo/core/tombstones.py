"""Reports of the tombstones that a node holds, and why they cannot be forgotten yet."""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from dynamo.core.ids import Key, decode_key

SAMPLE_KEYS_MAX = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class TombstoneWait:
    """Deleted keys that wait for the same reason.

    Attributes:
        reason: a sentence for operators.
        count: number of these keys.
        keys: at most `SAMPLE_KEYS_MAX` of them.
    """

    reason: str
    count: int
    keys: Sequence[Key]


@dataclass(frozen=True, slots=True, kw_only=True)
class TombstoneReport:
    """The deleted keys of one node.

    Attributes:
        held: number of tombstones it holds.
        owned: number of those that this node has to collect. If there are very many, the number
            found at its last pass.
        oldest_ms: wall clock time since which the oldest owned one waits, as of the last pass; None
            if there was none.
        settling_s_max: the longest that collecting a key takes if nothing blocks it.
        waits: why the owned ones wait, most frequent reason first.
    """

    held: int
    owned: int
    oldest_ms: int | None
    settling_s_max: float
    waits: Sequence[TombstoneWait]


class ExpiredKeys(NamedTuple):
    """The expired copies on one node that are not collected yet.

    Attributes:
        obstacle: why none of them can be collected; "" if they only wait for their turn.
    """

    keys: int = 0
    size_bytes: int = 0
    obstacle: str = ""


@dataclass(slots=True)
class TombstoneTally:
    """Counts what one pass over the tombstones finds.

    Attributes:
        owned: number left to collect after this pass.
        collected: number collected in this pass.
        oldest_ms: since when the oldest of them waits; None if there is none.
        counts: number of waiting keys, by reason.
        samples: some encoded keys for each reason.
    """

    owned: int = 0
    collected: int = 0
    oldest_ms: int | None = None
    counts: Counter[str] = field(default_factory=Counter)
    samples: dict[str, list[bytes]] = field(default_factory=dict)

    def found(self, since_ms: Sequence[int]) -> None:
        """Count tombstones that remain, given the time since which each waits."""
        self.owned += len(since_ms)
        oldest_ms = min(since_ms, default=None)
        if oldest_ms is not None and (self.oldest_ms is None or oldest_ms < self.oldest_ms):
            self.oldest_ms = oldest_ms

    def wait(self, keys: Iterable[bytes], reason: str) -> None:
        """Count encoded keys that wait for `reason`."""
        sample = self.samples.setdefault(reason, [])
        for key in keys:
            self.counts[reason] += 1
            if len(sample) < SAMPLE_KEYS_MAX:
                sample.append(key)

    def waits(self) -> list[TombstoneWait]:
        """The waits by reason, most frequent first."""
        return [
            TombstoneWait(
                reason=reason,
                count=count,
                keys=[decode_key(key) for key in self.samples[reason]],
            )
            for reason, count in sorted(
                self.counts.items(), key=lambda entry: (-entry[1], entry[0])
            )
        ]
