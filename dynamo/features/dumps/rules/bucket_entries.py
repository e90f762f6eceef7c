"""The bucket types and properties in a dump's header."""

from collections.abc import Mapping
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from dynamo.core.buckets.bucket_changes import JOINED_BYTES_MAX
from dynamo.core.buckets.dormant_properties import dormant_property_names
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_audit import describe_bucket
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.buckets.property_rules import (
    DEFAULTS,
    GROUP_SEPARATOR,
    TYPE_DEFAULTS,
    coerce_properties,
    group_separator_of,
)
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.cluster.gossip_record_json import decode_gossip_record_body, to_json_text
from dynamo.core.cluster.levels import GROUPS_LEVEL
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket
from dynamo.errors import BadRequest, CodecError
from dynamo.features.dumps.rules.contents import BucketEntry, DumpHeader, KeySelection

Given = Mapping[str, object]

CLUSTER_SPECIFIC: Final = ("active", "claimant")


def selected_bucket_properties(
    registry: PropertyRegistry, selection: KeySelection
) -> dict[Bucket, Properties]:
    """The properties of the active bucket types and the buckets that `selection` includes.

    A bucket is listed only if it has properties of its own.
    """
    found = registry.properties_in_use()
    if (
        redis := registry.properties_of((REDIS_TYPE, b""))
    ) is not None:  # even without a Redis port
        found[Bucket(REDIS_TYPE, b"")] = redis
    return {name: found[name] for name in sorted(found) if selection.includes(name)}


def bucket_entries_of(registry: PropertyRegistry, selection: KeySelection) -> list[BucketEntry]:
    """The properties of the selected bucket types and buckets, for a dump's header."""
    found = selected_bucket_properties(registry, selection)
    entries = []
    for name, properties in found.items():
        changes = registry.stored_changes(name)
        own = dict(changes if name.bucket else effective_properties(properties))
        if name.bucket or not properties.group_separator:
            own.pop(GROUP_SEPARATOR, None)  # an application's property from an earlier release
        encoded = to_json_text({key: own[key] for key in own if key not in CLUSTER_SPECIFIC})
        if name.bucket:
            entries.append(BucketEntry(*name, encoded))
        else:
            created = registry.created_type(name.bucket_type)
            at_creation = _non_default_names(name, created.given if created else {})
            entries.append(BucketEntry(*name, encoded, sorted({*changes, *at_creation})))
    return entries


def effective_properties(properties: Properties) -> Given:
    """Omit the built-in values that have a different effect if they are set explicitly."""
    is_set = {
        "dw": properties.dw_is_set,
        "rw": properties.rw is not None,
        "allow_mult": properties.allow_mult_is_set,
    }
    return {name: value for name, value in properties.everything.items() if is_set.get(name, True)}


def _non_default_names(name: Bucket, given: Given) -> set[str]:
    defaults = DEFAULTS if name.bucket_type == DEFAULT_BUCKET_TYPE else TYPE_DEFAULTS
    if name.bucket_type == REDIS_TYPE:
        defaults = {**defaults, "sloppy_quorum": False}
    elif group_separator_of(given):  # either value of `allow_mult` replaces the default policy
        defaults = {**defaults, "allow_mult": None, "dvv_enabled": given.get("dvv_enabled")}
    return {name for name, value in given.items() if value != defaults.get(name)}


def consistent_types_of(header: DumpHeader) -> list[bytes]:
    """The names of the consistent bucket types in a dump."""
    types = [entry for entry in header.buckets if not entry.bucket]
    return [
        entry.bucket_type for entry in types if decode_entry_properties(entry).get("consistent")
    ]


def transactional_types_of(header: DumpHeader) -> list[bytes]:
    """The names of the bucket types in a dump whose keys a transaction can write."""
    has_redis = any(entry.bucket_type == REDIS_TYPE for entry in header.buckets)
    return [REDIS_TYPE] * has_redis + consistent_types_of(header)


def without_dormant_properties(header: DumpHeader) -> tuple[DumpHeader, list[str]]:
    """Remove the properties that the dumped cluster ignored, but that now delete or move data.

    Returns the header without them, and a note for each type or bucket that had any.
    """
    dormant = dormant_property_names(header.level)
    if header.level < GROUPS_LEVEL:
        dormant.add(GROUP_SEPARATOR)
    if not dormant:
        return header, []
    entries = []
    notes = []
    for entry in header.buckets:
        given = decode_entry_properties(entry)
        kept = {name: value for name, value in given.items() if name not in dormant}
        if removed := {name: value for name, value in given.items() if name in dormant}:
            notes.append(
                f"warning: the properties {to_json_text(removed).decode():.400} of"
                f" {describe_bucket(entry.name)} were not restored, because the dump's feature"
                f" level {header.level} predates them; set them again if they should take effect"
            )
        if kept or not (removed and entry.bucket):
            entries.append(replace(entry, properties=to_json_text(kept)))
    return replace(header, buckets=entries), notes


def properties_set_at_run_time(entry: BucketEntry, header: DumpHeader, is_own: bool) -> Given:
    """The properties that requests had set. For older dumps, they are inferred from the values."""
    given = decode_entry_properties(entry)
    if entry.bucket:
        return given
    if is_own:  # changes to a type cannot be reset, so the cluster still has them
        return {}
    if entry.set_at_run_time is UNSET:
        names = _non_default_names(entry.name, given)
        if given.get("n_val") == header.n_val:
            names.discard("n_val")
    else:
        names = set(entry.set_at_run_time)
    return {name: value for name, value in given.items() if name in names}


def decode_entry_properties(entry: BucketEntry) -> Given:
    """The validated properties of an entry. Raises `BadRequest` if they are malformed."""
    try:
        good, reasons = coerce_properties(
            decode_gossip_record_body(entry.properties, 2 * JOINED_BYTES_MAX)
        )
        if reasons:
            raise CodecError(str(reasons))
    except CodecError as error:
        raise BadRequest(
            f"the properties of {describe_bucket(entry.name)} are invalid: {error}"
        ) from error
    return good
