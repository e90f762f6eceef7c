"""Knows which keys each interest includes: the named one, or those found in a range."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Iterator
from contextlib import aclosing, contextmanager, suppress
from typing import Final, cast

from dynamo.api.buckets import BucketService
from dynamo.core import watch_limits as limits
from dynamo.core.encoding.codec import decode_clock
from dynamo.core.ids import Bucket, encode_bucket, without_tag
from dynamo.core.queries.query import Completeness
from dynamo.errors import DynamoError, ObjectTooLarge, Overloaded
from dynamo.features.watches.api.followed_keys import SLOW_RETRY_S, FollowedKey, KeyFollower
from dynamo.features.watches.api.read_queue import Urgency
from dynamo.features.watches.api.reads import WatchReads
from dynamo.features.watches.api.watch import EventRenderer, Watch
from dynamo.features.watches.rules.interests import Interest, InterestIndex
from dynamo.features.watches.rules.key_states import backoff_s
from dynamo.features.watches.rules.pending_changes import ANY_CLOCK
from dynamo.node.node import Node
from dynamo.node.requests.sources import TASK_SOURCE

log = logging.getLogger(__name__)

LISTINGS_MAX: Final = 8
"""The most listings at once. Clients' listings have their own share of the node's limit."""

LISTING_TIMEOUT_S: Final = 60.0
LISTING_RETRIES_PER_S_MAX: Final = 50

_DELETED_KEY_BYTES: Final = 1500  # the memory of a deleted key, apart from its name and watches
_SHOWN_KEY_BYTES: Final = 50


class _Topic:
    """One interest, with its watches and keys.

    Attributes:
        is_listed: a listing has succeeded, or none is needed.
        is_partial: the latest listing has failed, or may have missed keys.
        is_from_stand_ins: no primary of its group responded to the latest successful listing.
        error: the event about the latest listing, if it has failed.
        counted: how many of its keys count towards the limits.
        deleted_bytes: the memory of the other keys, apart from their watches.
        retry_count: the pauses that have elapsed since a listing was complete.
    """

    __slots__ = (
        "bucket",
        "counted",
        "deleted_bytes",
        "error",
        "interest",
        "is_from_stand_ins",
        "is_listed",
        "is_partial",
        "keys",
        "retry_count",
        "watches",
    )

    def __init__(self, bucket: Bucket, interest: Interest) -> None:
        self.bucket = bucket
        self.interest = interest
        self.watches: dict[Watch, None] = {}
        self.keys: dict[bytes, None] = {}
        self.is_listed = not interest.is_range
        self.is_partial = False
        self.is_from_stand_ins = False
        self.error = b""
        self.counted = 0
        self.deleted_bytes = 0
        self.retry_count = 0

    @property
    def all_deleted_bytes(self) -> int:
        """The memory of the keys that do not count, including what its watches know of them."""
        shown_count = (len(self.keys) - self.counted) * len(self.watches)
        return self.deleted_bytes + _SHOWN_KEY_BYTES * shown_count


class _EarlyReports:
    """The keys that are reported for a range while its first watches wait to be attached."""

    def __init__(self) -> None:
        self.keys: dict[bytes, None] = {}
        self.watch_count = 0


class WatchTopics:
    """Attaches watches to keys. Keys are encoded, and have no generation tag.

    The limits on keys count those that are named or have a value. A deleted key in a range is
    kept only so that an outdated replica cannot bring its value back, within a limit on memory.

    Attributes:
        follower: reads the keys.
        counted: the distinct keys.
        shown_count: the keys of all watches, counting each once for every watch.
        names_bytes: the size of all keys, prefixes and bounds.
        deleted_bytes: the memory of the deleted keys, which the other totals leave out.
    """

    def __init__(
        self,
        node: Node,
        reads: WatchReads,
        buckets: BucketService,
        renderer: EventRenderer,
        end_watch: Callable[[Watch, DynamoError], None],
    ) -> None:
        """`end_watch` must call `detach`."""
        self.follower = KeyFollower(node, reads, buckets, renderer, self._forget, self._on_read)
        self.counted = 0
        self.deleted_bytes = 0
        self.shown_count = 0
        self.names_bytes = 0
        self._buckets = buckets
        self._tasks = node.ctx.tasks
        self._renderer = renderer
        self._end_watch = end_watch
        self._index = InterestIndex[_Topic]()
        self._registering = InterestIndex[_EarlyReports]()
        self._unlisted: dict[_Topic, None] = {}
        self._listing: set[_Topic] = set()
        self._retries: dict[_Topic, asyncio.TimerHandle] = {}
        self._loop = asyncio.get_running_loop()

    def has(self, interest: Interest) -> bool:
        """Whether some watch with this interest is attached."""
        return interest in self._index.by_interest

    def limit_error(self, added_count: int) -> Overloaded | None:
        """The error if the node's watches cannot include this many more keys."""
        if (
            self.shown_count + added_count <= limits.SHOWN_KEYS_MAX
            and self.counted < limits.FOLLOWED_KEYS_MAX
            and self.names_bytes < limits.NAMES_BYTES_MAX
        ):
            return None
        return Overloaded(
            f"this node's watches include too many keys (limits: {limits.FOLLOWED_KEYS_MAX}"
            f" distinct keys, {limits.SHOWN_KEYS_MAX} over all watches, {limits.NAMES_BYTES_MAX}"
            " bytes of names); use another node, or watch fewer keys"
        )

    # -- watches ---------------------------------------------------------------------------------

    @contextmanager
    def keeping_reports(self, interest: Interest) -> Iterator[None]:
        """Keep the reported keys of a range for an `attach` within this block.

        Its listing may miss the keys that are only in hints, and they are reported only once.
        """
        if interest not in self._registering.by_interest:
            self._registering.add(interest, _EarlyReports())
        early = self._registering.by_interest[interest]
        early.watch_count += 1
        try:
            yield
        finally:
            early.watch_count -= 1
            if not early.watch_count:
                self._registering.remove(interest)

    def attach(self, watch: Watch) -> None:
        """Start to send a watch the states of its keys.

        Raises:
            Overloaded: a limit would be exceeded.
        """
        known = map(self._index.by_interest.get, watch.interests)
        if error := self.limit_error(sum(topic.counted if topic else 1 for topic in known)):
            raise error
        topics = [self._topic(watch.bucket, interest) for interest in watch.interests]
        for topic in topics:
            self._add_to_totals(topic, -1)
            topic.watches[watch] = None
            self._add_to_totals(topic, 1)
        if topics[0].error:
            watch.set_notice("listing", topics[0].error)
        if topics[0].is_listed:
            keys = [key for topic in topics for key in topic.keys]
            self._synchronize(watch, keys, topics[0])
        elif early := self._registering.by_interest.get(topics[0].interest):
            for key in early.keys:
                if topics[0].watches and key not in topics[0].keys:
                    self._add_found_key(topics[0], key, Urgency.CHANGE)
            early.keys.clear()

    def detach(self, watch: Watch) -> None:
        """The inverse of `attach`. It does nothing if the watch is not attached."""
        for interest in watch.interests:
            topic = self._index.by_interest.get(interest)
            if topic is None or watch not in topic.watches:
                continue
            self._add_to_totals(topic, -1)
            del topic.watches[watch]
            self._add_to_totals(topic, 1)
            if not topic.watches:
                for key in list(topic.keys):
                    self._exclude(topic, key)
                self._index.remove(interest)
                self._unlisted.pop(topic, None)
                self._cancel_retry(topic)
                self.names_bytes -= interest.size_bytes

    def _topic(self, bucket: Bucket, interest: Interest) -> _Topic:
        topic = self._index.by_interest.get(interest)
        if topic is None:
            topic = _Topic(bucket, interest)
            self._index.add(interest, topic)
            self.names_bytes += interest.size_bytes
            if interest.is_range:
                self._list_soon(topic)
            else:
                self._include(topic, interest.name).is_named = True
                self._set_counted(interest.name, self._topics_with(interest.name), is_counted=True)
        return topic

    def _synchronize(self, watch: Watch, keys: Iterable[bytes], topic: _Topic) -> None:
        followed = self.follower.keys
        # A key that was read as deleted needs no event, and is read again when it changes.
        unshown = [
            key for key in keys if key not in watch.shown and not followed[key].is_certainly_absent
        ]
        synced = self._renderer.synced(
            is_partial=topic.is_partial, is_from_stand_ins=topic.is_from_stand_ins
        )
        watch.announce_after(unshown, synced)
        self.follower.show_current_states(watch, unshown)

    # -- keys ------------------------------------------------------------------------------------

    def _include(self, topic: _Topic, key: bytes) -> FollowedKey:
        followed = self.follower.keys.get(key)
        if followed is None:
            followed = self.follower.keys[key] = FollowedKey(key, topic.bucket)
        followed.watch_groups.append(topic.watches)
        followed.is_unshown |= bool(topic.watches)
        topic.keys[key] = None
        self._account_for(topic, key, 1, is_counted=followed.is_counted)
        return followed

    def _exclude(self, topic: _Topic, key: bytes) -> None:
        followed = self.follower.keys[key]
        groups = followed.watch_groups
        followed.watch_groups = [group for group in groups if group is not topic.watches]
        followed.is_named &= topic.interest.is_range
        del topic.keys[key]
        self._account_for(topic, key, -1, is_counted=followed.is_counted)
        if not followed.watch_groups:
            self._set_counted(key, (), is_counted=False)
            self.follower.drop(key)
        elif not (topic.interest.is_range or followed.is_named):
            self.follower.request_read(key, Urgency.CHECK)  # it may now be forgotten

    def _topics_with(self, key: bytes) -> list[_Topic]:
        return [topic for topic in self._index.matching(key) if key in topic.keys]

    def _add_found_key(self, topic: _Topic, key: bytes, urgency: Urgency) -> None:
        """Add a key to a range. Unless a listing has found it, it counts only after its read."""
        followed = self._include(topic, key)
        self.follower.request_read(key, urgency)
        if followed.is_counted or urgency is Urgency.NEWCOMER:
            is_shared = len(followed.watch_groups) > 1
            self._count_within_limits(key, self._topics_with(key) if is_shared else [topic])
        self._limit_deleted_keys()

    def _on_read(self, key: bytes, exists: bool) -> None:
        followed = self.follower.keys[key]
        if followed.is_named or followed.is_counted == exists:
            return
        if exists:
            self._count_within_limits(key, self._topics_with(key))
        else:
            self._set_counted(key, self._topics_with(key), is_counted=False)
            self._limit_deleted_keys()

    # -- limits ----------------------------------------------------------------------------------

    def _add_to_totals(self, topic: _Topic, sign: int) -> None:
        self.shown_count += sign * topic.counted * len(topic.watches)
        self.deleted_bytes += sign * topic.all_deleted_bytes

    def _account_for(self, topic: _Topic, key: bytes, sign: int, *, is_counted: bool) -> None:
        """Add one key to the totals of a topic and of the node, or subtract it."""
        if is_counted:
            topic.counted += sign
            self.shown_count += sign * len(topic.watches)
        else:
            size_bytes = _DELETED_KEY_BYTES + 2 * len(key)
            topic.deleted_bytes += sign * size_bytes
            self.deleted_bytes += sign * (size_bytes + _SHOWN_KEY_BYTES * len(topic.watches))

    def _set_counted(self, key: bytes, topics: Iterable[_Topic], *, is_counted: bool) -> None:
        """`topics` are those that have the key."""
        followed = self.follower.keys[key]
        if followed.is_counted == is_counted:
            return
        followed.is_counted = is_counted
        sign = 1 if is_counted else -1
        self.counted += sign
        self.names_bytes += sign * len(key)
        for topic in topics:
            self._account_for(topic, key, -1, is_counted=not is_counted)
            self._account_for(topic, key, 1, is_counted=is_counted)

    def _count_within_limits(self, key: bytes, topics: Collection[_Topic]) -> None:
        """Count a key, and end the watches of each range that then exceeds a limit."""
        node_error = self.limit_error(0)
        self._set_counted(key, topics, is_counted=True)
        for topic in topics:
            if topic.counted > limits.RANGE_KEYS_MAX:
                text = f"the prefix or range has more than {limits.RANGE_KEYS_MAX} keys"
                advice = "watch a longer prefix or a narrower range"
                self._end_topic(topic, ObjectTooLarge(f"{text}; {advice}"))
            elif node_error is not None and topic.interest.is_range:
                self._end_topic(topic, node_error)

    def _limit_deleted_keys(self) -> None:
        if self.deleted_bytes > limits.DELETED_BYTES_MAX:
            topic = max(self._index.by_interest.values(), key=lambda one: one.all_deleted_bytes)
            error = Overloaded(
                "this node has no memory left for deletions that some primaries have not confirmed;"
                " reconnect, which starts from the current states"
            )
            self._end_topic(topic, error)

    def _end_topic(self, topic: _Topic, error: DynamoError) -> None:
        for watch in list(topic.watches):
            self._end_watch(watch, error)

    def _forget(self, key: bytes) -> None:
        topics = self._topics_with(key)
        watches = [watch for topic in topics for watch in topic.watches]
        if not all(watch.can_forget(key) for watch in watches):
            return  # a slow client has not been sent the deletion yet, and will ask for it
        for watch in watches:
            watch.shown.pop(key, None)
        for topic in topics:
            self._exclude(topic, key)

    # -- changes ---------------------------------------------------------------------------------

    def on_change(self, generation: bytes, clock: bytes) -> None:
        """Handle a node's report that it has stored a state."""
        try:
            key = without_tag(generation)
            decoded = None if clock == ANY_CLOCK else decode_clock(clock)
            for early in self._registering.matching(key):
                early.keys[key] = None
            for topic in self._index.matching(key):
                if topic.watches and key not in topic.keys:
                    self._add_found_key(topic, key, Urgency.CHANGE)
        except (DynamoError, IndexError) as error:
            log.error("change report does not decode", extra={"reason": str(error)})
            return
        if key in self.follower.keys:
            self.follower.on_report(key, generation, decoded)

    def check_interests(self, interests: Collection[Interest]) -> None:
        """Read and list everything again that may have changed unnoticed."""
        for topic in filter(None, map(self._index.by_interest.get, interests)):
            for key in topic.keys:
                self.follower.request_read(key, Urgency.CHECK)
            if topic.interest.is_range:
                self._list_soon(topic)

    def check_unsettled(self) -> None:
        """Repeat the incomplete reads and listings now, because a node has returned."""
        self.follower.check_unsettled()
        for topic in (*self._retries, *self._listing):
            topic.retry_count = 0
        for topic in self._retries:
            self._list_soon(topic)

    def check_buckets(self, buckets: Collection[Bucket]) -> None:
        """Like `check_interests`, for all interests in these buckets."""
        topics = self._index.by_interest.items()
        self.check_interests([interest for interest, topic in topics if topic.bucket in buckets])

    # -- listings --------------------------------------------------------------------------------

    def _list_soon(self, topic: _Topic) -> None:
        if self._index.by_interest.get(topic.interest) is topic:
            self._unlisted[topic] = None
            self._loop.call_soon(self._start_listings)

    def _start_listings(self) -> None:
        with suppress(Overloaded):  # the node is stopping
            while len(self._listing) < LISTINGS_MAX:
                topic = next((one for one in self._unlisted if one not in self._listing), None)
                if topic is None:
                    return
                self._tasks.spawn(self._list(topic), "listing of a watched range")
                del self._unlisted[topic]
                self._listing.add(topic)

    async def _list(self, topic: _Topic) -> None:
        TASK_SOURCE.set(None)
        try:
            is_partial = await self._add_listed_keys(topic)
        except DynamoError as error:
            self._on_listing_failed(topic, error)
        else:
            is_news = topic.error or not topic.is_listed or is_partial != topic.is_partial
            topic.is_listed = True
            topic.is_partial = is_partial
            topic.error = b""
            if is_news:
                for watch in topic.watches:
                    self._synchronize(watch, topic.keys, topic)
        finally:
            self._listing.remove(topic)
            self._loop.call_soon(self._start_listings)
        self._cancel_retry(topic)
        if topic.is_partial and topic.watches:
            retry_s = max(SLOW_RETRY_S, len(self._retries) / LISTING_RETRIES_PER_S_MAX)
            retry_s = backoff_s(retry_s, topic.retry_count)
            self._retries[topic] = self._loop.call_later(retry_s, self._retry_listing, topic)
        else:
            topic.retry_count = 0

    def _retry_listing(self, topic: _Topic) -> None:
        topic.retry_count += 1
        self._list_soon(topic)

    def _cancel_retry(self, topic: _Topic) -> None:
        if timer := self._retries.pop(topic, None):
            timer.cancel()

    async def _add_listed_keys(self, topic: _Topic) -> bool:
        """Returns whether keys may be missing."""
        encoded_bucket = encode_bucket(topic.bucket)
        query = topic.interest.query(topic.bucket)
        completeness = Completeness()
        pages = self._buckets.list_keys(
            topic.bucket, LISTING_TIMEOUT_S, within=query, completeness=completeness
        )
        async with aclosing(cast("AsyncGenerator[list[bytes], None]", pages)):
            async for page in pages:
                for key in [encoded_bucket + name for name in page]:
                    if topic.watches and key not in topic.keys:
                        self._add_found_key(topic, key, Urgency.NEWCOMER)
                if not topic.watches:
                    break
        topic.is_from_stand_ins = completeness.is_from_stand_ins
        return completeness.is_partial

    def _on_listing_failed(self, topic: _Topic, error: DynamoError) -> None:
        topic.is_partial = True
        if not topic.error:
            topic.error = self._renderer.listing_error(error)
            for watch in topic.watches:
                watch.set_notice("listing", topic.error)
