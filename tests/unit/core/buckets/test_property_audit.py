"""Edited settings are validated against stored property changes and shares."""

import pytest

from dynamo.core.buckets.property_audit import audit_properties, describe_overridden_settings
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.ids import Bucket
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.regions.changes import key_prefix_of
from dynamo.core.regions.region_config import Share
from dynamo.core.regions.share_audit import audit_share

TYPE, BUCKET = Bucket(b"seats", b""), Bucket(b"seats", b"hall")
TABLE = "[cluster.bucket_types.seats]"
CONSISTENT = {"consistent": True}


def configured(properties):
    return PropertyRegistry({"seats": properties}, {})


def reconfigured(before, bucket, stored, after):
    """A registry with the settings `after`, and a change that was accepted under `before`."""
    return configured(after).with_gossip_record(
        configured(before).change_gossip_record(bucket, stored, "n1")
    )


@pytest.mark.parametrize("bucket", [TYPE, BUCKET], ids=["type", "bucket"])
@pytest.mark.parametrize(
    ("before", "stored", "after", "is_unsafe"),
    [
        ({}, {"eviction": "allkeys-random"}, CONSISTENT, True),
        ({}, {"sloppy_quorum": True}, CONSISTENT, True),
        ({}, {"consistent": False}, CONSISTENT, True),
        ({"datatype": "set"}, {"datatype": "set"}, CONSISTENT, True),
        (CONSISTENT, CONSISTENT, {}, True),
        ({}, {"r": 1}, CONSISTENT, False),
        ({}, {"allow_mult": True}, CONSISTENT, False),
        ({}, {"allow_mult": False}, {"datatype": "set"}, False),
        ({}, {"write_once": False}, {"write_once": True}, False),
        ({"dvv_enabled": False}, {"last_write_wins": True}, {}, False),
    ],
)
def test_contradiction_names_both_config_file_table_and_stored_properties(
    bucket, before, stored, after, is_unsafe
):
    assert not list(audit_properties(reconfigured(before, bucket, stored, before)))
    found = list(audit_properties(reconfigured(before, bucket, stored, after)))
    assert {one.bucket for one in found} == {bucket}
    assert any(one.is_unsafe for one in found) == is_unsafe
    for part in (TABLE, "stored properties", *stored):
        assert all(part in one.problem for one in found)


def test_consistent_bucket_ignores_a_stored_conflict_policy():
    registry = reconfigured({}, BUCKET, {"allow_mult": True}, CONSISTENT)
    assert registry.properties_of(BUCKET).conflicts is Conflicts.LATEST


def test_inherited_contradiction_is_reported_only_for_the_type():
    registry = reconfigured({}, TYPE, {"sloppy_quorum": True}, CONSISTENT)
    registry = registry.with_gossip_record(
        registry.change_gossip_record(BUCKET, {"w": "all"}, "n1")
    )
    assert [one.bucket for one in audit_properties(registry)] == [TYPE]


def test_settings_that_redefine_a_created_type_are_reported():
    registry = PropertyRegistry({}, {})
    registry = registry.with_gossip_record(
        registry.type_creation_gossip_record(b"seats", CONSISTENT, "n1")
    )
    activation = registry.type_activation_gossip_record(b"seats", "n1")
    assert not list(audit_properties(configured(CONSISTENT).with_gossip_record(activation)))
    [found] = audit_properties(configured({}).with_gossip_record(activation))
    assert TABLE in found.remedy


def test_contradiction_escapes_the_bucket_name():
    bucket = Bucket(b"seats", b"a\n\x1b[2J\xff")
    [found] = audit_properties(reconfigured({}, bucket, {"r": 1}, CONSISTENT))
    assert str(found).isprintable()


@pytest.mark.parametrize(("settings", "count"), [({}, 0), ({"r": 1}, 0), ({"r": 3}, 1)])
def test_setting_is_reported_when_a_type_update_overrides_it(settings, count):
    registry = reconfigured({}, TYPE, {"r": 1}, settings)
    assert len(list(describe_overridden_settings(registry))) == count


def test_with_gossip_record_does_not_modify_original_registry():
    registry = configured({})
    assert (
        registry.with_gossip_record(registry.change_gossip_record(TYPE, {"r": 1}, "n1"))
        .properties_of(TYPE)
        .r
        == 1
    )
    assert (registry.properties_of(TYPE).r, registry.size_bytes) == ("quorum", 0)


@pytest.mark.parametrize(
    "change", [CONSISTENT, {"write_once": True}, {"datatype": "set"}, {"active": False}]
)
def test_default_type_rejects_changes_to_immutable_properties(change):
    assert configured({}).validate_changes(Bucket(b"default", b""), change).keys() == change.keys()


@pytest.mark.parametrize("shared", [TYPE, BUCKET], ids=["type", "bucket"])
@pytest.mark.parametrize(
    "settings", [CONSISTENT, {"allow_mult": False}, {"write_once": True}, {"datatype": "set"}]
)
def test_contradiction_in_replicated_bucket_names_setting_and_remedy(shared, settings):
    share = Share(prefix=key_prefix_of(shared), origin=b"o", among=(), conflicts=Conflicts.SIBLINGS)
    assert not list(audit_share(configured({}), share))
    [found] = audit_share(configured(settings), share)
    assert found.is_unsafe == (settings == CONSISTENT)
    for part in (TABLE, *settings, "dynamo region unshare --type seats"):
        assert part in str(found)
