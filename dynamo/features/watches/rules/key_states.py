"""Decides when a watched key is read, and whether the result is shown to a client.

1. A reported change causes a read, unless the latest read already included it.
2. A client is shown a result that differs from what it was shown last, unless it is older. A
   concurrent result is not older: on a side without primaries, it has that side's writes. A
   result from stand-ins is shown again once a primary confirms it.
3. A key is *unsettled* while its latest read has failed, reached no primary, or lacked a state that
   was reported or shown. It is read again, first quickly and then ever more slowly. If only the
   return of a node can settle it, it waits for that instead.
4. After the quick reads, all primaries are asked. Their result settles the key even if it is older,
   because the newer state is then gone: for example, its tombstone has been collected.

The clocks of a consistent bucket are not cumulative, but its reads are never stale. Each report
therefore causes a read, and no result is older.
"""

from collections.abc import Hashable, Sequence
from typing import Final, NamedTuple

from dynamo.core.datatypes.as_objects import render_value
from dynamo.core.datatypes.join import decoded_siblings_of
from dynamo.core.datatypes.members.chunked import is_chunked
from dynamo.core.datatypes.versions import decode_version, first_expiry_ms
from dynamo.core.objects.views import ObjectView
from dynamo.core.versioning.siblings import DottedVersionVector

RETRY_DELAYS_S: Final = (0.02, 0.1, 0.25, 0.5, 0.5, 0.5, 1.0, 1.0)
"""The pauses before the quick reads of an unsettled key."""

BACKOFF_FACTOR: Final = 1.2
RETRY_S_MAX: Final = 30.0

FAILURES_BEFORE_EVENT: Final = 2
"""A single failed read is not worth an event, since a restart or a brief overload can cause it."""

AWAITED_MAX: Final = 8


def backoff_s(first_s: float, retry_count: int) -> float:
    """The pause after this many slow retries."""
    return max(first_s, min(first_s * BACKOFF_FACTOR ** min(retry_count, 100), RETRY_S_MAX))


class KeyState(NamedTuple):
    """What a read has found, without the values.

    Attributes:
        generation: the encoded key, whose tag changes with each flush. Clocks start again then.
        clock: None in a consistent bucket.
        appearance: equal for states that a client cannot tell apart; None if there is no value.
        is_from_stand_ins: no primary has answered.
    """

    generation: bytes
    clock: DottedVersionVector | None
    appearance: Hashable
    is_from_stand_ins: bool = False

    @property
    def exists(self) -> bool:
        """Whether the key has a value."""
        return self.appearance is not None

    def includes(self, generation: bytes, clock: DottedVersionVector | None) -> bool:
        """Whether this state has certainly seen the writes of another state of its key."""
        if generation != self.generation or self.clock is None or clock is None:
            return False
        return self.clock.covers(clock)


def key_state_of(view: ObjectView, generation: bytes, *, is_consistent: bool) -> KeyState:
    """Summarize the result of a read."""
    clock = None if is_consistent else view.state.clock()
    if not view.exists:
        return KeyState(generation, clock, None, view.is_from_stand_ins)
    shown = tuple([(dot, value.expires_at_ms) for dot, value in view.values])
    seen = None if clock is None else tuple(sorted(clock.entries.items()))
    appearance = generation, shown, seen, _unexpired_content(view) if view.now_ms else None
    return KeyState(generation, clock, appearance, view.is_from_stand_ins)


def incarnation_expiries_ms(view: ObjectView) -> list[int]:
    """When the incarnations of a data type expire. Its joined value shows only the last time."""
    if view.content is None or not view.now_ms:
        return []
    expiries_ms = []
    for value in decoded_siblings_of(view.state):
        if not value.datatype_state or (first_ms := first_expiry_ms(value)) is None:
            continue
        if first_ms == value.expires_at_ms:
            expiries_ms.append(first_ms)
        else:
            incarnations = decode_version(value).incarnations
            ends_ms = [incarnation.expires_at_ms for incarnation in incarnations]
            expiries_ms += [at_ms for at_ms in ends_ms if at_ms is not None]
    return [at_ms for at_ms in expiries_ms if at_ms != view.content.expires_at_ms]


def _unexpired_content(view: ObjectView) -> int | None:
    """A number that changes if a data type loses content because an incarnation expires."""
    expiries_ms = incarnation_expiries_ms(view)
    if view.content is None or not expiries_ms:
        return None
    if is_chunked(view.content.root):  # its members have not been read
        return sum(at_ms <= view.now_ms for at_ms in expiries_ms)
    return hash(render_value(view.values[-1][1], view.content).body)


class ShownState(NamedTuple):
    """What a client knows of a key.

    Attributes:
        state: the state that it was shown last.
        horizon: the merged clock of all states that it was shown; None in a consistent bucket.
    """

    state: KeyState
    horizon: DottedVersionVector | None


class Showing(NamedTuple):
    """What a client is told after a read (rule 2).

    Attributes:
        is_new: it gets an event with the result.
        is_withheld: the result differs from what it has, but is older.
        shown: what it knows afterwards.
    """

    is_new: bool
    is_withheld: bool
    shown: ShownState


def choose_showing(shown: ShownState, found: KeyState, *, is_confirmed: bool) -> Showing:
    """Apply rule 2. With `is_confirmed`, all primaries have answered the read."""
    last = shown.state
    horizon = shown.horizon
    is_different = found.appearance != last.appearance or _is_first_from_primaries(last, found)
    if found.is_from_stand_ins and not (is_different or last.is_from_stand_ins):
        found = found._replace(is_from_stand_ins=False)  # the client keeps its earlier event
    if (
        is_confirmed
        or horizon is None
        or found.clock is None
        or last.generation != found.generation
    ):
        return Showing(is_different, is_withheld=False, shown=ShownState(found, found.clock))
    if horizon.covers(found.clock) and not found.includes(last.generation, last.clock):
        return Showing(is_new=False, is_withheld=is_different, shown=shown)
    horizon = found.clock if found.clock.covers(horizon) else horizon.merge(found.clock)
    return Showing(is_different, is_withheld=False, shown=ShownState(found, horizon))


def _is_first_from_primaries(last: KeyState, found: KeyState) -> bool:
    return last.is_from_stand_ins and not found.is_from_stand_ins


class KeyProgress:
    """Tracks whether one watched key is settled.

    Attributes:
        latest: the result of the latest successful read.
        report_count: how many reports have required a read.
    """

    __slots__ = (
        "_awaited",
        "_failures",
        "_is_from_stand_ins",
        "_retries",
        "latest",
        "report_count",
    )

    def __init__(self) -> None:
        self.latest: KeyState | None = None
        self.report_count = 0
        self._awaited: Sequence[tuple[bytes, DottedVersionVector]] = ()
        self._is_from_stand_ins = False
        self._failures = 0
        self._retries = 0

    @property
    def is_settled(self) -> bool:
        """Whether nothing but a further change can make a read return something else."""
        return not (self._awaited or self._is_from_stand_ins or self._failures)

    @property
    def is_first_retry(self) -> bool:
        """Whether the next read is the first repetition since a report or a settled read."""
        return self._retries == 0

    @property
    def has_failed(self) -> bool:
        """Whether the latest read has failed."""
        return self._failures > 0

    @property
    def is_slow(self) -> bool:
        """Whether the quick reads are used up."""
        return self._retries > len(RETRY_DELAYS_S)

    @property
    def needs_all_primaries(self) -> bool:
        """Whether the quick reads have failed to find an awaited state (rule 4)."""
        return bool(self._awaited) and self._retries >= len(RETRY_DELAYS_S)

    def on_report(self, generation: bytes, clock: DottedVersionVector | None) -> bool:
        """Record a stored state. Returns whether the key must be read (rule 1)."""
        if self.latest is not None and self.latest.includes(generation, clock):
            return False
        self.report_count += 1
        self._retries = 0
        self.await_state(generation, clock)
        return True

    def await_state(self, generation: bytes, clock: DottedVersionVector | None) -> None:
        """Keep the key unsettled until a read includes this state."""
        if clock is not None:
            kept = [old for old in self._awaited if not clock.covers(old[1])]
            self._awaited = [*kept, (generation, clock)][-AWAITED_MAX:]

    def on_read(self, found: KeyState, *, is_from_stand_ins: bool, is_confirmed: bool) -> None:
        """Record a successful read."""
        self.latest = found
        self._is_from_stand_ins = is_from_stand_ins
        self._failures = 0
        if not self._awaited:
            return
        self._awaited = [
            (generation, clock)
            for generation, clock in self._awaited
            if generation == found.generation
            and not (is_confirmed or found.clock is None or found.includes(generation, clock))
        ]

    def on_failure(self) -> bool:
        """Record a failed read. Returns whether clients are to be told."""
        self._failures += 1
        return self._failures >= FAILURES_BEFORE_EVENT

    def restart_backoff(self) -> None:
        """Make the next pause the shortest slow one, because the cluster has changed."""
        self._retries = min(self._retries, len(RETRY_DELAYS_S))

    def next_retry_s(self, slow_retry_s: float) -> float | None:
        """The pause before the next read of an unsettled key (rule 3); None if it is settled."""
        if self.is_settled:
            self._retries = 0
            return None
        self._retries += 1
        if self.is_slow:
            return backoff_s(slow_retry_s, self._retries - len(RETRY_DELAYS_S) - 1)
        return RETRY_DELAYS_S[self._retries - 1]
