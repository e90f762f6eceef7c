"""Reads each watched key whenever it may have changed, and shares the result among its watches.

`features/watches/rules/key_states.py` has the rules. Keys are encoded, and have no generation tag.
"""

import asyncio
import math
from collections.abc import Callable, Iterable
from typing import Final

from dynamo.api.buckets import BucketService
from dynamo.api.keys import Work
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.ids import Bucket, Key, NodeId, check_encoded_key
from dynamo.core.objects.views import ObjectView
from dynamo.core.values import value_bytes
from dynamo.core.versioning.siblings import DottedVersionVector
from dynamo.core.watch_limits import EVENT_BYTES_MAX
from dynamo.errors import DynamoError, QuorumError
from dynamo.features.watches.api.read_queue import ReadQueue, Urgency
from dynamo.features.watches.api.reads import WatchReads
from dynamo.features.watches.api.watch import EventRenderer, Watch
from dynamo.features.watches.rules.key_states import (
    KeyProgress,
    KeyState,
    Showing,
    ShownState,
    backoff_s,
    choose_showing,
    incarnation_expiries_ms,
    key_state_of,
)
from dynamo.node.node import Node
from dynamo.node.requests.scope import RequestScope

READ_TIMEOUT_S: Final = 10.0

CONFIRMATION_S_MIN: Final = 0.5
"""The timeout for a read of all primaries is short, because the key's changes wait behind it."""

READ_INTERVAL_S: Final = 0.05
READ_INTERVAL_S_PER_WATCH: Final = 0.0001
"""A key is read at most 20 times a second, and less often if it has over 500 watches."""

SLOW_RETRY_S: Final = 1.0
SLOW_RETRIES_PER_S_MAX: Final = 500

FORGET_AFTER_S: Final = 2.0
"""After this long, a range forgets a deleted key, if all primaries confirm the deletion."""

CLOCK_JUMP_MS: Final = 500
"""Expiry timers are set again once the cluster time has gained this much on the timers' clock."""


class FollowedKey:
    """One key that some watch includes.

    Attributes:
        watch_groups: the watches of each interest that includes the key.
        newcomers: the watches that need an event even if the key has not changed.
        is_named: a watch names the key itself, so it is never forgotten.
        is_counted: it counts towards the limits on keys, because it is named or has a value.
        is_large: whether its values exceed an event; None if it had none, or a read has failed.
    """

    __slots__ = (
        "bucket",
        "confirmation_count",
        "due_s",
        "is_counted",
        "is_deleted",
        "is_large",
        "is_named",
        "is_reading",
        "is_unshown",
        "name",
        "newcomers",
        "next_urgency",
        "progress",
        "rest_until_s",
        "timer",
        "watch_groups",
    )

    def __init__(self, key: bytes, bucket: Bucket) -> None:
        _, name_at = check_encoded_key(key)
        self.name = Key(*bucket, key[name_at:])
        self.bucket = bucket
        self.watch_groups: list[dict[Watch, None]] = []
        self.newcomers: dict[Watch, None] = {}
        self.is_named = False
        self.is_counted = False
        self.is_large: bool | None = None
        self.progress = KeyProgress()
        self.is_reading = False
        self.next_urgency: Urgency | None = None  # set if a further read must follow this one
        self.is_unshown = False  # some watch may not have the latest result
        self.is_deleted = False  # the next read is to confirm that it can be forgotten
        self.confirmation_count = 0  # the attempts to do so
        self.rest_until_s = -math.inf
        self.due_s = math.inf
        self.timer: asyncio.TimerHandle | None = None

    @property
    def is_certainly_absent(self) -> bool:
        """Whether it was read as deleted, nothing newer was reported, and no watch names it."""
        return self.is_deleted and self.progress.is_settled and not self.is_counted


class KeyFollower:
    """Keeps the watches of each key current.

    Attributes:
        keys: all followed keys.
        read_count: the reads so far.
    """

    def __init__(
        self,
        node: Node,
        reads: WatchReads,
        buckets: BucketService,
        renderer: EventRenderer,
        on_gone: Callable[[bytes], None],
        on_read: Callable[[bytes, bool], None],
    ) -> None:
        """`on_gone` is called with a key that only ranges include, once it is certainly gone.

        `on_read` is called with a key and whether it has a value, before that is shown.
        """
        self.keys: dict[bytes, FollowedKey] = {}
        self.read_count = 0
        self._view = node.view
        self._reader = reads
        self._properties = buckets.properties
        self._renderer = renderer
        self._on_gone = on_gone
        self._on_read = on_read
        self._cluster_ms = node.time.now_ms
        self._loop = asyncio.get_running_loop()
        self._queue = ReadQueue(node.ctx.tasks, self._refresh)
        self._unsettled: dict[bytes, None] = {}
        self._unconfirmed: dict[bytes, None] = {}  # deleted keys that wait for a primary's return
        self._expiries_ms: dict[bytes, int] = {}
        self._clock_offset_ms = math.inf  # the lowest with which an expiry timer may have been set

    def drop(self, key: bytes) -> None:
        """Stop following a key."""
        followed = self.keys.pop(key)
        self._queue.discard(followed.bucket, key)
        self._unsettled.pop(key, None)
        self._unconfirmed.pop(key, None)
        self._expiries_ms.pop(key, None)
        self._cancel_timer(followed)

    # -- reasons to read -------------------------------------------------------------------------

    def on_report(self, key: bytes, generation: bytes, clock: DottedVersionVector | None) -> None:
        """Handle a state that some node has stored."""
        followed = self.keys[key]
        if not followed.progress.on_report(generation, clock):
            return
        # If a running read misses a state with a clock, it leaves the key unsettled.
        is_awaited = clock is not None and self._is_comparable(followed, generation)
        if not (followed.is_reading and is_awaited):
            self.request_read(key, Urgency.CHANGE)

    def _is_comparable(self, followed: FollowedKey, generation: bytes) -> bool:
        latest = followed.progress.latest
        return latest is not None and latest.clock is not None and latest.generation == generation

    def show_current_states(self, watch: Watch, keys: Iterable[bytes]) -> None:
        """Bring one watch up to date with these keys."""
        for key in keys:
            if followed := self.keys.get(key):
                if not followed.is_unshown:  # otherwise the next result goes to all watches
                    followed.newcomers[watch] = None
                self.request_read(key, Urgency.NEWCOMER)

    def check_unsettled(self) -> None:
        """Read the unsettled keys now, because a node has returned or the ring has changed."""
        for key in self._unsettled:
            self.keys[key].progress.restart_backoff()
            self.keys[key].confirmation_count = 0
            self.request_read(key, Urgency.CHECK)
        for key in self._unconfirmed:
            if self._reaches_all_primaries(key):
                self.request_read(key, Urgency.CHECK)

    def follow_cluster_time(self) -> None:
        """Advance the expiry timers if the cluster time has jumped, as it does after a suspend."""
        now_ms = self._cluster_ms()
        offset_ms = now_ms - 1000 * self._loop.time()
        if offset_ms - self._clock_offset_ms > CLOCK_JUMP_MS:
            self._clock_offset_ms = offset_ms
            for key in self._expiries_ms:
                self._read_at_expiry(key, now_ms)

    def _read_at_expiry(self, key: bytes, now_ms: int) -> None:
        followed = self.keys[key]
        now_s = self._loop.time()
        self._clock_offset_ms = min(self._clock_offset_ms, now_ms - 1000 * now_s)
        due_s = now_s + (self._expiries_ms[key] - now_ms) / 1000
        self._read_at(key, followed, max(due_s, followed.rest_until_s), Urgency.CHANGE)

    def _reaches_all_primaries(self, key: bytes) -> bool:
        return self._view.reachable.issuperset(self._primaries_of(key))

    def _primaries_of(self, key: bytes) -> tuple[NodeId, ...]:
        return self._view.primaries(self._view.generations.add_tag(key))

    def request_read(self, key: bytes, urgency: Urgency) -> None:
        """Start a read of a key, after any that is running."""
        followed = self.keys[key]
        if followed.is_reading:
            earlier = followed.next_urgency
            followed.next_urgency = urgency if earlier is None else min(earlier, urgency)
        elif urgency is Urgency.CHANGE and self._loop.time() < followed.rest_until_s:
            self._read_at(key, followed, followed.rest_until_s, urgency)
        else:
            self._queue.add(followed.bucket, key, urgency)

    def _read_at(self, key: bytes, followed: FollowedKey, due_s: float, urgency: Urgency) -> None:
        if due_s <= followed.due_s:
            self._cancel_timer(followed)
            followed.due_s = due_s
            followed.timer = self._loop.call_at(due_s, self._on_due, key, followed, urgency)

    def _on_due(self, key: bytes, followed: FollowedKey, urgency: Urgency) -> None:
        self._cancel_timer(followed)
        self._queue.add(followed.bucket, key, urgency)

    def _cancel_timer(self, followed: FollowedKey) -> None:
        if followed.timer is not None:
            followed.timer.cancel()
        followed.timer = None
        followed.due_s = math.inf

    # -- reads -----------------------------------------------------------------------------------

    async def _refresh(self, key: bytes) -> None:
        followed = self.keys.get(key)
        if followed is None or followed.is_reading:
            return
        self._cancel_timer(followed)
        self._queue.discard(followed.bucket, key)
        followed.is_reading = True
        watch_count = sum(map(len, followed.watch_groups))
        interval_s = max(READ_INTERVAL_S, READ_INTERVAL_S_PER_WATCH * watch_count)
        began_s = self._loop.time()
        followed.rest_until_s = began_s + interval_s
        view: ObjectView | None = None
        is_confirmed = False
        needed_count = 1
        try:
            view = await self._read(key, followed, NO_OPTIONS, READ_TIMEOUT_S)
            if followed.progress.needs_all_primaries or (followed.is_deleted and not view.exists):
                timeout_s = max(CONFIRMATION_S_MIN, 4 * (self._loop.time() - began_s))
                view, is_confirmed = await self._try_all_primaries(key, followed, view, timeout_s)
        except DynamoError as error:
            followed.is_large = None
            needed_count = self._primaries_needed_after(error, followed)
            # Reads that time out must not keep a slow link busy.
            followed.rest_until_s = max(followed.rest_until_s, 2 * self._loop.time() - began_s)
            if followed.progress.on_failure():
                self._show_error(key, followed, error)
        finally:
            followed.is_reading = False
        if self.keys.get(key) is followed:
            self._plan_next_read(key, followed, view, needed_count, is_confirmed=is_confirmed)

    def _primaries_needed_after(self, error: DynamoError, followed: FollowedKey) -> int:
        """How many primaries a failed read needs; 0 if it may succeed with the nodes it had."""
        if not isinstance(error, QuorumError):
            return 0
        properties = self._view.properties.properties_of(followed.bucket)
        is_strict = properties is not None and not properties.read_quorum().sloppy
        lacks_stand_ins = len(self._view.reachable) < error.needed
        return error.needed if is_strict or lacks_stand_ins or error.what == "PR" else 0

    async def _try_all_primaries(
        self, key: bytes, followed: FollowedKey, view: ObjectView, timeout_s: float
    ) -> tuple[ObjectView, bool]:
        properties = self._properties(*followed.bucket)
        if properties.consistent:
            return view, True
        if not self._reaches_all_primaries(key):
            return view, False
        count = min(properties.n_val, len(self._view.ring.nodes))
        everyone = RequestOptions(r=count, pr=count)
        try:
            return await self._read(key, followed, everyone, timeout_s), True
        except DynamoError:
            return view, False

    async def _read(
        self, key: bytes, followed: FollowedKey, options: RequestOptions, timeout_s: float
    ) -> ObjectView:
        self.read_count += 1
        progress = followed.progress
        reports_before = progress.report_count
        properties = self._properties(*followed.bucket)
        scope = RequestScope(timeout_s)
        generation, view = await self._fetch(key, followed, properties.n_val, options, scope)
        if not self._view.generations.is_in_current_generation(generation):
            # The bucket was flushed during the read, so the result may be of either generation.
            generation, view = await self._fetch(key, followed, properties.n_val, options, scope)
        size_bytes = 0
        for _, value in view.values:
            size_bytes += value_bytes(value)
        followed.is_large = size_bytes > EVENT_BYTES_MAX if view.exists else None
        found = key_state_of(view, generation, is_consistent=properties.consistent)
        # A state that was reported during the read may be newer than what the primaries confirmed.
        is_confirmed = options is not NO_OPTIONS and progress.report_count == reports_before
        is_changed = found != progress.latest
        progress.on_read(found, is_from_stand_ins=view.is_from_stand_ins, is_confirmed=is_confirmed)
        if self.keys.get(key) is followed:
            self._on_read(key, view.exists)
        if self.keys.get(key) is followed:  # its watches may have exceeded a limit
            watches = self._take_watches(followed, is_changed=is_changed)
            self._show(key, followed, watches, found, view, is_confirmed=is_confirmed)
        return view

    def _fetch(
        self,
        key: bytes,
        followed: FollowedKey,
        n_val: int,
        options: RequestOptions,
        scope: RequestScope,
    ) -> Work[tuple[bytes, ObjectView]]:
        """Read a key, if possible without the bodies that its event would omit."""
        if self._may_fetch_large_value(key, followed, n_val):
            return self._fetch_outline_first(followed.name, options, scope)
        return self._reader.read(followed.name, options, scope)

    async def _fetch_outline_first(
        self, name: Key, options: RequestOptions, scope: RequestScope
    ) -> tuple[bytes, ObjectView]:
        read = await self._reader.read_outline(name, options, scope)
        return read or await self._reader.read(name, options, scope)

    def _may_fetch_large_value(self, key: bytes, followed: FollowedKey, n_val: int) -> bool:
        if followed.is_large is not None:
            return followed.is_large
        # A primary reads its own copy, unless that is outdated.
        return followed.progress.has_failed or not self._is_primary(key, n_val)

    def _is_primary(self, key: bytes, n_val: int) -> bool:
        view = self._view
        if len(view.ring.nodes) <= n_val:
            return view.me in view.ring.nodes
        return view.me in view.preference_list(view.generations.add_tag(key), n_val).primaries

    def _take_watches(self, followed: FollowedKey, *, is_changed: bool) -> Iterable[Watch]:
        """The watches that may need an event."""
        if not (is_changed or followed.is_unshown):
            newcomers = followed.newcomers
            followed.newcomers = {}
            return newcomers
        followed.newcomers.clear()
        followed.is_unshown = False
        return [watch for group in followed.watch_groups for watch in group]

    def _show(
        self,
        key: bytes,
        followed: FollowedKey,
        watches: Iterable[Watch],
        found: KeyState,
        view: ObjectView,
        *,
        is_confirmed: bool,
    ) -> None:
        events: dict[bool, bytes] = {}  # by `Watch.as_json`
        first = ShownState(found, found.clock)
        showings: dict[int, tuple[ShownState, Showing]] = {}  # most watches share their state
        for watch in watches:
            if watch.has_ended:
                continue
            shown = watch.shown.get(key)
            if shown is None:
                # A range omits a missing key, unless no primary has confirmed that it is missing.
                is_new = found.exists or view.is_from_stand_ins or not watch.is_range
                showing = Showing(is_new, is_withheld=False, shown=first)
            else:
                if id(shown) not in showings:
                    showings[id(shown)] = shown, self._choose(followed, shown, first, is_confirmed)
                _, showing = showings[id(shown)]
            if showing.is_new or (key in watch.failing and not showing.is_withheld):
                as_json = watch.as_json
                if as_json not in events:
                    events[as_json] = self._renderer.state(followed.name, view, as_json=as_json)
                if not watch.offer(key, events[as_json]):
                    continue
                watch.failing.pop(key, None)
                if found.is_from_stand_ins and not showing.shown.state.is_from_stand_ins:
                    state = showing.shown.state._replace(is_from_stand_ins=True)
                    showing = showing._replace(shown=showing.shown._replace(state=state))
            watch.shown[key] = showing.shown
            watch.mark_current(key)

    def _choose(
        self, followed: FollowedKey, shown: ShownState, found: ShownState, is_confirmed: bool
    ) -> Showing:
        """Decide what a watch is told, and keep reading while a result lacks what it has seen."""
        showing = choose_showing(shown, found.state, is_confirmed=is_confirmed)
        if showing.shown == found:
            return showing._replace(shown=found)
        last = shown.state
        if showing.is_withheld or (
            last.exists and not found.state.includes(last.generation, last.clock)
        ):
            followed.progress.await_state(last.generation, last.clock)
        followed.is_unshown |= showing.is_withheld
        return showing

    def _show_error(self, key: bytes, followed: FollowedKey, error: DynamoError) -> None:
        event = self._renderer.key_error(followed.name, error)
        followed.is_unshown = True
        followed.newcomers.clear()
        for group in followed.watch_groups:
            for watch in group:
                if key in watch.failing:
                    watch.mark_current(key)
                elif not watch.has_ended and watch.offer(key, event):
                    watch.failing[key] = None

    def _plan_next_read(
        self,
        key: bytes,
        followed: FollowedKey,
        view: ObjectView | None,
        needed_count: int,
        *,
        is_confirmed: bool,
    ) -> None:
        """`needed_count` is the number of primaries without which another read is useless."""
        urgency = followed.next_urgency
        followed.next_urgency = None
        slow_retry_s = max(SLOW_RETRY_S, len(self._unsettled) / SLOW_RETRIES_PER_S_MAX)
        is_new_report = followed.progress.is_first_retry
        retry_s = followed.progress.next_retry_s(slow_retry_s)
        is_gone = view is not None and not view.exists and not followed.is_named
        followed.is_deleted = is_gone and retry_s is None
        if followed.is_deleted and is_confirmed and urgency is None:
            self._on_gone(key)
            return
        self._unsettled.pop(key, None)
        self._unconfirmed.pop(key, None)
        if retry_s is not None:
            self._unsettled[key] = None
            if not (followed.progress.is_slow and self._awaits_return(key, needed_count)):
                due_s = max(self._loop.time() + retry_s, followed.rest_until_s)
                retry_urgency = Urgency.CHANGE if is_new_report else Urgency.CHECK
                self._read_at(key, followed, due_s, retry_urgency)
        elif followed.is_deleted:
            self._plan_confirmation(key, followed, max(FORGET_AFTER_S, slow_retry_s))
        else:
            followed.confirmation_count = 0
        self._expiries_ms.pop(key, None)
        if view is not None and (expiry_ms := _next_expiry_ms(view)) is not None:
            self._expiries_ms[key] = expiry_ms
            self._read_at_expiry(key, view.now_ms)
        if urgency is not None:
            self.request_read(key, urgency)

    def _awaits_return(self, key: bytes, needed_count: int) -> bool:
        """Whether too few primaries are reachable. `check_unsettled` ends the wait."""
        primaries = self._primaries_of(key)
        reachable_count = len(self._view.reachable.intersection(primaries))
        return reachable_count < min(needed_count, len(primaries))

    def _plan_confirmation(self, key: bytes, followed: FollowedKey, first_s: float) -> None:
        if not self._reaches_all_primaries(key):
            self._unconfirmed[key] = None
            return
        self._unsettled[key] = None
        pause_s = backoff_s(first_s, followed.confirmation_count)
        followed.confirmation_count += 1
        self._read_at(key, followed, self._loop.time() + pause_s, Urgency.CHECK)


def _next_expiry_ms(view: ObjectView) -> int | None:
    if not view.now_ms:  # no value has an expiry
        return None
    left_ms = [value.left_ms(view.now_ms) for _, value in view.values if not value.deleted]
    expiries_ms = [view.now_ms + ms for ms in left_ms if ms is not None]
    expiries_ms += [at_ms for at_ms in incarnation_expiries_ms(view) if at_ms > view.now_ms]
    return min(expiries_ms, default=None)
