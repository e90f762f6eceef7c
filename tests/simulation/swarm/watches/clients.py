"""A client that keeps a copy of the watched keys, and checks each event as it arrives."""

import asyncio
from collections import defaultdict
from contextlib import suppress
from urllib.parse import urlencode

from dynamo.features.watches.api.service import HEARTBEAT_S, TICK_S
from tests.simulation.support.watching import WatchConnection
from tests.simulation.swarm.watches.keys import MISSING, NAMES, PERMANENT, State, covers

RECONNECT_S = 0.2
SILENCE_S_MAX = HEARTBEAT_S + 2 * TICK_S
EVENTS_PER_S_MAX = 25


def draw_bounds(rng):
    """A prefix, a range or both. A bound is a key, or lies between two keys."""
    start, end = sorted(rng.choices([*NAMES, "k", "k2x", "k9"], k=2))
    bounds = {"prefix": "k", "start": start, "end": end}
    return {name: bounds[name] for name in rng.sample(list(bounds), rng.randint(1, 3))}


class WatchClient:
    """Follows the named keys or a range of a bucket through one node, and reconnects to it.

    Attributes:
        bounds: the query parameters of its range; empty if it names its keys.
        names: the keys that it must follow.
        states: the latest state of each key on the current connection.
        failing: the keys whose latest event is an error.
        from_stand_ins: the keys whose latest state has `primaries: 0`.
        synced: `partial` or `complete`, after such an event.
        is_slow: it stops reading at times, so events do not arrive when they are sent.
    """

    def __init__(self, workload, node, bucket, *, bounds, is_slow):
        self.node = node
        self.bucket = bucket
        self.bounds = bounds
        self.names = [
            name for name in NAMES if bounds.get("start", name) <= name <= bounds.get("end", name)
        ]
        self.is_slow = is_slow
        self._world = workload.world
        self._workload = workload
        self._connection = None
        self._reset()

    def __str__(self):
        return f"{urlencode(self.bounds) or 'the keys'} of {self.bucket.kind} at {self.node}"

    def _reset(self):
        self.states = {}
        self.failing = set()
        self.synced = None
        self.unreachable = []
        self._holders = {}
        self._generations = self._known_generations()
        self._flush_seen_s = 0.0
        self.from_stand_ins = set()
        self._arrivals_s = defaultdict(list)
        self._heard_s = self._world.loop.time()

    def state_of(self, name):
        return self.states.get(name, MISSING)

    async def run(self):
        query = urlencode(self.bounds or {"key": NAMES}, doseq=True)
        path = f"{self.bucket.path}/watch?{query}"
        while True:
            with suppress(OSError):
                self._connection = await WatchConnection.open(self.node, path, self._on_event)
                self._reset()
                try:
                    await self._connection.closed
                finally:
                    self._connection.transport.abort()
            self._reset()
            await asyncio.sleep(RECONNECT_S)

    def set_reading(self, *, is_reading):
        if self.is_slow and self._connection is not None:
            transport = self._connection.transport
            (transport.resume_reading if is_reading else transport.pause_reading)()

    def report(self, rule, text, name="*"):
        self._workload.report(rule, name, f"{self}: {text}")

    def check_heartbeat(self):
        silent_s = self._world.loop.time() - self._heard_s
        was_frozen = self._world.machines[self.node].thawed_s > self._heard_s
        if silent_s > SILENCE_S_MAX and not (self.is_slow or was_frozen):
            self.report("no heartbeat", f"nothing arrived for {silent_s:.1f} s")

    def _on_event(self, event):
        self._world.trace.note_readable_event(f"{self}: {event!s:.300}")
        self.check_heartbeat()
        self._heard_s = self._world.loop.time()
        for field in ("partial", "too_large", "expired", "primaries", "error"):
            self._workload.count(f"events with {field}", int(field in event))
        if event.get("key") in {*NAMES} - {*self.names}:
            self.report("outside", "the key is not in the range", event["key"])
        if "unreachable" in event:
            self.unreachable = event["unreachable"]
        elif "synced" in event:
            self._on_synced(is_partial="partial" in event)
        elif "key" in event and "error" in event:
            if event["key"] in self.failing:
                self.report("repeated", "a second error", event["key"])
            self.failing.add(event["key"])
        elif "key" in event:
            self._on_state(event["key"], event)

    def _on_synced(self, *, is_partial):
        self.synced = "partial" if is_partial else "complete"
        if not self.bounds:
            missing = [name for name in NAMES if name not in self.states]
        elif self.bucket.keeps_permanent_keys and not is_partial:
            confirmed = {*PERMANENT}.intersection(self.names) - self.from_stand_ins
            missing = [name for name in confirmed if self.state_of(name).content == ()]
        else:
            return
        for name in sorted({*missing} - self.failing):
            self.report("synced too early", "the key has had no event", name)

    def _on_state(self, name, event):
        state = State.of(event)
        self._workload.count("states")
        is_number = self.bucket.kind in ("counter", "hll")
        if not is_number and {*(state.content or ())} - self.bucket.written[name]:
            self.report("invented", f"nobody wrote {state.content}", name)
        if last := self.states.get(name):
            is_confirmation = name in self.from_stand_ins and "primaries" not in event
            is_news = is_confirmation or name in self.failing
            if state == last and not is_news and self._is_comparable(state):
                self.report("repeated", str(state), name)
            if self._is_backwards(name, last, state):
                self.report("backwards", f"{state} after {last}", name)
        self._check_rate(name)
        self.states[name] = state
        self.failing.discard(name)
        self.from_stand_ins.discard(name)
        if event.get("primaries") == 0:
            self.from_stand_ins.add(name)
        # An event that arrives just after a flush may have been sent before it.
        if self._generations != (generations := self._known_generations()):
            self._generations = generations
            self._flush_seen_s = self._heard_s
        is_current = self._heard_s > self._flush_seen_s
        self._holders[name] = self._primaries_with(name, state.clock) if is_current else set()

    def _known_generations(self):
        node = self._world.machines[self.node].node
        return node and dict(node.view.generations.known)

    def _is_comparable(self, state):
        """Whether an equal state would certainly be a repetition.

        A slow client can miss the event between two equal ones. A touch or an expiry can keep the
        clock, and the former may change a TTL only slightly.
        """
        return not (self.is_slow or state.content is None or any(state.ttls))

    def _is_backwards(self, name, last, state):
        if self.bucket.kind == "consistent":  # its clocks are not cumulative
            has_values = state.content and last.content
            return has_values and state.content < last.content and not self.bucket.was_restored
        if name in self.failing and state.content == last.content == ():
            return False  # the event only ends an error, and the key is still missing
        if self.is_slow or covers(state.clock, last.clock) or not covers(last.clock, state.clock):
            return False
        # A primary that has had the newer state all along cannot have confirmed that it is gone.
        return bool(self._holders[name] & self._primaries_with(name, last.clock))

    def _primaries_with(self, name, clock):
        """The primaries whose copy includes a clock.

        Each comes with its last data loss and the key's generation, since both end what it had.
        """
        machines = self._world.machines
        if (watching := machines[self.node].node) is None:
            return set()
        generation = watching.view.generations.encode_key(self.bucket.key(name))
        return {
            (primary, machines[primary].lost_s, generation)
            for primary in self.bucket.primaries(watching, name)
            if (node := machines[primary].node)
            and node.view.generations.known == watching.view.generations.known
            and covers(self.bucket.stored_clock(node, name), clock)
        }

    def _check_rate(self, name):
        arrivals_s = self._arrivals_s[name]
        arrivals_s.append(self._heard_s)
        if self.is_slow or len(arrivals_s) <= EVENTS_PER_S_MAX:
            return
        if self._heard_s - arrivals_s.pop(0) < 1:
            self.report("history", "quick writes do not share their events", name)
