"""Merging of concurrent scores, and the limits of sorted sets."""

import itertools
import math

import pytest

from dynamo.core.datatypes import updates
from dynamo.core.datatypes.as_objects import as_json_value, to_json
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import AddScores, Pop, Ranks, Remove, Scores, Touch, Trim
from dynamo.core.datatypes.versions import pack, unpack_content
from dynamo.errors import BadRequest, CodecError
from tests.unit.core.datatypes.model import Replica, merged, read


def score(value, member=b"m", **options):
    return AddScores(((member, float(value)),), **options)


def replicas_after(*operations):
    actors = itertools.count(1)
    replicas = [Replica(actors, 0) for _ in range(3)]
    replicas[0].run(operations[0], 1000, touch=operations[1:])
    for other in replicas:
        other.take(replicas[0].state)
    return replicas


@pytest.mark.parametrize(
    ("one", "other", "shown"),
    [
        (score(7), score(3), 7),
        (score(30, only_to="higher"), score(20, only_to="higher"), 30),
        (score(3, only_to="lower"), score(7, only_to="lower"), 3),
        (score(3, only_to="lower"), score(7), 7),
        (score(0.5, increments=True), score(2, increments=True), 12.5),
        (score(1, increments=True), score(50), 51),
        (score(3), Remove(Kind.ZSET, (b"m",)), 3),
        (score(3), Pop(Kind.ZSET, 1), 3),
        (score(1e308, increments=True), score(1e308, increments=True), math.inf),
    ],
)
def test_concurrent_scores_merge(one, other, shown):
    for first, second in ((one, other), (other, one)):
        replicas = replicas_after(score(10))
        replicas[0].run(first, 1001)
        replicas[1].run(second, 1002)
        assert read(merged(replicas), 1003).value == {b"m": shown}


def test_late_ttl_extension_does_not_restore_replaced_members():
    replicas = replicas_after(score(1, b"old"), score(9), score(8, b"kept"), Touch(1100))
    replicas[0].run(Touch(5000), 1090)
    replicas[1].run(Trim(Scores(0, 2)), 1200, touch=[score(3)])
    assert read(merged(replicas), 1300).value == {b"m": 3, b"kept": 8}


def test_ranking_work_per_update_is_limited(monkeypatch):
    monkeypatch.setattr(updates, "RANKED_MAX", 5)
    at, *_ = replicas_after(score(1, b"a"), score(2, b"b"))
    with pytest.raises(BadRequest, match="too many"):
        at.run(Pop(Kind.ZSET, 0), 1001, touch=[Trim(Ranks(5, 6))] * 2)


def test_json_orders_members_by_rank_and_quotes_infinity():
    at, *_ = replicas_after(score(math.inf, b"a"), score(2, b"b"), score(0.1, b"c"))
    assert to_json(as_json_value(read(at.state, 1000).value)) == b'{"c":0.1,"b":2,"a":"inf"}'


@pytest.mark.parametrize("increments", [False, True])
def test_stored_nan_score_is_rejected(increments):
    at, *_ = replicas_after(score(1.5, increments=increments))
    with pytest.raises(CodecError):
        unpack_content(pack(read(at.state, 1000)).replace(pack(1.5), pack(math.nan)))
