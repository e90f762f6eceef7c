"""Expiry and touches on three replicas, checked against a model with full history."""

import itertools
import random

import pytest

from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.expiry.expiry_times import context_of_expired_values, values_with_expiry
from dynamo.core.ids import Actor
from dynamo.core.objects import touches, views
from dynamo.core.objects.dead_keys import death_ms, is_dead
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY, join_contexts
from dynamo.errors import NotReady
from tests.planted import expiry_bugs
from tests.search import sized
from tests.support.writes import state_after_write

POLICIES = [Conflicts.SIBLINGS, Conflicts.LATEST, Conflicts.LAST_WRITE_WINS]


class Replica:
    def __init__(self, rng, policy, skew_ms=0):
        self.rng, self.policy, self.skew_ms = rng, policy, skew_ms
        self.state, self.past = EMPTY, frozenset()
        self.restart()

    def restart(self):
        self.actor, self.floors = Actor(self.rng.randbytes(8)), itertools.count()

    def take(self, other):
        self.state, self.past = self.state.merge(other.state), self.past | other.past

    def write(self, body, now_ms, at_ms=None, context=None):
        """A body of None deletes."""
        now_ms += self.skew_ms
        value = Value(
            body=body or b"", modified_at_ms=now_ms, expires_at_ms=at_ms, deleted=body is None
        )
        context = context or {}
        if self.policy is Conflicts.SIBLINGS:
            context = join_contexts(context, context_of_expired_values(self.state, lambda: now_ms))
        self.state = state_after_write(
            self.state, self.actor, next(self.floors), encode_value(value), context, self.policy
        )

    def touch(self, now_ms, at_ms, read=None):
        touch = encode_value(touches.make_touch_marker(at_ms))
        self.state = touches.state_after_touch(
            self.state, self.actor, next(self.floors), touch, read or {}, self.policy, now_ms
        )

    def shown(self, now_ms):
        view = views.object_view_of(self.state, self.policy, lambda: now_ms)
        return {value.body for _, value in view.values if not value.deleted}

    def bodies(self):
        return {value.body for _, value in values_with_expiry(self.state) if not value.deleted}


def pair(policy=Conflicts.SIBLINGS):
    """Two replicas that hold a value until 100."""
    rng = random.Random(1)
    one, other = Replica(rng, policy), Replica(rng, policy)
    one.write(b"v", 50, 100)
    other.take(one)
    return one, other


def play(seed):
    """`past` has the values that a replica knows to be replaced or collected."""
    rng = random.Random(seed)
    policy, now_ms = rng.choice(POLICIES), 5000
    replicas = [Replica(rng, policy, rng.choice((-3000, 0, 30))) for _ in range(3)]
    for step in range(30):
        one, other, choice = rng.choice(replicas), rng.choice(replicas), rng.random()
        at_ms = rng.choice([None, now_ms + 10, now_ms + 10, now_ms + 100])
        if choice < 0.2:
            one.write(b"%d" % step, now_ms, at_ms)
        elif choice < 0.35:  # with the context of a read at another replica
            one.past |= other.bodies()
            body = rng.choice([b"%d" % step, None])
            one.write(body, now_ms, body and at_ms, other.state.version_vector())
        elif choice < 0.55 and one.shown(now_ms):
            one.touch(now_ms, at_ms)
        elif choice < 0.75:
            one.take(other)
        elif choice < 0.85:
            now_ms += rng.choice((1, 15, 200))
        elif choice < 0.88:
            one.restart()
        else:
            collect(rng, replicas, now_ms)
        for replica in replicas:
            shown = [replica.shown(now_ms + ahead_ms) for ahead_ms in (0, 20, 2000)]
            assert not shown[0] & replica.past, f"seed {seed}: a value is back"
            assert shown[0] >= shown[1] >= shown[2], f"seed {seed}: expiry uncovers a value"


def collect(rng, replicas, now_ms):
    for one, other in itertools.permutations(replicas, 2):
        other.take(one)
    if is_dead(encode_siblings(replicas[0].state), now_ms):
        gone = replicas[0].bodies()
        for one in replicas:
            one.past |= gone
            one.state = rng.choice([EMPTY, EMPTY, one.state])


def test_values_are_not_resurrected_under_clock_skew():
    for seed in range(sized(60, thorough=5000)):
        play(seed)


@pytest.mark.parametrize("bug", [expiry_bugs.expires_then_chooses, expiry_bugs.touch_is_a_write])
def test_model_detects_planted_bug(bug):
    with bug(), pytest.raises(AssertionError, match="seed"):
        [play(seed) for seed in range(300)]


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("body", [None, b"new"])
def test_touch_does_not_undo_write_or_delete_from_slow_clock(policy, body):
    one, other = pair(policy)
    other.write(body, 1, None, one.state.version_vector())
    one.touch(60, None)
    one.take(other)
    assert one.shown(70) == ({body} if body else set())


@pytest.mark.parametrize(("first_ms", "second_ms"), [(200, 70), (70, None), (None, 70)])
def test_later_touch_wins_and_concurrent_touches_keep_longer_ttl(first_ms, second_ms):
    one, other = pair()
    one.touch(60, first_ms)
    other.touch(60, second_ms)
    other.take(one)
    longer_ms = first_ms and second_ms and max(first_ms, second_ms)
    assert death_ms(encode_siblings(other.state)) == longer_ms
    one.touch(60, second_ms)
    assert death_ms(encode_siblings(one.state)) == second_ms


def test_touches_do_not_accumulate():
    one, other = pair()
    for at_ms in range(200, 220):
        for replica, asked in ((one, other), (other, one)):
            replica.take(asked)
            replica.touch(60, at_ms)
    assert (len(other.state), len(other.state.entries)) == (2, 3)


def test_touch_does_not_revive_expired_sibling():
    one, _ = pair()
    one.touch(60, 70)
    one.write(b"new", 65)
    one.touch(80, 500)
    assert one.shown(80) == {b"new"}


def test_touch_after_collection_keeps_touch_of_lagging_replica():
    one, other = pair()
    other.touch(60, 70)
    one.take(other)
    other.state = EMPTY
    other.write(b"new", 80)
    other.touch(80, 500)
    one.take(other)
    assert one.shown(90) == {b"new"}


def test_touch_on_stale_replica_raises_not_ready():
    one, other = pair()
    one.write(b"new", 60)
    with pytest.raises(NotReady):
        other.touch(60, 500, one.state.version_vector())


def test_siblings_expire_independently_and_write_drops_expired():
    one, _ = pair()
    one.write(b"long", 60, 300)
    assert [one.shown(at_ms) for at_ms in (99, 100, 300)] == [{b"v", b"long"}, {b"long"}, set()]
    assert death_ms(encode_siblings(one.state)) == 300
    one.write(b"new", 100)
    assert one.bodies() == {b"long", b"new"}
    assert death_ms(encode_siblings(one.state)) is None
