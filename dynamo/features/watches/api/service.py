"""Opens and ends watches, and tells them of everything that is not a change of a key.

A watch is not a request in progress: it holds no seat, and has no deadline or timer of its own.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Hashable, Sequence
from contextlib import suppress
from itertools import count
from typing import Final

from dynamo.api.api import OpenStreams
from dynamo.api.buckets import BucketService
from dynamo.api.logins import LoginChecker, LoginCredentials
from dynamo.api.objects import ObjectService
from dynamo.core import watch_limits as limits
from dynamo.core.cluster.gossip_records import (
    GENERATION,
    PROPERTIES,
    REGIONS,
    TYPE,
    USER,
    GossipRecord,
)
from dynamo.core.ids import Bucket, NodeId, encode_bucket
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.core.users.permissions import Permission
from dynamo.errors import DynamoError, NotReady, Overloaded, PermissionDenied
from dynamo.features.watches.api.moves import WatchMoves
from dynamo.features.watches.api.reads import WatchReads
from dynamo.features.watches.api.topics import WatchTopics
from dynamo.features.watches.api.watch import EventRenderer, UnsentEvents, Watch
from dynamo.features.watches.node.subscriber import ChangeSubscriber
from dynamo.features.watches.rules.interests import Interest
from dynamo.node.node import Node

HEARTBEAT_S: Final = 15.0

TICK_S: Final = 0.5
"""How often the unreachable nodes are checked, and a share of the watches gets its heartbeat."""

REGISTRATION_S_MAX: Final = 0.25
"""How long a new watch waits for all nodes to learn of it. A later node costs a second read."""

_SLOTS: Final = round(HEARTBEAT_S / TICK_S)


def permissions_to_watch(*, is_range: bool) -> tuple[Permission, ...]:
    """The permissions that a watch needs on its bucket."""
    return (Permission.GET, Permission.LIST_KEYS) if is_range else (Permission.GET,)


class WatchService(OpenStreams):
    """The watches of one node."""

    def __init__(
        self,
        node: Node,
        objects: ObjectService,
        buckets: BucketService,
        logins: LoginChecker,
        renderer: EventRenderer,
        is_in_minority: Callable[[], bool],
    ) -> None:
        self.streams_max = limits.WATCHES_MAX
        self._view = node.view
        self._subscriber = node.installed[ChangeSubscriber]
        self._buckets = buckets
        self._logins = logins
        self._renderer = renderer
        self._is_in_minority = is_in_minority
        self._moves = WatchMoves()
        self._loop = asyncio.get_running_loop()
        self._topics = WatchTopics(
            node, WatchReads(node, objects, buckets), buckets, renderer, self._end
        )
        self._unsent = UnsentEvents()
        self._slots_by_watch: dict[Watch, int] = {}
        self._watches_by_slot: list[dict[Watch, None]] = [{} for _ in range(_SLOTS)]
        self._new_slots = count()
        self._ticks = count()
        self._timer: asyncio.TimerHandle | None = None
        self._unreachable: list[NodeId] = []
        self._registering: dict[asyncio.Future[None], tuple[int, Interest]] = {}
        self._bucket_counts = Counter[Bucket]()
        self._bucket_settings: dict[Bucket, Hashable] = {}
        self._is_stopping = False
        self._event_count = 0
        self._ended_count = 0
        self._subscriber.on_change.append(self._topics.on_change)
        self._subscriber.on_gap.append(self._topics.check_interests)
        self._subscriber.on_confirmed.append(self._on_confirmed)
        node.view.on_change.append(self._on_gossip_record)
        node.view.on_return.append(self._topics.check_unsettled)
        node.view.on_placement.append(self._topics.check_unsettled)

    @property
    def stream_count(self) -> int:
        """The number of open watches."""
        return len(self._slots_by_watch)

    def metrics(self) -> list[Metric]:
        """The gauges and counters of watches."""
        follower = self._topics.follower
        return [
            Gauge("watches", "open watches", lambda: self.stream_count),
            Gauge("watched_keys", "distinct keys that watches follow", lambda: len(follower.keys)),
            CounterMetric("watch_events", "lines sent to watches", lambda: self._event_count),
            CounterMetric("watch_reads", "reads of watched keys", lambda: follower.read_count),
            CounterMetric(
                "watches_ended",
                "watches that this node ended because of a limit, a grant, a partition or a stop",
                lambda: self._ended_count,
            ),
        ]

    def require_capacity(self, bucket: Bucket, interests: Sequence[Interest]) -> None:
        """Check that a watch could be opened now.

        Raises:
            UnknownBucketType: the bucket's type does not exist.
            NotReady: this node is stopping.
            Overloaded: this node has too many watches.
        """
        self._buckets.properties(*bucket)
        if self._is_stopping:
            raise NotReady("this node is stopping")
        if len(self._slots_by_watch) >= self.streams_max:
            raise Overloaded(
                f"this node has too many watches (limit: {self.streams_max}); use another node, or"
                " watch several keys with one request"
            )
        if error := self._topics.limit_error(len(interests)):
            raise error

    async def events(
        self,
        bucket: Bucket,
        interests: Sequence[Interest],
        credentials: LoginCredentials | None,
        *,
        is_proxied: bool = False,
        as_json: bool = False,
    ) -> AsyncGenerator[list[bytes], None]:
        """Watch some keys or one range, until the generator is closed or an event says why not."""
        try:
            self.require_capacity(bucket, interests)
        except DynamoError as error:
            yield [self._renderer.ended(error)]
            return
        on_room = self._topics.follower.show_current_states
        watch = Watch(bucket, interests, credentials, on_room, self._unsent, as_json=as_json)
        self._add(watch)
        if is_proxied:
            self._moves.add(watch, self._loop.time())
        try:
            await self._begin(watch)
            while events := await watch.take_events():
                self._event_count += len(events)
                yield events
                del events
        finally:
            self._remove(watch)

    def set_stopping(self, *, is_stopping: bool) -> None:
        """End all watches and reject new ones, or accept them again."""
        self._is_stopping = is_stopping
        if is_stopping:
            for watch in list(self._slots_by_watch):
                self._end(watch, NotReady("this node is stopping; reconnect to another node"))

    # -- opening and closing ---------------------------------------------------------------------

    def _add(self, watch: Watch) -> None:
        slot = next(self._new_slots) % _SLOTS
        self._slots_by_watch[watch] = slot
        self._watches_by_slot[slot][watch] = None
        self._bucket_counts[watch.bucket] += 1
        self._bucket_settings.setdefault(watch.bucket, self._settings_of(watch.bucket))
        self._subscriber.subscribe(watch.interests)
        if self._timer is None:
            self._unreachable = self._subscriber.silent_nodes()
            self._timer = self._loop.call_later(TICK_S, self._on_tick)

    async def _begin(self, watch: Watch) -> None:
        self._check_grants(watch)  # they may have been revoked since the request was checked
        if unreachable := self._unreachable_for(watch):
            watch.set_notice("status", self._renderer.status(unreachable))
        with self._topics.keeping_reports(watch.interests[0]):
            if not all(map(self._topics.has, watch.interests)):
                await self._wait_for_registration(watch.interests[0])
            try:
                if not watch.has_ended:
                    self._topics.attach(watch)
            except Overloaded as error:
                self._end(watch, error)

    async def _wait_for_registration(self, interest: Interest) -> None:
        registered: asyncio.Future[None] = self._loop.create_future()
        self._registering[registered] = self._subscriber.version, interest
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(REGISTRATION_S_MAX):
                    await registered
        finally:
            self._registering.pop(registered, None)

    def _on_confirmed(self) -> None:
        for registered, (version, interest) in list(self._registering.items()):
            if not self._subscriber.is_confirmed(version, interest):
                continue
            del self._registering[registered]
            if not registered.done():
                registered.set_result(None)

    def _end(self, watch: Watch, error: DynamoError) -> None:
        if not watch.has_ended:
            self._ended_count += 1
            watch.end(self._renderer.ended(error))
            self._topics.detach(watch)

    def _remove(self, watch: Watch) -> None:
        watch.close()
        self._topics.detach(watch)
        self._moves.discard(watch)
        self._subscriber.unsubscribe(watch.interests)
        del self._watches_by_slot[self._slots_by_watch.pop(watch)][watch]
        self._bucket_counts[watch.bucket] -= 1
        if not self._bucket_counts[watch.bucket]:
            del self._bucket_counts[watch.bucket]
            del self._bucket_settings[watch.bucket]
        if not self._slots_by_watch and self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # -- changes of the cluster ------------------------------------------------------------------

    def _on_tick(self) -> None:
        self._timer = self._loop.call_later(TICK_S, self._on_tick)
        self._topics.follower.follow_cluster_time()
        unreachable = self._subscriber.silent_nodes()
        is_changed = unreachable != self._unreachable
        self._unreachable = unreachable
        due = self._watches_by_slot[next(self._ticks) % _SLOTS]
        event = self._renderer.status(unreachable)
        for watch in self._slots_by_watch if is_changed else due:
            named = self._unreachable_for(watch)
            watch.set_notice(
                "status", event if named == unreachable else self._renderer.status(named)
            )
        is_in_minority = bool(unreachable) and self._is_in_minority()
        for watch in self._moves.take_due(self._loop.time(), is_in_minority=is_in_minority):
            route = self._subscriber.group_route(watch.interests[0])
            if route and 2 * len(self._unreachable_for(watch)) < len(route.preference.primaries):
                self._moves.add(watch, self._loop.time())  # the majority of its group is here
                continue
            self._end(watch, NotReady("this node is cut off from most of the cluster; reconnect"))

    def _unreachable_for(self, watch: Watch) -> list[NodeId]:
        """The unreachable nodes; for a watch within one group, only that group's primaries."""
        if self._unreachable and (route := self._subscriber.group_route(watch.interests[0])):
            return [node for node in self._unreachable if node in route.preference.primaries]
        return self._unreachable

    def _on_gossip_record(self, record: GossipRecord) -> None:
        kind = record.name[:1]
        if kind == USER:
            user = record.name[1:].decode()
            for watch in list(self._slots_by_watch):
                if watch.credentials is not None and watch.credentials.user == user:
                    self._check_grants(watch)
        elif kind in (GENERATION, PROPERTIES, REGIONS, TYPE) and self._bucket_settings:
            settings = {bucket: self._settings_of(bucket) for bucket in self._bucket_settings}
            changed = {
                bucket for bucket, old in self._bucket_settings.items() if settings[bucket] != old
            }
            self._bucket_settings = settings
            if changed:
                self._end_regrouped_watches()
                self._topics.check_buckets(changed)

    def _end_regrouped_watches(self) -> None:
        separators = self._view.properties.group_separators
        for watch in list(self._slots_by_watch):
            separator = watch.interests[0].group[-1:]
            if separator and separator != separators.get(watch.bucket.bucket_type):
                self._end(watch, NotReady("the bucket's type was removed or replaced; reconnect"))

    def _settings_of(self, bucket: Bucket) -> Hashable:
        """What can change the result of a read in a bucket, although nothing is stored."""
        generation = self._view.generations.known.get(encode_bucket(bucket))
        separator = self._view.properties.group_separators.get(bucket.bucket_type)
        try:
            properties = self._buckets.properties(*bucket)
            return generation, separator, properties.conflicts, properties.read_quorum()
        except DynamoError:
            return separator

    def _check_grants(self, watch: Watch) -> None:
        needs = permissions_to_watch(is_range=watch.is_range)
        if self._logins.granted_permissions(watch.credentials, needs, watch.bucket) != needs:
            self._end(watch, PermissionDenied("the user may no longer watch this bucket"))
