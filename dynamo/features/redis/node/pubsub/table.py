"""How many subscribers each node of the cluster has, for each channel and pattern. Pure."""

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping, Set
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.core.support.work_units import WorkCounter
from dynamo.errors import BadRequest
from dynamo.features.redis.rules.channels import CHANNEL_BYTES_MAX, Topic
from dynamo.features.redis.rules.patterns import GlobPattern

SIZE_BYTES_MAX = 256 * 2**20
SUBSCRIPTION_BYTES: Final = 512
"""The memory counted per subscription besides its name. A cluster can have about 500,000."""

PATTERN_STEPS_MAX = 2**15
"""The most work to match a channel against all patterns, in steps of about a microsecond.

That allows about 5,000 typical patterns.
"""

_PARSED_BYTES_PER_STEP: Final = 4  # bounds the length of all patterns, which each node parses
_INDEXED_BYTES_MAX: Final = 64


class SubscriptionTable:
    """The subscriptions of all nodes. Totals leave out the nodes that cannot be reached.

    Patterns are indexed by their literal beginnings, so a channel is compared only with those that
    can match.

    Attributes:
        work: counts the CPU work of matching and listing.
    """

    def __init__(self, reachable: Set[NodeId]) -> None:
        """The caller keeps the set `reachable` up to date."""
        self.work = WorkCounter()
        self._reachable = reachable
        self._counts: dict[Topic, dict[NodeId, int]] = {}
        self._topics = defaultdict[NodeId, dict[Topic, None]](dict)
        self._patterns: dict[Topic, GlobPattern] = {}
        self._by_prefix: dict[bytes, dict[Topic, GlobPattern]] = {}
        self._prefix_lengths = Counter[int]()
        self._size_bytes = self._pattern_steps = 0

    def require_within_limits(self, topics: Collection[Topic]) -> None:
        """Raise `BadRequest` if one more subscription to each topic would exceed the limits."""
        if topics and self._size_bytes + sum(map(_size_bytes, topics)) > SIZE_BYTES_MAX:
            raise BadRequest(
                f"too many subscriptions in the cluster: the limit is {SIZE_BYTES_MAX} bytes, and"
                f" each subscription uses {SUBSCRIPTION_BYTES} bytes plus the length of its name"
            )
        steps = self._pattern_steps
        for topic in topics:
            if topic.is_pattern and topic not in self._patterns:
                steps += _steps(topic, GlobPattern(topic.name, self.work))
                if steps > PATTERN_STEPS_MAX:
                    raise BadRequest(
                        "the cluster's subscription patterns would take too long to match;"
                        " subscribe to channels, or use fewer, shorter patterns with a single `*`"
                    )

    def record_subscriber_count(self, node: NodeId, topic: Topic, count: int) -> None:
        """Record how many subscribers a node has now."""
        if topic not in self._counts:
            self._add(topic)
        counts = self._counts[topic]
        self._size_bytes += (count - counts.pop(node, 0)) * _size_bytes(topic)
        if count:
            counts[node] = count
            self._topics[node][topic] = None
        else:
            self._topics[node].pop(topic, None)
        if not counts:
            self._remove(topic)

    def clear(self, node: NodeId) -> None:
        """Drop all subscriptions of a node."""
        for topic in list(self._topics[node]):
            self.record_subscriber_count(node, topic, 0)
        del self._topics[node]

    def _add(self, topic: Topic) -> None:
        if topic.is_pattern:
            pattern = self._patterns[topic] = GlobPattern(topic.name, self.work)
            prefix = pattern.prefix[:_INDEXED_BYTES_MAX]
            self._by_prefix.setdefault(prefix, {})[topic] = pattern
            self._prefix_lengths[len(prefix)] += 1
            self._pattern_steps += _steps(topic, pattern)
        self._counts[topic] = {}

    def _remove(self, topic: Topic) -> None:
        del self._counts[topic]
        if pattern := self._patterns.pop(topic, None):
            prefix = pattern.prefix[:_INDEXED_BYTES_MAX]
            del self._by_prefix[prefix][topic]
            if not self._by_prefix[prefix]:
                del self._by_prefix[prefix]
            self._prefix_lengths -= Counter([len(prefix)])
            self._pattern_steps -= _steps(topic, pattern)

    def matching_topics(self, channel: bytes) -> list[Topic]:
        """The subscribed topics that cover a channel, the channel itself first."""
        found = [own] if (own := Topic(channel, False)) in self._counts else []
        for length in self._prefix_lengths:
            if length <= len(channel) and (patterns := self._by_prefix.get(channel[:length])):
                found += [
                    topic for topic, pattern in patterns.items() if pattern.matches_key(channel)
                ]
        return found

    def counts_by_node(self, topic: Topic) -> Mapping[NodeId, int]:
        """The subscribers of a topic by node, also at nodes that cannot be reached."""
        return self._counts.get(topic, {})

    def topics_of(self, node: NodeId) -> Collection[Topic]:
        """The topics that have a subscriber at a node."""
        return self._topics.get(node, ())

    def count_subscribers(self, topic: Topic) -> int:
        """The number of subscribers of a topic on reachable nodes."""
        return sum(
            [count for node, count in self.counts_by_node(topic).items() if node in self._reachable]
        )

    def count_receivers(self, channel: bytes) -> int:
        """The number of subscriptions that a message on `channel` reaches, patterns included."""
        return sum(map(self.count_subscribers, self.matching_topics(channel)))

    def subscribed_names(self, *, of_patterns: bool, prefix: bytes = b"") -> list[bytes]:
        """The subscribed channels, or patterns, that begin with `prefix`, on reachable nodes."""
        topics = self._patterns if of_patterns else self._counts
        self.work.steps += len(topics)
        return [
            topic.name
            for topic in topics
            if topic.name.startswith(prefix)
            and topic.is_pattern == of_patterns
            and not self._reachable.isdisjoint(self._counts[topic])
        ]


def _size_bytes(topic: Topic) -> int:
    return len(topic.name) + SUBSCRIPTION_BYTES


def _steps(topic: Topic, pattern: GlobPattern) -> int:
    return (
        pattern.match_cost_max(bytes(CHANNEL_BYTES_MAX)) + len(topic.name) // _PARSED_BYTES_PER_STEP
    )
