"""Revoked grants are dropped from a user's record, and never return."""

import itertools
import random

import pytest

from dynamo.core.users.changes import UserChange
from dynamo.core.users.permissions import Grant, Permission
from dynamo.core.users.records import GRANT, UserRecord, join_users
from dynamo.core.users.registry import UserRegistry
from dynamo.errors import BadRequest


def grants(day):
    return [Grant(Permission.GET, "default", f"{day}-{number:0200}") for number in range(10)]


def rotate_grants(registry):
    first = known = registry.creation_gossip_record(
        "app", b"1", UserChange(grant=grants(0)), b"password"
    )
    for day in range(1, 60):
        registry.apply(known)
        change = UserChange(grant=grants(day), revoke=grants(day - 1))
        known = join_users(known, registry.change_gossip_record("app", change, None))
    registry.apply(join_users(first, known))


def test_revoked_grants_do_not_use_up_the_limit():
    rotate_grants(registry := UserRegistry(may_compact=lambda: True))
    assert registry.user("app").info.grants == grants(59)
    assert registry.history_usage() < 0.3


def test_revoked_grants_are_bounded_while_they_cannot_be_dropped():
    registry = UserRegistry()
    with pytest.raises(BadRequest, match="revoked grants"):
        rotate_grants(registry)
    assert registry.grant_usage() < 0.8 < registry.history_usage()


def test_compaction_keeps_a_concurrent_revocation():
    kept, other = (GRANT, "kept"), (GRANT, "other")
    base = UserRecord().as_created(b"1").with_values({kept: b"", other: b""})
    compacted = base.with_values({other: None}).without_revoked_grants()
    assert compacted.join(base).unrevoked_values == {kept: b""}
    assert not compacted.join(base.with_values({kept: None})).unrevoked_values


def test_compacted_records_converge_in_any_order():
    rng, records = random.Random(1), [UserRecord().as_created(b"1")] * 3
    for _ in range(200):
        record = records[at := rng.randrange(3)]
        edited = record.with_values({(GRANT, rng.choice("abcd")): rng.choice([b"", None])})
        steps = [edited, edited.without_revoked_grants(), rng.choice(records)]
        records[at] = record.join(rng.choice(steps))
        assert len({a.join(b).join(c) for a, b, c in itertools.permutations(records)}) == 1
