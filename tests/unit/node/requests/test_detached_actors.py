"""Detached writes: the clock stays short, and no write covers values that it has not seen."""

import itertools

from dynamo.core.ids import Actor
from dynamo.core.versioning.siblings import EMPTY, Context, Siblings
from dynamo.node.requests.writes.detached_actors import DetachedWriteCache


class _Detached:
    """Uses 1, 2, 3 ... as actors."""

    def __init__(self, bytes_max: int = 10_000) -> None:
        numbers = itertools.count(1)
        self._detached = DetachedWriteCache(
            lambda: next(numbers).to_bytes(8, "big"), bytes_max=bytes_max
        )

    def forget_all(self) -> None:
        self._detached.forget_all()

    def forget(self, key: bytes) -> None:
        self._detached.forget(key)

    def write(self, key: bytes, value: bytes, context: Context) -> Siblings:
        def update(state: Siblings, actor: Actor, minted_count: int) -> Siblings:
            return state.write(actor, value, context, minted_count)

        return self._detached.make_remembered_write(key, update)


def test_hot_key_keeps_one_actor() -> None:
    detached = _Detached()
    context: Context = {}
    for i in range(100):
        state = detached.write(b"k", b"%d" % i, context)
        context = state.context()
    assert len(state.context()) == 1
    assert [value for _, value in state.dots()] == [b"99"]


def test_blind_writes_become_siblings() -> None:
    detached = _Detached()
    first = detached.write(b"k", b"one", {})
    second = detached.write(b"k", b"two", {})
    assert sorted(value for _, value in first.merge(second).dots()) == [b"one", b"two"]


def test_each_key_has_separate_actor() -> None:
    detached = _Detached()
    one, other = detached.write(b"k", b"v", {}), detached.write(b"l", b"v", {})
    assert not set(one.context()) & set(other.context())


def test_evicted_key_gets_new_actor() -> None:
    detached = _Detached(bytes_max=400)
    before = detached.write(b"k", b"x" * 60, {})
    detached.write(b"l", b"y" * 60, {})
    after = detached.write(b"k", b"z", {})
    assert not set(before.context()) & set(after.context())
    assert len(EMPTY.merge(before).merge(after)) == 2


def test_forget_drops_detached_writes() -> None:
    detached = _Detached()
    detached.write(b"k", b"one", {})
    detached.forget_all()
    assert [value for _, value in detached.write(b"k", b"two", {}).dots()] == [b"two"]
    detached.forget(b"k")
    assert [value for _, value in detached.write(b"k", b"three", {}).dots()] == [b"three"]
