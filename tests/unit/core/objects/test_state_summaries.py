"""A summary gives the same answers as its state to every question that scans ask."""

import random

import pytest

from dynamo.core.encoding.codec import (
    clock_of,
    decode_siblings,
    encode_siblings,
    encode_value,
    index_entries,
    stamps_in,
    with_stamp_and_version,
)
from dynamo.core.ids import Actor, Dot
from dynamo.core.objects.conflicts import liveness_of
from dynamo.core.objects.dead_keys import death_ms, is_collectable
from dynamo.core.objects.summaries import SUMMARY_BYTES_MAX, summarize
from dynamo.core.queries.rows import visible_term_prefixes
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY

NOW_MS = 100
ACTORS = [Actor(b"actor--a"), Actor(b"actor--b")]


def state_of(*values):
    state = EMPTY
    for number, value in enumerate(values):
        state = state.write(ACTORS[number % 2], value, {}, 0)
    return encode_siblings(state)


def random_value(rng):
    is_deleted = rng.random() < 0.2
    value = Value(
        body=b"" if is_deleted else rng.choice([b"a", b"\xc4"]) * 2000,
        indexes=(("colour_bin", rng.choice(["red", "blue"])),),
        modified_at_ms=rng.randrange(3),
        expires_at_ms=rng.choice([None, NOW_MS - 1, NOW_MS + 1]),
        deleted=is_deleted,
    )
    encoded = encode_value(
        value,
        compress=rng.random() < 0.5,
        policy=rng.choice([None, Conflicts.SIBLINGS, Conflicts.LATEST]),
        alias=rng.choice([None, Dot(Actor(b"attempts"), rng.choice([1, 2]))]),
    )
    if rng.random() < 0.1:
        return with_stamp_and_version(encoded, rng.randbytes(36), Dot(ACTORS[0], 1))
    return encoded


def answers_for(state, conflicts):
    return (
        clock_of(state),
        death_ms(state),
        is_collectable(state, NOW_MS),
        liveness_of(state, conflicts, NOW_MS),
        index_entries(state),
        stamps_in(state),
        visible_term_prefixes(b"colour_bin", decode_siblings(state), conflicts, lambda: NOW_MS),
    )


@pytest.mark.parametrize("conflicts", Conflicts)
def test_summary_is_small_and_equivalent_to_its_state(conflicts):
    rng = random.Random(1)
    summarized = 0
    for _ in range(500):
        state = state_of(*[random_value(rng) for _ in range(rng.randint(1, 4))])
        if summary := summarize(state):
            assert len(summary) < 1000
            assert answers_for(summary, conflicts) == answers_for(state, conflicts)
            summarized += 1
    assert summarized > 300


def test_large_data_type_has_summary_only_without_siblings():
    value = encode_value(Value(body=bytes(SUMMARY_BYTES_MAX), datatype_state=b"\x90"))
    assert len(summarize(state_of(value))) < 100
    assert summarize(state_of(value, value)) is None


@pytest.mark.parametrize("value", [b"", b"junk", b"\0\0\0\1\xc1"])
def test_malformed_value_has_no_summary(value):
    assert summarize(state_of(value)) is None
