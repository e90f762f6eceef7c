"""The changes that wait for a watching node, and the index of what is watched."""

import random

import pytest

from dynamo.core.encoding.codec import clock_of, decode_clock, encode_siblings
from dynamo.core.ids import Actor
from dynamo.core.versioning.siblings import EMPTY
from dynamo.features.watches.rules import pending_changes
from dynamo.features.watches.rules.interests import Interest, InterestIndex
from dynamo.features.watches.rules.pending_changes import ANY_CLOCK, PendingChanges


@pytest.mark.parametrize("seed", range(20))
def test_every_change_is_reported_or_covered_by_a_gap_although_reports_are_lost(seed, monkeypatch):
    monkeypatch.setattr(pending_changes, "KEYS_MAX", 6)
    monkeypatch.setattr(pending_changes, "REPORT_KEYS_MAX", 2)
    rng = random.Random(seed)
    pending = PendingChanges()
    states = {}
    unreported = []
    received_sequence = 0

    def poll(*, is_lost):
        nonlocal received_sequence, unreported
        pending.confirm(received_sequence)
        changes, has_gap = pending.take_report()
        if is_lost:
            return
        received_sequence = pending.sequence
        for key, clock in changes:
            unreported = [
                (other_key, other)
                for other_key, other in unreported
                if other_key != key
                or not (clock == ANY_CLOCK or decode_clock(clock).covers(decode_clock(other)))
            ]
        if has_gap:
            unreported = []

    for _ in range(100):
        key = b"k%d" % rng.randrange(rng.choice([1, 8]))
        actor = Actor(b"actor__%d" % rng.randrange(6))
        states[key, actor] = states.get((key, actor), EMPTY).write(actor, b"x", {}, 0)
        clock = clock_of(encode_siblings(states[key, actor]))
        pending.add(key, clock)
        unreported.append((key, clock))
        if rng.random() < 0.2:
            poll(is_lost=rng.random() < 0.4)
    for _ in range(6):
        poll(is_lost=False)
    assert unreported == []
    assert pending.is_empty


@pytest.mark.parametrize("seed", range(4))
def test_index_finds_exactly_the_interests_that_include_a_key(seed):
    rng = random.Random(seed)
    index = InterestIndex()
    for _ in range(200):
        name = bytes(rng.choices(b"ab", k=rng.randrange(4)))
        interest = Interest(name, rng.random() < 0.5)
        if interest in index.by_interest:
            index.remove(interest)
        else:
            index.add(interest, interest)
        key = bytes(rng.choices(b"ab", k=rng.randrange(5)))
        expected = [
            one
            for one in index.by_interest
            if (key.startswith(one.name) if one.is_range else key == one.name)
        ]
        assert sorted(index.matching(key)) == sorted(expected)
