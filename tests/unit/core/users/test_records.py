"""User records: merging of concurrent changes, grants and rate limits."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.cluster.gossip_records import GossipRecord
from dynamo.core.users.changes import UserChange
from dynamo.core.users.permissions import ANY, Grant, Permission
from dynamo.core.users.rates import SUBJECTS_MAX, RateLimiter
from dynamo.core.users.records import UserRecord, decode_user, join_users, user_gossip_record
from dynamo.core.users.registry import USER_BYTES_MAX, UserRegistry
from dynamo.errors import BadRequest, CodecError

READ, WRITE = Grant(Permission.GET, "t"), Grant(Permission.PUT, "t", "b")


def registry_of(*gossip_records):
    registry = UserRegistry()
    for gossip_record in gossip_records:
        registry.apply(gossip_record)
    return registry


MADE = UserRegistry().creation_gossip_record("app", b"1", UserChange(grant=[READ]), b"first")


def changed(gossip_record=MADE, password=None, **change):
    return registry_of(gossip_record).change_gossip_record("app", UserChange(**change), password)


def joined(one, other):
    assert join_users(one, other) == join_users(other, one)
    return registry_of(join_users(one, other)).users.get("app")


@st.composite
def gossip_records(draw):
    record = UserRecord()
    for step in draw(st.lists(st.sampled_from("crsssv"), max_size=6)):
        if record.is_removed:
            record = record.as_created(draw(st.sampled_from([b"1", b"2"])))
        elif step == "r":
            record = record.as_removed()
        else:
            value = draw(st.sampled_from([None, b"x", b"y"]))
            record = record.with_values({(draw(st.sampled_from("ab")),): value})
    return user_gossip_record("app", record)


@given(gossip_records(), gossip_records(), gossip_records())
def test_the_join_is_commutative_associative_and_idempotent(a, b, c):
    assert join_users(a, b) == join_users(b, a)
    assert join_users(join_users(a, b), c) == join_users(a, join_users(b, c))
    assert join_users(a, a) == a


@given(st.binary(max_size=40))
def test_arbitrary_bytes_raise_only_codec_error(body):
    try:
        _, record = decode_user(GossipRecord(b"uapp", b"", body))
    except CodecError:
        return
    assert isinstance(record, UserRecord)


def test_revocation_survives_concurrent_change():
    user = joined(changed(revoke=[READ]), changed(password=b"second", grant=[READ, WRITE]))
    assert (user.info.grants, user.passwords) == ([WRITE], [b"second"])


def test_removal_wins_and_recreated_user_has_no_old_grants():
    removal, granted = (
        registry_of(MADE).removal_gossip_record("app"),
        changed(changed(grant=[WRITE]), b"second"),
    )
    assert joined(removal, granted) is None
    user = joined(
        registry_of(removal).creation_gossip_record("app", b"0", UserChange(), b"third"), granted
    )
    assert (user.info.grants, user.passwords) == ([], [b"third"])


def test_revoked_password_is_not_kept_by_concurrent_change():
    user = joined(changed(password=b"a"), changed(password=b"b", keep_old_password=True))
    assert b"first" not in user.passwords


def test_an_old_password_is_valid_until_it_is_dropped():
    both = changed(password=b"second", keep_old_password=True)
    assert registry_of(both).user("app").passwords == [b"second", b"first"]
    assert registry_of(changed(both, drop_old_password=True)).user("app").passwords == [b"second"]


def test_grant_covers_nested_scopes():
    user = registry_of(changed(grant=[WRITE])).user("app")
    scopes = [(b"t", b"b"), (b"t", b"c"), (b"t", b""), (b"u", b"b"), ANY]
    assert [user.has_permission(Permission.GET, scope) for scope in scopes] == [True] * 3 + [
        False
    ] * 2
    assert [user.has_permission(Permission.PUT, scope) for scope in scopes] == [True] + [False] * 4


@pytest.mark.parametrize(
    "change",
    [
        {"grant": [Grant(Permission.ADMIN, "t")]},
        {"grant": [Grant(Permission.LIST_BUCKETS, "t", "b")]},
        {"grant": [Grant(Permission.GET, "", "b")]},
        {"grant": [Grant(Permission.GET, "t", "b" * USER_BYTES_MAX)]},
        {"revoke": [Grant(Permission.GET, "t", "b")]},
        {"keep_old_password": True},
    ],
)
def test_invalid_change_is_rejected(change):
    with pytest.raises(BadRequest):
        changed(**change)


@pytest.mark.parametrize("name", ["app", "", "a:b", "a\n", "local-admin", "x" * 65])
def test_duplicate_or_invalid_name_is_rejected(name):
    with pytest.raises(BadRequest):
        registry_of(MADE).creation_gossip_record(name, b"1", UserChange(), b"p")


@pytest.mark.parametrize("count", [1, 3, 1000])
def test_rate_limiter_allows_burst_then_steady_rate(count):
    rates = RateLimiter(1.0)
    assert [rates.acquire_or_get_wait_s("a", count, 5.0) for _ in range(count)] == [0.0] * count
    assert rates.acquire_or_get_wait_s("a", count, 5.0) == pytest.approx(1 / count)
    assert not rates.acquire_or_get_wait_s("b", count, 5.0)
    allowed = sum(
        not rates.acquire_or_get_wait_s("a", count, 5.0 + step / 5000) for step in range(1, 10_001)
    )
    assert allowed == 2 * count


def test_rate_limiter_tracks_bounded_number_of_subjects():
    rates = RateLimiter(1.0)
    for subject in range(SUBJECTS_MAX + 1):
        rates.acquire_or_get_wait_s(subject, 1, 0.0)
    assert rates.acquire_or_get_wait_s(SUBJECTS_MAX, 1, 0.0)
    assert not rates.acquire_or_get_wait_s(0, 1, 0.0)
