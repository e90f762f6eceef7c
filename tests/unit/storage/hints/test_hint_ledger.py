"""Every hint is accounted for, despite disk failures and crashes.

A state machine writes, delivers and expires hints, exceeds the quota, fills or fails the disk, and
crashes with commits in flight. In every state the ledger must add up, records must match their
rows, and an acknowledged hint must remain until other nodes have its write.
"""

import asyncio
import contextlib

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from dynamo.core.encoding.codec import clock_of, decode_siblings, encode_siblings
from dynamo.core.ids import Actor, NodeId
from dynamo.core.versioning.siblings import EMPTY
from dynamo.errors import HintsFull
from dynamo.storage.hints.hint_format import (
    HintCounts,
    unseal_hint,
    unseal_hint_counts,
    unseal_order_row,
)
from dynamo.storage.hints.hints import HintStore
from dynamo.storage.memory_engine import CommitFault, MemoryEngine, SimulatedDisk
from dynamo.storage.tables import Table
from tests.unit.storage import samples

TARGETS = (NodeId("n1"), NodeId("n2"))
KEYS = (samples.key(b"1"), samples.key(b"2"), samples.key(b"3" * 600))


def partition_of(key):
    return len(key) % 2


Place = tuple[NodeId, bytes]

some_place = st.tuples(st.sampled_from(TARGETS), st.sampled_from(KEYS))


class Keeper(RuleBasedStateMachine):
    """A store of hints with room for all.

    Attributes:
        owed: values that were acknowledged and are not known to be with others.
        order: places in the order of their last acknowledged write.
    """

    BYTES_MAX = 2**30

    def __init__(self):
        super().__init__()
        self.disk = SimulatedDisk()
        self.owed = {}
        self.order = []
        self.numbers = iter(range(10**9))
        self.now_ms = 0
        self.start()

    def start(self):
        self.loop = asyncio.new_event_loop()
        self.engine = MemoryEngine(self.disk)
        self.store = HintStore(self.engine, partition_of, bytes_max=self.BYTES_MAX)
        self.order = [
            (row.target, row.key) for row in sorted(self.rows(), key=lambda row: row.sequence)
        ]

    def on_loop(self, do):
        async def doing():
            return do()

        return self.loop.run_until_complete(doing())

    # -- what happens ------------------------------------------------------------------------------

    @rule(place=some_place, later_ms=st.integers(0, 10))
    def merge(self, place, later_ms):
        number = next(self.numbers)
        self.now_ms += later_ms
        text = b"%d" % number
        state = encode_siblings(EMPTY.write(Actor(b"%08d" % number), text, {}, 0))

        def ended(error):
            if error is None:
                self.owed.setdefault(place, set()).add(text)
                self.order = [other for other in self.order if other != place] + [place]

        with contextlib.suppress(HintsFull):
            self.on_loop(lambda: self.store.merge(*place, state, self.now_ms, ended))

    @rule(place=some_place)
    def deliver(self, place):
        """What is sent is what is held; more may come before it is dropped."""
        state = self.store.get(*place)
        if state is not None:
            self.owed.get(place, set()).difference_update(_values(state))
            self.on_loop(lambda: self.store.remove_delivered(*place, state, lambda error: None))

    @rule(place=some_place)
    def expire(self, place):
        """What others hold is what is held here; more may come before it is dropped."""
        state = self.store.get(*place)
        if state is not None:
            self.owed.get(place, set()).difference_update(_values(state))
            self.on_loop(lambda: self.store.expire(*place, clock_of(state), lambda error: None))

    @rule()
    def settle(self):
        self.loop.run_until_complete(self.store.close())
        fresh = HintStore(MemoryEngine(self.disk), partition_of, bytes_max=self.BYTES_MAX)
        assert self.store.counts_by_target() == fresh.counts_by_target()
        assert self.store.total_bytes == fresh.total_bytes
        assert self.store.counts == fresh.counts
        self.check_order()
        self.loop.close()
        self.start()

    def check_order(self):
        held = {(row.target, row.key) for row in self.rows()}
        wanted = [place for place in self.order if place in held]
        rows = sorted(self.rows(), key=lambda row: row.sequence)
        assert [(row.target, row.key) for row in rows] == wanted

    @rule(after=st.integers(0, 2))
    def fill_disk(self, after):
        self.engine.fail_next_commit(CommitFault.FULL, after=after)

    @rule()
    def break_disk(self):
        self.engine.fail_next_commit(CommitFault.FLUSH)

    @rule(survives=st.booleans())
    def crash(self, survives):
        self.engine.crash(self.engine.pending_commit_count if survives else 0)
        self.loop.close()
        self.start()

    # -- what must hold ----------------------------------------------------------------------------

    def rows(self):
        found = self.disk.scan(Table.HINT_ORDER, b"", None, 1_000)
        return [unseal_order_row(place, sealed) for place, sealed in found]

    @invariant()
    def the_ledger_adds_up(self):
        held = len(self.disk.scan(Table.HINTS, b"", None, 1_000))
        sealed = self.disk.get(Table.META, b"hints")
        counts = HintCounts() if sealed is None else unseal_hint_counts(sealed, held=0)
        assert counts.stored == counts.delivered + counts.superseded + counts.expired + held
        counts = self.store.counts
        gone = counts.delivered + counts.superseded + counts.expired
        assert counts.stored == gone + self.store.hint_count

    @invariant()
    def every_record_has_its_row(self):
        found = self.disk.scan(Table.HINTS, b"", None, 1_000)
        records = [unseal_hint(place, record)[0] for place, record in found]
        assert sorted(records) == sorted(self.rows())

    @invariant()
    def what_was_acknowledged_is_held_until_it_is_with_others(self):
        for place, owed in self.owed.items():
            assert owed <= _values(self.store.get(*place) or b"")

    def teardown(self):
        self.engine.crash()
        self.loop.close()


class FullKeeper(Keeper):
    """A store that has space for a few hints."""

    BYTES_MAX = 150

    @invariant()
    def there_are_never_too_many(self):
        assert self.store.total_bytes <= self.BYTES_MAX


def _values(state):
    return {value for _, value in decode_siblings(state).dots()}


TestKeeper = Keeper.TestCase
TestKeeper.settings = settings(max_examples=100, stateful_step_count=30, deadline=None)
TestFullKeeper = FullKeeper.TestCase
TestFullKeeper.settings = settings(max_examples=100, stateful_step_count=30, deadline=None)
