"""The built-in `redis` bucket type, which never overrides a user-defined type."""

import pytest

from dynamo.core.buckets.bucket_types import BucketType, encode_type
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.ids import Bucket, NodeId
from dynamo.errors import BadRequest

N1 = NodeId("n1")
DATABASE = Bucket(b"redis", b"0")


def test_redis_type_is_strict_by_default_and_can_be_relaxed():
    registry = PropertyRegistry({}, {"n_val": 2, "r": 1})
    quorum = registry.properties_of(DATABASE).read_quorum()
    assert (quorum.n, quorum.r, quorum.sloppy) == (2, 2, False)
    registry.apply(
        registry.decode(registry.change_gossip_record(DATABASE, {"sloppy_quorum": True}, N1))
    )
    assert registry.properties_of(DATABASE).sloppy_quorum
    assert not registry.properties_of(Bucket(b"redis", b"1")).sloppy_quorum
    with pytest.raises(BadRequest, match="built in"):
        registry.type_creation_gossip_record(b"redis", {}, N1)


@pytest.mark.parametrize("shows", [False, True])
def test_redis_type_is_listed_only_if_redis_is_enabled(shows):
    registry = PropertyRegistry({}, {}, shows_built_in=shows)
    assert (
        (b"redis" in registry.active_flag_by_type())
        is (Bucket(b"redis", b"") in registry.properties_in_use())
        is shows
    )


def test_configured_type_is_not_overridden():
    registry = PropertyRegistry({"redis": {"n_val": 5}}, {})
    assert registry.properties_of(DATABASE).n_val == 5
    assert not registry.is_built_in_type(b"redis")


@pytest.mark.parametrize("is_active", [False, True])
def test_built_in_redis_type_never_overrides_user_created_type(is_active):
    registry = PropertyRegistry({}, {})
    created = BucketType(name=b"redis", given={"n_val": 5}, active=is_active, claimant=N1)
    registry.apply(registry.decode(encode_type(created, N1, None)))
    assert registry.active_flag_by_type()[b"redis"] is is_active
    assert registry.properties_even_if_inactive(DATABASE).n_val == 5
    assert (registry.properties_of(DATABASE) is not None) is is_active
