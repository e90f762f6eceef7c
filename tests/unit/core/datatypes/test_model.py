"""Randomized model tests of the data type join, including planted bugs."""

import itertools
from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

from dynamo.core.datatypes.content import Text
from dynamo.core.datatypes.join import decoded_siblings_of, join
from dynamo.core.datatypes.versions import decode_version
from tests.planted import datatype_bugs as bugs
from tests.search import sized
from tests.unit.core.datatypes import model, outages


@pytest.mark.parametrize(
    "world",
    [
        model.loose,
        model.loose_sorted,
        model.strict,
        model.sliding,
        model.racing,
        model.claims,
        outages.windows,
        outages.logouts,
        outages.leases,
    ],
)
def test_invariants_hold(world):
    for seed in range(sized(60 if world.__module__ == model.__name__ else 20, thorough=5000)):
        world(Random(seed))


@pytest.mark.parametrize(
    ("bug", "world", "rule"),
    [
        (bugs.expires_then_chooses, model.loose, "is back|uncovers"),
        (bugs.a_touch_is_a_write, model.loose, "is back"),
        (bugs.deletes_do_not_say_what_they_saw, model.loose, "is back"),
        (bugs.runs_move, model.loose, "is back"),
        (bugs.replaces_what_the_client_saw, model.loose, "is lost"),
        (bugs.a_delete_wins, model.strict, "differs"),
        (bugs.time_removes, model.sliding, "is lost"),
        (bugs.removals_spare_expired_incarnations, model.loose, "is back"),
        (bugs.the_longer_incarnation_wins, model.racing, "changed the expiry"),
        (bugs.the_latest_claim_wins, model.claims, "replaced the winner|two holders"),
        (bugs.overlap_is_one_life, outages.windows, "outlasts"),
        (bugs.any_update_extends, outages.windows, "outlasts"),
        (bugs.resets_are_not_recorded, model.loose, "is lost"),
        (bugs.a_save_is_a_new_session, outages.logouts, "is back"),
        (bugs.a_confirmed_claim_drops_pending_ones, outages.leases, "no winner"),
    ],
)
def test_model_detects_planted_bug(bug, world, rule):
    def search():
        for seed in range(1000):
            world(Random(seed))

    with bug(), pytest.raises(model.Broken, match=rule):
        search()


def in_any_order(content):
    """A join sorts entries, but a single version is read as written. Only texts have an order."""

    def of(node):
        texts = [entry for entry in node.entries if isinstance(entry, Text)]
        return texts, Counter(node.entries), {name: of(one) for name, one in node.children.items()}

    return content and replace(content, root=of(content.root))


def test_the_join_is_commutative_associative_and_idempotent():
    joined_siblings = 0
    for seed in range(sized(25, thorough=2000)):
        world = model.Loose(Random(seed))
        for _ in range(model.STEPS):
            world.command(*world.rng.sample(world.replicas, 2))
            if world.rng.random() < 0.3:
                world.step()
        states = [replica.state for replica in world.replicas]
        whole = states[0].merge(states[1]).merge(states[2])
        expected = model.read(whole, world.now_ms)
        for a, b, c in itertools.permutations(states):
            assert model.read(a.merge(b.merge(c)).merge(a), world.now_ms) == expected
        versions = [decode_version(value) for value in decoded_siblings_of(whole)]
        if len(versions) == 1:
            assert in_any_order(join(versions * 2, world.now_ms)) == in_any_order(expected)
            continue
        joined_siblings += len(versions) > 1
        for order in itertools.permutations(versions[:3]):
            assert join([*order, *versions[3:], *order[:1]], world.now_ms) == expected
    assert joined_siblings > 10
