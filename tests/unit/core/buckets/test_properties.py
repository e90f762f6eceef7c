import json
import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.core.buckets import property_registry
from dynamo.core.buckets.bucket_changes import merge_bucket_change_gossip_records
from dynamo.core.buckets.properties import Properties, RequestOptions
from dynamo.core.buckets.property_registry import (
    CHANGED_BUCKETS_MAX,
    REGISTRY_BYTES_MAX,
    PropertyRegistry,
)
from dynamo.core.buckets.property_rules import DEFAULTS, DEPTH_MAX, TYPE_DEFAULTS
from dynamo.core.cluster.gossip_record_json import BODY_BYTES_MAX
from dynamo.core.cluster.gossip_records import PROPERTIES, GossipRecord, GossipRecordRegistry
from dynamo.core.ids import Bucket, NodeId
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.errors import BadRequest, CodecError, ConfigError

N1 = NodeId("n1")
N2 = NodeId("n2")
PLAIN = Bucket(b"default", b"b")
TYPED = Bucket(b"t", b"b")
TYPE = Bucket(b"t", b"")


def registry(
    types: dict[str, dict[str, object]] | None = None, defaults: dict[str, object] | None = None
) -> PropertyRegistry:
    return PropertyRegistry({"t": {}} if types is None else types, defaults or {})


def of(kept: PropertyRegistry, bucket: Bucket) -> Properties:
    properties = kept.properties_of(bucket)
    assert properties is not None
    return properties


def change(kept: PropertyRegistry, bucket: Bucket, changes: dict[str, object]) -> GossipRecord:
    record = kept.change_gossip_record(bucket, changes, N1)
    kept.apply(kept.decode(record))
    return record


# -- what a bucket has ---------------------------------------------------------------------------


def test_untyped_bucket_has_riak_defaults() -> None:
    properties = of(registry(), PLAIN)
    assert properties.everything == DEFAULTS
    assert properties.conflicts is Conflicts.CAUSAL
    assert properties.read_quorum() == ReadQuorum(n=3, r=2)
    assert properties.write_quorum() == WriteQuorum(n=3, w=2, dw=2)


def test_typed_bucket_keeps_siblings() -> None:
    properties = of(registry(), TYPED)
    assert properties.everything == TYPE_DEFAULTS
    assert properties.conflicts is Conflicts.SIBLINGS


@pytest.mark.parametrize(
    ("changes", "conflicts"),
    [
        ({"allow_mult": False}, Conflicts.LATEST),
        ({"last_write_wins": True, "dvv_enabled": False}, Conflicts.LAST_WRITE_WINS),
        ({"write_once": True}, Conflicts.LAST_WRITE_WINS),
    ],
)
def test_properties_select_conflict_policy(
    changes: dict[str, object], conflicts: Conflicts
) -> None:
    assert of(registry({"t": changes}), TYPED).conflicts is conflicts


def test_an_unknown_type_has_no_properties() -> None:
    assert registry().properties_of(Bucket(b"nosuch", b"b")) is None


def test_inactive_type_has_no_properties() -> None:
    assert registry({"t": {"active": False}}).properties_of(TYPED) is None


def test_settings_define_types_and_defaults() -> None:
    kept = registry({"t": {"n_val": 5, "r": "one"}}, {"n_val": 1})
    assert of(kept, TYPED).read_quorum() == ReadQuorum(n=5, r=1)
    assert of(kept, PLAIN).read_quorum() == ReadQuorum(n=1, r=1)


@pytest.mark.parametrize(
    ("types", "defaults", "name"),
    [
        ({"t": {"n_val": "many"}}, {}, r"bucket_types\.t: n_val"),
        ({}, {"r": "most"}, r"bucket_defaults: r"),
        ({"t": {"n_val": 65}}, {}, "n_val"),
        ({"t": {"last_write_wins": True}}, {}, "dvv_enabled"),
        ({"t": {"datatype": "tree"}}, {}, "datatype"),
        ({"t": {"datatype": ["set"]}}, {}, "datatype"),
        ({"t": {"datatype": "set", "allow_mult": False}}, {}, "allow_mult"),
    ],
)
def test_config_error_names_invalid_setting(types, defaults, name) -> None:
    with pytest.raises(ConfigError, match=name):
        registry(types, defaults)


# -- changes -------------------------------------------------------------------------------------


def test_changes_keep_other_properties() -> None:
    kept = registry()
    change(kept, PLAIN, {"n_val": 5})
    change(kept, PLAIN, {"allow_mult": "TRUE", "r": 1})
    properties = of(kept, PLAIN)
    assert (properties.n_val, properties.allow_mult, properties.r) == (5, True, 1)
    assert properties.w == "quorum"
    assert of(kept, Bucket(b"default", b"other")).n_val == 3


def test_reset_restores_type_properties() -> None:
    kept = registry({"t": {"n_val": 4}})
    change(kept, TYPED, {"n_val": 5})
    record = kept.reset_gossip_record(TYPED, N1)
    assert record is not None
    kept.apply(kept.decode(record))
    assert of(kept, TYPED).n_val == 4
    assert kept.reset_gossip_record(TYPED, N1) is None


def test_type_change_applies_to_buckets_without_override() -> None:
    kept = registry()
    change(kept, TYPED, {"n_val": 5})
    change(kept, TYPE, {"n_val": 4, "r": "all"})
    assert (of(kept, TYPED).n_val, of(kept, TYPED).r) == (5, "all")
    assert of(kept, Bucket(b"t", b"other")).n_val == 4
    assert of(kept, TYPE).n_val == 4
    assert of(kept, PLAIN).n_val == 3


def test_bucket_change_keeps_earlier_type_changes() -> None:
    kept = registry()
    change(kept, TYPE, {"n_val": 4})
    change(kept, TYPED, {"r": 1})
    assert (of(kept, TYPED).n_val, of(kept, TYPED).r) == (4, 1)


def test_all_properties_can_be_written_back() -> None:
    kept = registry({"t": {}, "c": {"datatype": "counter"}})
    for bucket in (PLAIN, TYPED, TYPE, Bucket(b"c", b"b")):
        shown = {"name": "b", **of(kept, bucket).everything}
        assert kept.validate_changes(bucket, shown) == {}
        change(kept, bucket, shown)
        assert of(kept, bucket).everything == {k: v for k, v in shown.items() if k != "name"}


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        *[(name, "maybe", "not_boolean") for name in ("allow_mult", "notfound_ok", "dvv_enabled")],
        *[(name, None, "not_boolean") for name in ("basic_quorum", "sloppy_quorum")],
        *[("n_val", value, "not_integer") for value in (0, -1, "3", 1.5, True, None, [3])],
        ("n_val", 65, "must not exceed 64"),
        ("old_vclock", 0, "not_integer"),
        *[("r", value, "not_valid_quorum") for value in (0, "default", "zzz", True, 1.0, 2**40)],
        *[(name, -1, "not_valid_quorum") for name in ("dw", "pr", "pw", "node_confirms")],
        ("sync_on_write", "never", "not_valid_sync_param"),
        ("hll_precision", 17, "hll_precision must be an integer between 4 and 16"),
    ],
)
def test_invalid_value_returns_riak_error(name: str, value: object, reason: str) -> None:
    assert registry().validate_changes(PLAIN, {name: value, "n_val_too": 1}) == {name: reason}


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("allow_mult", 1),
        ("allow_mult", "False"),
        ("pr", 0),
        ("dw", "all"),
        ("young_vclock", "unchecked"),
        ("foo", {"bar": [1]}),
        ("precommit", "x"),
        ("datatype", "counter"),
        ("r", 9),
    ],
)
def test_untyped_bucket_accepts_arbitrary_properties(name: str, value: object) -> None:
    assert registry().validate_changes(PLAIN, {name: value}) == {}


@pytest.mark.parametrize(
    ("changes", "names"),
    [
        ({"claimant": "n9"}, {"claimant"}),
        ({"active": False}, {"active"}),
        ({"write_once": True}, {"write_once"}),
        ({"consistent": True}, {"consistent"}),
        ({"datatype": "set"}, {"datatype"}),
        ({"last_write_wins": True}, {"dvv_enabled"}),
        ({"r": "zzz", "w": "zzz"}, {"r", "w"}),
    ],
)
def test_immutable_properties_cannot_be_changed(
    changes: dict[str, object], names: set[str]
) -> None:
    kept = registry()
    assert set(kept.validate_changes(TYPE, changes)) == names
    assert set(kept.validate_changes(TYPED, changes)) == names


def test_datatype_and_allow_mult_cannot_be_changed() -> None:
    kept = registry({"t": {"datatype": "hll", "hll_precision": 14}})
    assert set(kept.validate_changes(TYPED, {"datatype": "set"})) == {"datatype"}
    assert set(kept.validate_changes(TYPED, {"allow_mult": False})) == {"allow_mult"}
    assert set(kept.validate_changes(TYPED, {"hll_precision": 15})) == {"hll_precision"}
    assert kept.validate_changes(TYPED, {"hll_precision": 13, "datatype": "hll"}) == {}


def test_changes_to_unknown_type_are_rejected() -> None:
    assert registry().validate_changes(Bucket(b"nosuch", b"b"), {"n_val": 3}) == {"": "no_type"}


def test_change_gossip_record_raises_bad_request_for_invalid_properties() -> None:
    with pytest.raises(BadRequest):
        registry().change_gossip_record(PLAIN, {"n_val": 0}, N1)


def test_oversized_or_non_json_changes_are_rejected() -> None:
    with pytest.raises(BadRequest):
        registry().change_gossip_record(PLAIN, {"foo": "x" * BODY_BYTES_MAX}, N1)
    with pytest.raises(BadRequest):
        registry().change_gossip_record(PLAIN, {"foo": float("inf")}, N1)


def test_the_number_of_changed_buckets_is_bounded() -> None:
    kept = registry()
    for i in range(CHANGED_BUCKETS_MAX):
        record = GossipRecord(b"p\7default%d" % i, b"\0\0\0\0\0\1n1", b'{"n_val":4}')
        kept.apply(kept.decode(record))
    with pytest.raises(BadRequest):
        kept.change_gossip_record(PLAIN, {"n_val": 4}, N1)
    assert kept.change_gossip_record(Bucket(b"default", b"7"), {"n_val": 5}, N1)


def full(*, types: bool = False) -> PropertyRegistry:
    """A registry that is full to the last byte; with `types`, it has an inactive type."""
    kept = registry()
    if types:
        kept.apply(kept.decode(kept.type_creation_gossip_record(b"later", {}, N1)))
    large: dict[str, object] = {"foo": "x" * 60_000}
    for i in range(REGISTRY_BYTES_MAX // 60_000 + 1):
        try:
            change(kept, Bucket(b"default", b"%d" % i), large)
        except BadRequest:
            break
    change(
        kept,
        Bucket(b"default", b"rest"),
        {"foo": "x" * (REGISTRY_BYTES_MAX - kept.size_bytes - 31)},
    )
    assert REGISTRY_BYTES_MAX - 10 < kept.size_bytes <= REGISTRY_BYTES_MAX
    return kept


def test_the_total_size_of_properties_and_types_is_bounded() -> None:
    kept = full()
    with pytest.raises(BadRequest):
        kept.change_gossip_record(PLAIN, {"n_val": 4}, N1)
    with pytest.raises(BadRequest):
        kept.type_creation_gossip_record(b"new", {"n_val": 4}, N1)
    reset = kept.reset_gossip_record(Bucket(b"default", b"0"), N1)
    assert reset is not None
    kept.apply(kept.decode(reset))
    change(kept, PLAIN, {"n_val": 4})
    assert of(kept, PLAIN).n_val == 4


def test_a_full_registry_accepts_changes_that_need_no_more_space() -> None:
    kept = full(types=True)
    first = Bucket(b"default", b"0")
    change(kept, first, {"foo": "y" * 60_000})
    kept.apply(kept.decode(kept.type_activation_gossip_record(b"later", N1)))
    assert of(kept, Bucket(b"later", b"b")).n_val == 3


def test_full_registry_accepts_records_from_other_nodes() -> None:
    kept, other = full(), registry()
    heard = change(other, PLAIN, {"foo": "x" * 60_000, "n_val": 5})
    kept.apply(kept.decode(heard))
    assert of(kept, PLAIN).n_val == 5
    with pytest.raises(BadRequest):
        kept.change_gossip_record(TYPED, {"n_val": 4}, N1)


# -- gossip records --------------------------------------------------------------------------------


def test_record_names_are_unique_per_type_and_bucket() -> None:
    kept = registry({"t": {}, "tb": {}})
    names = {
        kept.change_gossip_record(bucket, {"n_val": 4}, N1).name
        for bucket in (TYPED, TYPE, PLAIN, Bucket(b"tb", b""), Bucket(b"t", b"\x01t"))
    }
    assert len(names) == 5
    assert all(name.startswith(PROPERTIES) for name in names)


_CHANGES = st.fixed_dictionaries(
    {}, optional={"n_val": st.integers(1, 5), "r": st.sampled_from(["one", 1]), "x": st.text()}
)
_STEPS = st.lists(
    st.tuples(st.sampled_from([N1, N2]), st.sampled_from([PLAIN, TYPED, TYPE]), _CHANGES),
    max_size=8,
)


@settings(max_examples=60)
@given(steps=_STEPS, shuffled=st.randoms(use_true_random=False))
def test_registries_with_same_records_converge(
    steps: list[tuple[NodeId, Bucket, dict[str, object]]], shuffled: random.Random
) -> None:
    """Two nodes change properties at the same time; a third gets the records in another order."""
    books = {N1: registry(), N2: registry(), NodeId("n3"): registry()}
    gossip_records = []
    for node, bucket, changes in steps:
        record = books[node].change_gossip_record(bucket, changes, node)
        books[node].apply(books[node].decode(record))
        gossip_records.append(record)
    for kept in books.values():
        shuffled.shuffle(gossip_records)
        known = GossipRecordRegistry(joins={PROPERTIES: merge_bucket_change_gossip_records})
        for record in gossip_records:
            if known.merge(record):
                kept.apply(kept.decode(known.join_with_known(record)))
    for bucket in (PLAIN, TYPED, TYPE):
        everything = [of(kept, bucket).everything for kept in books.values()]
        assert len({json.dumps(each, sort_keys=True) for each in everything}) == 1
        for node, changed, changes in steps:
            if changed == bucket:
                assert changes.keys() <= everything[0].keys(), node


def test_record_for_unconfigured_type_has_no_effect() -> None:
    kept = registry({})
    for bucket in (TYPED, TYPE):
        kept.apply(kept.decode(registry().change_gossip_record(bucket, {"n_val": 4}, N1)))
    assert kept.properties_of(TYPED) is None


def reset(kept: PropertyRegistry, bucket: Bucket) -> None:
    record = kept.reset_gossip_record(bucket, N1)
    assert record is not None
    kept.apply(kept.decode(record))


def test_resetting_buckets_frees_registry_space() -> None:
    kept = registry()
    for i in range(CHANGED_BUCKETS_MAX + 100):
        bucket = Bucket(PLAIN.bucket_type, b"%d" % i)
        kept.apply(kept.decode(kept.change_gossip_record(bucket, {"n_val": 4}, N1)))
        reset(kept, bucket)
    kept.apply(kept.decode(kept.change_gossip_record(PLAIN, {"n_val": 4}, N1)))
    assert of(kept, PLAIN).n_val == 4


def test_number_of_tracked_buckets_is_bounded_even_after_resets(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(property_registry, "REMEMBERED_BUCKETS_MAX", 3)
    kept = registry()
    for name in (b"1", b"2", b"3"):
        bucket = Bucket(PLAIN.bucket_type, name)
        kept.apply(kept.decode(kept.change_gossip_record(bucket, {"n_val": 4}, N1)))
        reset(kept, bucket)
    with pytest.raises(BadRequest):
        kept.change_gossip_record(PLAIN, {"n_val": 4}, N1)
    kept.change_gossip_record(Bucket(PLAIN.bucket_type, b"2"), {"n_val": 4}, N1)
    kept.change_gossip_record(TYPE, {"n_val": 4}, N1)


def test_writing_back_unchanged_properties_is_noop() -> None:
    """Clients of Riak read all properties, change one, and write the whole set back."""
    kept = registry()
    change(kept, TYPED, {"n_val": 4})
    change(kept, TYPE, {"r": "one", "w": "all"})
    assert of(kept, TYPED).delete_quorums()[1].w == 4
    shown = {"name": "b", **of(kept, TYPED).everything, "allow_mult": False}
    change(kept, TYPED, shown)
    change(kept, TYPE, {"r": 2, "n_val": 5})
    properties = of(kept, TYPED)
    assert (properties.n_val, properties.r, properties.allow_mult) == (4, 2, False)
    assert properties.delete_quorums()[1].w == 4


def test_bucket_that_conflicts_with_its_type_can_still_be_changed() -> None:
    kept = registry()
    kept.apply(kept.decode(kept.change_gossip_record(TYPED, {"dvv_enabled": True}, N1)))
    whole = {"last_write_wins": True, "dvv_enabled": False}
    kept.apply(kept.decode(kept.change_gossip_record(TYPE, whole, N1)))
    kept.apply(kept.decode(kept.change_gossip_record(TYPED, {"n_val": 4}, N1)))
    assert of(kept, TYPED).n_val == 4
    assert kept.validate_changes(TYPED, {"dvv_enabled": True})


@pytest.mark.parametrize("deep", [1, 16, DEPTH_MAX, DEPTH_MAX + 1, 500, 960])
def test_value_nesting_depth_is_limited(deep: int) -> None:
    value: object = 1
    for level in range(deep):
        value = [value] if level % 2 else {"a": value}
    kept = registry()
    if deep > DEPTH_MAX:
        assert kept.validate_changes(PLAIN, {"deep": value}) == {
            "deep": "nested more than 32 levels deep"
        }
        body = b'{"deep":%b1%b}' % (b"[" * deep, b"]" * deep)
        record = GossipRecord(b"p\7defaultb", b"\0\0\0\0\0\1n1", body)
        with pytest.raises(CodecError):
            kept.decode(record)
    else:
        kept.apply(kept.decode(kept.change_gossip_record(PLAIN, {"deep": value}, N1)))
        assert of(kept, PLAIN).everything["deep"] == value


_GOOD = GossipRecord(b"p\1tb", b"\0\0\0\0\0\1n1", b'{"n_val":4}')


@pytest.mark.parametrize(
    "record",
    [
        _GOOD._replace(name=b"p"),
        _GOOD._replace(name=b"p\0b"),
        _GOOD._replace(name=b"p\x09tb"),
        _GOOD._replace(name=b"p\1t" + b"b" * 401),
        _GOOD._replace(name=b"p\x41" + b"t" * 65),
        _GOOD._replace(version=b""),
        _GOOD._replace(version=b"\0\0\0\0\0\1"),
        _GOOD._replace(version=b"\0\0\0\0\0\1\xff"),
        _GOOD._replace(version=b"\xff" * 6 + b"n1"),
        _GOOD._replace(body=b""),
        _GOOD._replace(body=b"[]"),
        _GOOD._replace(body=b'{"n_val":0}'),
        _GOOD._replace(body=b'{"foo":NaN}'),
        _GOOD._replace(body=b"[" * 100_000),
        _GOOD._replace(body=b'{"foo":"' + b"x" * BODY_BYTES_MAX + b'"}'),
    ],
)
def test_malformed_properties_record_is_rejected(record: GossipRecord) -> None:
    registry().decode(_GOOD)
    with pytest.raises(CodecError):
        registry().decode(record)


@settings(max_examples=100)
@given(name=st.binary(max_size=12), version=st.binary(max_size=12), body=st.binary(max_size=30))
def test_arbitrary_bytes_raise_only_codec_error(name: bytes, version: bytes, body: bytes) -> None:
    record = GossipRecord(b"p" + name, version, body)
    kept = registry()
    try:
        kept.decode(record)
    except CodecError:
        return
    kept.apply(kept.decode(record))


# -- quorums -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("asked", "quorum"),
    [
        (RequestOptions(r="one"), ReadQuorum(n=3, r=1)),
        (RequestOptions(r="all"), ReadQuorum(n=3, r=3)),
        (RequestOptions(r="quorum", pr="quorum"), ReadQuorum(n=3, r=2, pr=2)),
        (RequestOptions(r=3, node_confirms=2), ReadQuorum(n=3, r=3, node_confirms=2)),
        (RequestOptions(r=0), ReadQuorum(n=3, r=1)),
        (RequestOptions(r=-7, pr=-7), ReadQuorum(n=3, r=1)),
        (RequestOptions(w=9), ReadQuorum(n=3, r=2)),
        (RequestOptions(n_val=1), ReadQuorum(n=1, r=1)),
        (RequestOptions(n_val=2), ReadQuorum(n=2, r=2)),
        (RequestOptions(n_val=9), ReadQuorum(n=3, r=2)),
        (RequestOptions(notfound_ok=False), ReadQuorum(n=3, r=2, notfound_ok=False)),
        (RequestOptions(basic_quorum=True), ReadQuorum(n=3, r=2, basic_quorum=True)),
        (RequestOptions(sloppy_quorum=False), ReadQuorum(n=3, r=2, sloppy=False)),
    ],
)
def test_request_options_set_read_quorum(asked: RequestOptions, quorum: ReadQuorum) -> None:
    assert of(registry(), PLAIN).read_quorum(asked) == quorum


@pytest.mark.parametrize(
    ("asked", "quorum"),
    [
        (RequestOptions(w="all", dw=0), WriteQuorum(n=3, w=3)),
        (RequestOptions(w=-1), WriteQuorum(n=3, w=0, preferred_acks=2)),
        (RequestOptions(pw="one"), WriteQuorum(n=3, w=2, dw=2, pw=1)),
        (RequestOptions(node_confirms="all"), WriteQuorum(n=3, w=2, dw=2, node_confirms=3)),
        (RequestOptions(r=9, pr=9), WriteQuorum(n=3, w=2, dw=2)),
        (RequestOptions(n_val=1), WriteQuorum(n=1, w=1, dw=1)),
        (RequestOptions(sloppy_quorum=False), WriteQuorum(n=3, w=2, dw=2, sloppy=False)),
    ],
)
def test_request_options_set_write_quorum(asked: RequestOptions, quorum: WriteQuorum) -> None:
    assert of(registry(), PLAIN).write_quorum(asked) == quorum


@pytest.mark.parametrize(
    "asked", [RequestOptions(r=4), RequestOptions(pr=4), RequestOptions(node_confirms=4)]
)
def test_read_quorum_above_n_is_rejected(asked: RequestOptions) -> None:
    with pytest.raises(BadRequest):
        of(registry(), PLAIN).read_quorum(asked)


@pytest.mark.parametrize(
    "asked",
    [
        RequestOptions(w=4),
        RequestOptions(pw=4),
        RequestOptions(dw=4),
        RequestOptions(node_confirms=4),
    ],
)
def test_write_quorum_above_n_is_rejected(asked: RequestOptions) -> None:
    with pytest.raises(BadRequest):
        of(registry(), PLAIN).write_quorum(asked)


def test_a_bucket_with_r_above_n_fails_every_read() -> None:
    kept = registry()
    change(kept, PLAIN, {"r": 9})
    for _ in range(2):
        with pytest.raises(BadRequest):
            of(kept, PLAIN).read_quorum()
    assert of(kept, PLAIN).read_quorum(RequestOptions(r=1)).r == 1


@pytest.mark.parametrize(
    ("asked", "r", "w"),
    [
        (RequestOptions(), 3, 3),
        (RequestOptions(rw="one"), 1, 1),
        (RequestOptions(rw="one", r=2), 2, 2),
        (RequestOptions(rw="one", w=3), 2, 3),
    ],
)
def test_rw_applies_to_deletes_without_r_and_w(asked: RequestOptions, r: int, w: int) -> None:
    read, write = of(registry({}, {"rw": "all"}), PLAIN).delete_quorums(asked)
    assert (read.r, write.w) == (r, w)


def test_delete_uses_read_and_write_quorums() -> None:
    properties = of(registry({}, {"r": "one", "w": "all", "pw": 1, "dw": "all"}), PLAIN)
    assert properties.delete_quorums() == (properties.read_quorum(), properties.write_quorum())
    assert properties.delete_quorums()[1] == WriteQuorum(n=3, w=3, pw=1, dw=3)
    assert properties.everything["rw"] == "quorum"


@pytest.mark.parametrize("where", ["bucket", "type", "settings", "created type"])
def test_explicit_rw_applies_to_deletes(where: str) -> None:
    kept = registry({"t": {"w": "all"} | ({"rw": "quorum"} if where == "settings" else {})})
    if where == "created type":
        kept = registry({})
        kept.apply(
            kept.decode(kept.type_creation_gossip_record(b"t", {"w": "all", "rw": "quorum"}, N1))
        )
        kept.apply(kept.decode(kept.type_activation_gossip_record(b"t", N1)))
    elif where != "settings":
        assert of(kept, TYPED).delete_quorums()[1].w == 3
        change(kept, TYPED if where == "bucket" else TYPE, {"rw": "quorum"})
    change(kept, TYPED, {"n_val": 5})
    assert of(kept, TYPED).write_quorum().w == 5
    assert of(kept, TYPED).delete_quorums()[1].w == 3


@given(n=st.integers(1, 9))
def test_symbolic_quorums_depend_on_n(n: int) -> None:
    properties = of(registry({}, {"n_val": n}), PLAIN)
    counts = [properties.read_quorum(RequestOptions(r=word)).r for word in ("one", "quorum", "all")]
    assert counts == [1, n // 2 + 1, n]
    assert counts[1] * 2 > n
