"""Bucket types in the property registry: creation, activation and errors."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.core.buckets.property_registry import TYPES_MAX, PropertyRegistry
from dynamo.core.buckets.property_rules import TYPE_DEFAULTS, type_creation_errors
from dynamo.core.cluster.gossip_records import GossipRecord, GossipRecordRegistry
from dynamo.core.ids import Bucket, NodeId
from dynamo.errors import BadRequest, CodecError, ConfigError

N1, N2 = NodeId("n1"), NodeId("n2")
CARTS = b"carts"
TYPE = Bucket(CARTS, b"")
BUCKET = Bucket(CARTS, b"b")


def taken(registry: PropertyRegistry, record: GossipRecord) -> GossipRecord:
    registry.apply(registry.decode(record))
    return record


def created(**given: object) -> PropertyRegistry:
    registry = PropertyRegistry({}, {})
    taken(registry, registry.type_creation_gossip_record(CARTS, given, N1))
    return registry


def activated(**given: object) -> PropertyRegistry:
    registry = created(**given)
    taken(registry, registry.type_activation_gossip_record(CARTS, N2))
    return registry


def n_val(registry: PropertyRegistry, bucket: Bucket) -> int | None:
    properties = registry.properties_of(bucket)
    return None if properties is None else properties.n_val


# -- creation and activation ---------------------------------------------------------------------


def test_created_type_is_inactive() -> None:
    registry = created(n_val=5)
    assert (registry.properties_of(TYPE), registry.properties_of(BUCKET)) == (None, None)
    known = registry.properties_even_if_inactive(BUCKET)
    assert known is not None
    assert (known.n_val, known.everything["active"]) == (5, False)
    assert registry.active_flag_by_type() == {b"default": True, CARTS: False}
    assert registry.validate_changes(BUCKET, {"n_val": 2}) == {"": "no_type"}


def test_activated_type_keeps_creation_properties() -> None:
    registry = activated(n_val=5, allow_mult="false")
    properties = registry.properties_of(BUCKET)
    assert properties is not None
    assert properties.everything == {
        **TYPE_DEFAULTS,
        "n_val": 5,
        "allow_mult": False,
        "active": True,
        "claimant": N1,
    }
    assert registry.properties_even_if_inactive(BUCKET) is properties
    assert registry.active_flag_by_type() == {b"default": True, CARTS: True}


def test_inactive_type_can_be_recreated() -> None:
    registry = created(n_val=5)
    taken(registry, registry.type_creation_gossip_record(CARTS, {"r": 1}, N2))
    known = registry.properties_even_if_inactive(TYPE)
    assert known is not None
    assert (known.n_val, known.r, known.everything["claimant"]) == (3, 1, N2)
    taken(registry, registry.type_activation_gossip_record(CARTS, N1))
    with pytest.raises(BadRequest):
        registry.type_creation_gossip_record(CARTS, {}, N1)


def test_type_changes_apply_to_its_buckets() -> None:
    registry = activated(n_val=5)
    taken(registry, registry.change_gossip_record(BUCKET, {"r": 1}, N1))
    taken(registry, registry.change_gossip_record(TYPE, {"n_val": 4, "r": 2}, N1))
    properties = registry.properties_of(BUCKET)
    assert properties is not None
    assert (properties.n_val, properties.r) == (4, 1)
    assert n_val(registry, Bucket(CARTS, b"other")) == 4


def test_changes_received_before_type_apply_after_activation() -> None:
    source = activated(n_val=5)
    change = taken(source, source.change_gossip_record(TYPE, {"r": 1}, N1))
    of_bucket = taken(source, source.change_gossip_record(BUCKET, {"w": 1}, N1))
    registry = PropertyRegistry({}, {})
    taken(registry, of_bucket)
    taken(registry, change)
    assert registry.properties_of(BUCKET) is None
    taken(registry, source.type_activation_gossip_record(CARTS, N1))
    properties = registry.properties_of(BUCKET)
    assert properties is not None
    assert (properties.n_val, properties.r, properties.w) == (5, 1, 1)


def test_configured_type_takes_precedence() -> None:
    registry = PropertyRegistry({"carts": {"n_val": 2}}, {}, claimant=N2)
    taken(registry, activated(n_val=5).type_activation_gossip_record(CARTS, N1))
    properties = registry.properties_of(TYPE)
    assert properties is not None
    assert (properties.n_val, properties.everything["claimant"]) == (2, N2)
    assert not registry.is_type_created_at_run_time(CARTS)


# -- refusals ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("given", "names"),
    [
        ({"n_val": 0, "r": "most"}, {"n_val", "r"}),
        ({"last_write_wins": True}, {"dvv_enabled"}),
        ({"datatype": "tree"}, {"datatype"}),
        ({"datatype": "set", "allow_mult": False}, {"allow_mult"}),
        ({"datatype": "set", "write_once": True}, {"datatype"}),
        ({"active": True}, {"active"}),
        ({"active": False}, {"active"}),
        ({"claimant": "n1"}, {"claimant"}),
        ({"consistent": True, "allow_mult": True}, {"allow_mult"}),
        ({"consistent": True, "last_write_wins": True, "dvv_enabled": False}, {"last_write_wins"}),
        ({"consistent": True, "write_once": True}, {"write_once"}),
        ({"consistent": True, "sloppy_quorum": True}, {"sloppy_quorum"}),
        ({"consistent": True, "datatype": "set"}, {"datatype"}),
        ({"consistent": True, "eviction": "allkeys-random"}, {"eviction"}),
        ({"consistent": True, "n_val": 5, "r": 2, "w": "one", "rw": 3}, {"r", "w"}),
        ({"consistent": "maybe", "n_val": -1}, {"consistent", "n_val"}),
    ],
)
def test_type_creation_reports_each_invalid_property(
    given: dict[str, object], names: set[str]
) -> None:
    assert type_creation_errors(given).keys() == names
    with pytest.raises(BadRequest):
        PropertyRegistry({}, {}).type_creation_gossip_record(CARTS, given, N1)


def test_consistent_type_cannot_be_relaxed() -> None:
    registry, bucket = PropertyRegistry({"t": {"consistent": True}}, {}), Bucket(b"t", b"b")
    properties = registry.properties_of(bucket)
    assert properties.consistent
    assert (properties.allow_mult, properties.sloppy_quorum) == (False, False)
    for name, value in {"consistent": False, "sloppy_quorum": True, "r": 1}.items():
        assert registry.validate_changes(bucket, {name: value}).keys() == {name}
    assert registry.validate_changes(bucket, {"n_val": 5, "ttl_s": 60}) == {}
    with pytest.raises(ConfigError):
        PropertyRegistry({}, {"consistent": True})


@pytest.mark.parametrize("name", [b"default", b"any"])
def test_reserved_type_name_is_rejected(name: bytes) -> None:
    with pytest.raises(BadRequest):
        PropertyRegistry({}, {}).type_creation_gossip_record(name, {}, N1)


def test_configured_type_cannot_be_created_or_activated() -> None:
    registry = PropertyRegistry({"carts": {"active": False}}, {})
    with pytest.raises(BadRequest):
        registry.type_creation_gossip_record(CARTS, {}, N1)
    with pytest.raises(BadRequest):
        registry.created_type_gossip_record(CARTS)


def test_an_unknown_type_cannot_be_activated() -> None:
    with pytest.raises(BadRequest):
        PropertyRegistry({}, {}).created_type_gossip_record(b"\xffo")


def test_type_limit_does_not_prevent_recreation() -> None:
    registry = PropertyRegistry({}, {})
    for i in range(TYPES_MAX):
        taken(registry, registry.type_creation_gossip_record(b"t%d" % i, {}, N1))
    with pytest.raises(BadRequest):
        registry.type_creation_gossip_record(b"another", {}, N1)
    assert registry.type_creation_gossip_record(b"t7", {"n_val": 1}, N1)


@pytest.mark.parametrize("name", ["write_once", "consistent"])
def test_immutable_properties_cannot_be_set_on_untyped_bucket(name: str) -> None:
    registry = PropertyRegistry({}, {})
    plain = Bucket(b"default", b"b")
    assert registry.validate_changes(plain, {name: True}) == {
        name: f"cannot update {name} property"
    }
    assert registry.validate_changes(plain, {name: "false"}) == {}


def test_all_errors_are_reported_together() -> None:
    reasons = activated().validate_changes(
        BUCKET, {"n_val": "x", "last_write_wins": True, "claimant": "n"}
    )
    assert set(reasons) == {"n_val", "dvv_enabled", "claimant"}


# -- gossip records in any order -------------------------------------------------------------------

_GIVEN = st.fixed_dictionaries({}, optional={"n_val": st.integers(1, 5), "r": st.just(1)})
_STEPS = st.lists(
    st.tuples(
        st.sampled_from(["create", "activate", "change", "hear"]),
        st.sampled_from([N1, N2]),
        _GIVEN,
    ),
    max_size=10,
)


@settings(max_examples=80)
@given(steps=_STEPS, shuffled=st.randoms(use_true_random=False))
def test_registries_with_same_records_have_same_types(
    steps: list[tuple[str, NodeId, dict[str, object]]], shuffled: random.Random
) -> None:
    """A type that was active anywhere is active at the end."""
    books = {N1: PropertyRegistry({}, {}), N2: PropertyRegistry({}, {})}
    gossip_records: list[GossipRecord] = []
    was_active = False
    for step, node, given_ in steps:
        registry = books[node]
        try:
            if step == "create":
                gossip_records.append(
                    taken(registry, registry.type_creation_gossip_record(CARTS, given_, node))
                )
            elif step == "activate" and registry.is_type_created_at_run_time(CARTS):
                gossip_records.append(
                    taken(registry, registry.type_activation_gossip_record(CARTS, node))
                )
                was_active = True
            elif step == "change" and registry.properties_of(TYPE) is not None:
                gossip_records.append(
                    taken(registry, registry.change_gossip_record(TYPE, given_, node))
                )
            elif step == "hear":
                for record in GossipRecordRegistry(gossip_records):
                    registry.apply(registry.decode(record))
        except BadRequest:
            assert step == "create"
            assert registry.properties_of(TYPE) is not None
    shown = set()
    for registry in (*books.values(), PropertyRegistry({}, {})):
        shuffled.shuffle(gossip_records)
        known = GossipRecordRegistry()
        for record in gossip_records:
            if known.merge(record):
                taken(registry, record)
        properties = registry.properties_even_if_inactive(TYPE)
        shown.add(None if properties is None else str(sorted(properties.everything.items())))
        assert (registry.properties_of(BUCKET) is not None) == was_active
    assert len(shown) == 1


@settings(max_examples=60)
@given(name=st.binary(max_size=8), version=st.binary(max_size=12), body=st.binary(max_size=60))
def test_arbitrary_bytes_raise_only_codec_error(name: bytes, version: bytes, body: bytes) -> None:
    registry = PropertyRegistry({}, {})
    record = GossipRecord(b"t" + name, version, body)
    try:
        registry.decode(record)
    except CodecError:
        return
    registry.apply(registry.decode(record))
