"""The generator of dots, and its new actor after a loss."""

import random

import pytest

from dynamo.core.ids import ACTOR_BYTES
from dynamo.core.regions.region_config import Card, Region, RegionConfig
from dynamo.core.reports.dots import ActorNames, ActorOwners
from dynamo.core.versioning.actors import DotGenerator


def dot_generator() -> DotGenerator:
    rng = random.Random(1)
    return DotGenerator(lambda: rng.randbytes(ACTOR_BYTES))


def test_the_floor_counts_the_dots_minted_before() -> None:
    subject = dot_generator()
    assert [subject.next_dot() for _ in range(3)] == [(subject.actor, floor) for floor in range(3)]


def test_a_renewed_minter_has_a_new_actor_without_dots() -> None:
    subject = dot_generator()
    before, _ = subject.next_dot()
    subject.renew_actor()
    after, floor = subject.next_dot()
    assert after != before
    assert floor == 0


def test_an_actor_of_the_wrong_length_is_refused() -> None:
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
def test_an_actor_is_named_by_its_node_only_in_its_own_cluster(owner, region, name):
    subject = DotGenerator(lambda: b"abcdefgh", owner)
    subject.enter_region(region)
    card = Card(name="us", identity="there", cluster="shop", partitions=8, addresses=())
    origins = ActorOwners("shop", ["n1", "n2"], RegionConfig("here", "eu", {"there": Region(card)}))
    clock = {subject.actor: 7}
    assert [*map(str, ActorNames(clock, origins).name_clock(clock))] == [f"{name}:7"]


def test_actors_that_begin_alike_get_different_names():
    clock = {b"abcdefgh": 1, b"abcdefgi": 1}
    names = ActorNames(clock, ActorOwners("shop", [], RegionConfig()))
    assert len({dot.name for dot in names.name_clock(clock)}) == 2
