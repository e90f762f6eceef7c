"""Reports of the tombstones that a node holds, and why they cannot be collected yet."""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from itertools import islice

from msgspec import Struct

from dynamo.core.ids import NodeId, decode_key
from dynamo.core.reports.fields import Amount, KeyName, Whole, key_as_text

SAMPLE_KEYS_MAX = 5


class WaitingKeys(Struct, frozen=True, kw_only=True):
    """A group of deleted keys whose tombstones are retained for the same reason.

    Attributes:
        keys: A sample of the keys.
    """

    reason: str
    count: Whole
    keys: Sequence[KeyName]


class ExpiredKeys(Struct, frozen=True, kw_only=True, rename={"size_bytes": "bytes"}):
    """The expired keys on a node that have not been garbage-collected yet.

    Attributes:
        obstacle: Why collection is blocked, or empty if the keys are only queued for collection.
    """

    keys: Whole = 0
    size_bytes: Whole = 0
    obstacle: str = ""


class Tombstones(Struct, frozen=True, kw_only=True):
    """The deleted and expired keys stored on one node.

    Attributes:
        held: The number of tombstones on the node.
        owned: The number of tombstones that this node is responsible for collecting. If the node
            stores a very large number, this is the count from the collector's last pass.
        oldest_ms: The time at which the oldest owned tombstone started waiting for collection.
        settling_s_max: The maximum time to collect a tombstone if nothing delays it.
        waits: The reasons why owned tombstones are waiting, most frequent first.
    """

    node: NodeId
    held: Whole
    owned: Whole
    oldest_ms: int | None
    settling_s_max: Amount
    waits: Sequence[WaitingKeys]
    expired: ExpiredKeys = ExpiredKeys()


@dataclass(slots=True)
class TombstoneTally:
    """Counts what one pass over the tombstones finds.

    Attributes:
        owned: number left to collect after this pass.
        collected: number collected in this pass.
        oldest_ms: since when the oldest uncollected one waits; None if there is none.
        counts: number of waiting keys, by reason.
        samples: some encoded keys for each reason.
    """

    owned: int = 0
    collected: int = 0
    oldest_ms: int | None = None
    counts: Counter[str] = field(default_factory=Counter)
    samples: dict[str, list[bytes]] = field(default_factory=dict)

    def add_uncollected(self, count: int, oldest_ms: int) -> None:
        """Add `count` uncollected tombstones, the oldest of which has waited since `oldest_ms`."""
        self.owned += count
        if self.oldest_ms is None or oldest_ms < self.oldest_ms:
            self.oldest_ms = oldest_ms

    def add_waiting(self, keys: Collection[bytes], reason: str) -> None:
        """Count encoded keys that wait for `reason`."""
        if keys:
            self.counts[reason] += len(keys)
            sample = self.samples.setdefault(reason, [])
            sample += islice(keys, SAMPLE_KEYS_MAX - len(sample))

    def waiting_by_reason(self, remaining: int | None = None) -> list[WaitingKeys]:
        """The uncollected keys grouped by the reason for their wait, most frequent first.

        Keys can be written again or collected after the pass. The groups therefore count at most
        `remaining` keys in total, and the rarest reasons are reduced first.
        """
        if remaining is None:
            remaining = self.counts.total()
        waits = []
        for reason in sorted(self.counts, key=lambda reason: (-self.counts[reason], reason)):
            count = min(self.counts[reason], remaining)
            if not count:
                break
            remaining -= count
            sample = self.samples[reason][:count]
            keys = [KeyName(*key_as_text(decode_key(key))) for key in sample]
            waits.append(WaitingKeys(reason=reason, count=count, keys=keys))
        return waits
