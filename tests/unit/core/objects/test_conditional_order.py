"""Which conditional writes a read leaves out, and that every reader of a state agrees."""

import random

import pytest

from dynamo.core.conditional_order import (
    OVERWRITE_WINDOW_MS,
    cut_off_entry,
    term_entry,
    with_region,
)
from dynamo.core.dumps.restoring import reissued, restore_key
from dynamo.core.encoding.codec import (
    NO_PROVENANCE,
    Provenance,
    alias_of,
    decode_value,
    encode_siblings,
    encode_value,
    index_entries,
    provenance_of,
    with_provenance,
    with_write_and_expiry_times,
)
from dynamo.core.ids import Dot
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.objects.dead_keys import is_dead, tombstone_for
from dynamo.core.objects.overwrites import context_of_beaten_overwrites
from dynamo.core.values import Conflicts, Value
from dynamo.core.versioning.siblings import EMPTY, Siblings
from dynamo.core.versioning.stamps import ballot_of_ordered_update, next_paxos_term

A, B, C = (bytes([number]) * 8 for number in (1, 2, 3))


def term(number, cluster=b"east"):
    name = b""
    for _ in range(number):
        name = next_paxos_term(name, 7)
    return term_entry(ballot_of_ordered_update(cluster, 0, name), {})


def written(actor, at_ms, policy, **fields):
    value = encode_value(Value(body=actor[:1], modified_at_ms=at_ms, **fields), policy=policy)
    return EMPTY.write(actor, value, {}, 0)


def conditional(actor, at_ms, entry, **fields):
    [(_, value)] = written(actor, at_ms, Conflicts.SIBLINGS, **fields).dots()
    value = with_provenance(value, Provenance(yields_to_overwrites=True, term=entry))
    return EMPTY.write(actor, value, dict([entry]), 0)


def shown(state):
    return [dot.actor for dot, _ in visible_values(state, Conflicts.CAUSAL)]


@pytest.mark.parametrize(
    ("later_ms", "actors"),
    [(-9000, [B]), (OVERWRITE_WINDOW_MS, [B]), (OVERWRITE_WINDOW_MS + 1, [A, B])],
)
def test_overwrite_supersedes_only_conditional_writes_within_its_window(later_ms, actors):
    update = conditional(A, 10_000 + later_ms, term(1))
    assert shown(update.merge(written(B, 10_000, Conflicts.LATEST))) == actors


def test_overwrite_that_was_cut_off_stays_a_sibling():
    overwrite = written(B, 1, Conflicts.LATEST).supersede(dict([cut_off_entry(Dot(B, 1))]))
    assert shown(conditional(A, 1, term(1)).merge(overwrite)) == [A, B]


def test_tombstone_of_an_expired_overwrite_spares_the_write_that_has_replaced_it():
    expired = written(B, 1, Conflicts.LATEST, expires_at_ms=500)
    reclaimed = expired.write(C, tombstone_for(expired, has_expired=True), {B: 1}, 0)
    created = conditional(A, 1600, term(1)).supersede({B: 1})
    assert A in shown(created.merge(reclaimed))


def test_write_with_a_stale_context_stays_a_sibling():
    assert shown(conditional(A, 1, term(1)).merge(written(B, 2, Conflicts.SIBLINGS))) == [A, B]


def test_write_that_replaces_an_overwrite_also_replaces_what_it_superseded():
    state = conditional(A, 1, term(1)).merge(written(B, 1, Conflicts.LATEST))
    assert context_of_beaten_overwrites(state, {B: 1}) == {A: 1, B: 1}


def test_later_term_supersedes_an_earlier_one_even_after_it_was_replaced():
    interrupted = conditional(A, 9, term(1))
    acknowledged = conditional(B, 1, term(2))
    [(_, value)] = written(C, 2, Conflicts.SIBLINGS).dots()
    replaced = EMPTY.write(C, value, acknowledged.context(), 0)
    assert shown(interrupted.merge(acknowledged)) == [B]
    assert shown(interrupted.merge(replaced)) == [C]


def test_term_of_another_cluster_supersedes_nothing():
    assert shown(conditional(A, 1, term(1)).merge(conditional(B, 1, term(2, b"west")))) == [A, B]


def test_restored_value_is_not_hidden_by_later_terms():
    [(_, value)] = conditional(A, 1, term(1)).dots()
    assert provenance_of(reissued(value)) == NO_PROVENANCE


@pytest.mark.parametrize("is_own", [False, True])
@pytest.mark.parametrize("is_update_dumped", [False, True])
@pytest.mark.parametrize("kind", ["overwrite", "later term"])
def test_restore_into_a_bucket_with_siblings_hides_no_update(kind, is_update_dumped, is_own):
    update = conditional(A, 2 if is_update_dumped else 1, term(1))
    at_ms = 1 if is_update_dumped else 2
    other = conditional(B, at_ms, term(2))
    if kind == "overwrite":
        other = written(B, at_ms, Conflicts.LATEST)
    dumped, held = (update, other) if is_update_dumped else (other, update)
    outcome, state = restore_key(
        dumped, held, Conflicts.SIBLINGS, 10, is_own=is_own, undelete=False
    )
    if outcome != "conflict":
        assert len(visible_values(state, Conflicts.SIBLINGS)) == 2


@pytest.mark.parametrize("seed", range(4))
def test_key_is_dead_exactly_if_a_read_finds_no_live_value(seed):
    rng = random.Random(seed)
    for _ in range(200):
        state = EMPTY
        for actor in (A, B, C):
            fields = rng.choice([{}, {"deleted": True}, {"expires_at_ms": 5}])
            at_ms = rng.randrange(3 * OVERWRITE_WINDOW_MS)
            if rng.random() < 0.6:
                state = state.merge(conditional(actor, at_ms, term(rng.randint(1, 3)), **fields))
            else:
                policy = rng.choice([Conflicts.LATEST, Conflicts.SIBLINGS])
                state = state.merge(written(actor, at_ms, policy, **fields))
        is_alive = any(value.is_alive(10) for _, value in visible_values(state, Conflicts.CAUSAL))
        assert is_dead(encode_siblings(state), 10) is not is_alive


@pytest.mark.parametrize("alias", [None, Dot(C, 2)])
@pytest.mark.parametrize("expires_at_ms", [None, 5])
@pytest.mark.parametrize("compress", [False, True])
def test_provenance_changes_no_other_part_of_a_value(alias, expires_at_ms, compress):
    value = Value(body=b"x" * 5000, indexes=(("a_bin", "b"),), expires_at_ms=expires_at_ms)
    plain = encode_value(value, policy=Conflicts.SIBLINGS, alias=alias, compress=compress)
    provenance = Provenance(True, term(1), Dot(A, 3), 4)
    encoded = with_provenance(plain, provenance)
    assert (decode_value(encoded), alias_of(encoded)) == (value, alias)
    assert index_entries(encode_siblings(Siblings({A: (1, (encoded,))}))) == [(b"a_bin", b"b")]
    assert provenance_of(with_write_and_expiry_times(encoded, 1, 2)) == provenance
    assert with_provenance(encoded, NO_PROVENANCE) == plain


def regional(actor, at_ms, region_id, **fields):
    [(_, value)] = written(actor, at_ms, Conflicts.LATEST, **fields).dots()
    return EMPTY.write(actor, with_region(value, region_id), {}, 0)


@pytest.mark.parametrize("deleted", [False, True])
@pytest.mark.parametrize(("at_ms", "winner"), [(99, A), (100, B), (101, B)])
def test_overwrites_compete_only_within_their_region(at_ms, winner, deleted):
    east, west = "ea" * 16, "3e" * 16
    state = regional(A, 100, east).merge(regional(B, at_ms, east, deleted=deleted))
    assert shown(state) == [winner]
    assert shown(state.merge(regional(C, 50, west))) == [winner, C]
    assert shown(state.merge(written(C, 50, Conflicts.SIBLINGS))) == [winner, C]
