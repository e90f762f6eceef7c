"""The dot generator, and its switch to a new actor after data loss."""

import random

import pytest

from dynamo.core.ids import ACTOR_BYTES
from dynamo.core.regions.region_config import Card, Region, RegionConfig
from dynamo.core.reports.dots import ActorNames, ActorOwners
from dynamo.core.versioning.actors import DotGenerator


def dot_generator() -> DotGenerator:
    rng = random.Random(1)
    return DotGenerator(lambda: rng.randbytes(ACTOR_BYTES))


def test_next_dot_returns_count_of_earlier_dots() -> None:
    subject = dot_generator()
    assert [subject.next_dot() for _ in range(3)] == [(subject.actor, floor) for floor in range(3)]


def test_renew_actor_changes_actor_and_resets_count() -> None:
    subject = dot_generator()
    before, _ = subject.next_dot()
    subject.renew_actor()
    after, floor = subject.next_dot()
    assert after != before
    assert floor == 0


def test_actor_of_wrong_length_is_rejected() -> None:
    with pytest.raises(AssertionError):
        DotGenerator(lambda: b"short")


@pytest.mark.parametrize(
    ("owner", "region", "name"),
    [
        ("shop/n2", "", "n2"),
        ("shop/n2", "here", "n2"),
        ("shop/n2", "there", "us#6162"),
        ("other/n2", "", "#6162"),
    ],
)
def test_actor_resolves_to_node_name_only_in_its_own_cluster(owner, region, name):
    subject = DotGenerator(lambda: b"abcdefgh", owner)
    subject.enter_region(region)
    card = Card(name="us", identity="there", cluster="shop", partitions=8, addresses=())
    origins = ActorOwners("shop", ["n1", "n2"], RegionConfig("here", "eu", {"there": Region(card)}))
    clock = {subject.actor: 7}
    assert [*map(str, ActorNames(clock, origins).name_clock(clock))] == [f"{name}:7"]


def test_actors_with_common_prefix_get_distinct_names():
    clock = {b"abcdefgh": 1, b"abcdefgi": 1}
    names = ActorNames(clock, ActorOwners("shop", [], RegionConfig()))
    assert len({dot.name for dot in names.name_clock(clock)}) == 2
