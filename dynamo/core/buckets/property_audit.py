"""Validates effective bucket properties, whichever layers they come from.

A configuration file and a stored change can each be valid and still contradict each other, because
the file can be edited after the change was accepted. This module applies the rules for API requests
to the combined result, and names the source of each value.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.buckets.property_rules import find_contradictions
from dynamo.core.cluster.gossip_record_json import to_json_text
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket
from dynamo.shell import shell_command

_IMMUTABLE: Final = ("consistent", "datatype", "write_once")

_UNSAFE_IF_CONSISTENT: Final = frozenset({"datatype", "eviction", "sloppy_quorum"})
"""A consistent bucket tolerates the other contradictions: it raises low quorums to a majority, and
ignores the conflict policy."""

_CONSTRAINED_BY: Final = {
    "allow_mult": "datatype",
    "datatype": "write_once",
    "dvv_enabled": "last_write_wins",
}
"""The other side of each error of `find_contradictions`, apart from those of consistent buckets."""

_USE_NEW_TYPE: Final = "leave this property as it was and use a new bucket type instead"


class Contradiction(NamedTuple):
    """A combination of bucket properties that an API request could not have asked for.

    Attributes:
        bucket: the affected bucket or bucket type.
        problem: both sides, and why they are incompatible.
        remedy: what the operator can do.
        is_unsafe: it breaks the guarantees of a consistent bucket.
    """

    bucket: Bucket
    problem: str
    remedy: str
    is_unsafe: bool

    def __str__(self) -> str:
        return f"{describe_bucket(self.bucket)}: {self.problem}; {self.remedy}"


def audit_properties(registry: PropertyRegistry) -> Iterator[Contradiction]:
    """Find the contradictions within the properties of all active types and their buckets."""
    for bucket, properties in sorted(registry.properties_in_use().items()):
        yield from _incompatible_properties(registry, bucket, properties)
        yield from _overridden_immutable_properties(registry, bucket)
        if not bucket.bucket:
            yield from _redefined_immutable_properties(registry, bucket, properties)


def _incompatible_properties(
    registry: PropertyRegistry, bucket: Bucket, properties: Properties
) -> Iterator[Contradiction]:
    stored = registry.stored_changes(bucket)
    is_typed = bucket.bucket_type != DEFAULT_BUCKET_TYPE
    for name, reason in find_contradictions(properties.everything, typed=is_typed).items():
        other = "consistent" if properties.consistent else _CONSTRAINED_BY[name]
        if bucket.bucket and stored.keys().isdisjoint((name, other, "n_val")):
            continue  # inherited, and therefore reported for the type
        command = "bucket update" if bucket.bucket else "bucket-type update"
        yield Contradiction(
            bucket,
            f"{describe_property(registry, bucket, name)}, but"
            f" {describe_property(registry, bucket, other)} ({name}: {reason})",
            _immutable_remedy(bucket)
            if name in _IMMUTABLE
            else f"change {name} with `dynamo {command} {_arguments(bucket)} PROPERTIES`",
            is_unsafe=properties.consistent and name in _UNSAFE_IF_CONSISTENT,
        )


def _overridden_immutable_properties(
    registry: PropertyRegistry, bucket: Bucket
) -> Iterator[Contradiction]:
    """A request may repeat an immutable property's value, which then overrides later settings."""
    configured = registry.configured_type(bucket.bucket_type)
    stored = registry.stored_changes(bucket)
    if configured is None or bucket.bucket_type == DEFAULT_BUCKET_TYPE:
        return
    for name in _IMMUTABLE:
        wanted = configured.everything.get(name)
        if name in stored and (stored[name] or None) != (wanted or None):
            yield Contradiction(
                bucket,
                f"{describe_property(registry, bucket, name)}, which overrides"
                f" {_format_value(wanted)} in {_settings_table(bucket)}",
                _immutable_remedy(bucket),
                is_unsafe=name == "consistent" and wanted is True,
            )


def _redefined_immutable_properties(
    registry: PropertyRegistry, bucket: Bucket, properties: Properties
) -> Iterator[Contradiction]:
    """A type in the settings replaces a type of the same name that was created at run time."""
    created = registry.created_type(bucket.bucket_type)
    if created is None or not created.active or not registry.configured_type(bucket.bucket_type):
        return
    for name in _IMMUTABLE:
        original = created.all_properties.get(name)
        if (original or None) != (properties.everything.get(name) or None):
            yield Contradiction(
                bucket,
                f"{describe_property(registry, bucket, name)}, but was {_format_value(original)}"
                " when the type was created",
                f"remove {_settings_table(bucket)} to use the type as it was created",
                is_unsafe=False,
            )


def describe_overridden_settings(registry: PropertyRegistry) -> Iterator[str]:
    """Describe each configured property that a type update has replaced with a different value."""
    for bucket_type in registry.active_flag_by_type():
        bucket = Bucket(bucket_type, b"")
        if (configured := registry.configured_type(bucket_type)) is None:
            continue
        for name, value in registry.stored_changes(bucket).items():
            if name in configured.given and value != configured.everything[name]:
                yield (
                    f"{name} in {_settings_table(bucket)} has no effect, because"
                    f" `dynamo bucket-type update` set it to {_format_value(value)}"
                )


def describe_property(registry: PropertyRegistry, bucket: Bucket, name: str) -> str:
    """A property's effective value and source, such as "r is 1 in [cluster.bucket_defaults]"."""
    properties = registry.properties_of(bucket)
    assert properties is not None, "only active types are audited"
    if bucket.bucket and name in registry.stored_changes(bucket):
        source = "the bucket's stored properties"
    elif name in registry.stored_changes(Bucket(bucket.bucket_type, b"")):
        source = "the type's stored properties"
    elif registry.configured_type(bucket.bucket_type):
        source = _settings_table(bucket)
    else:
        source = "the type's definition"
    return f"{name} is {_format_value(properties.everything.get(name))} in {source}"


def describe_bucket(bucket: Bucket) -> str:
    """Name a bucket or bucket type in a message."""
    bucket_type, name = map(_printable, bucket)
    return f"bucket {bucket_type}/{name}" if name else f"bucket type {bucket_type}"


def quote_argument(name: bytes) -> str:
    """A bucket or type name as an argument of a suggested command."""
    return shell_command(_printable(name))


def _immutable_remedy(bucket: Bucket) -> str:
    return f"run `dynamo bucket reset {_arguments(bucket)}`" if bucket.bucket else _USE_NEW_TYPE


def _arguments(bucket: Bucket) -> str:
    bucket_type, name = map(quote_argument, bucket)
    return f"--type {bucket_type} {name}" if bucket.bucket else bucket_type


def _settings_table(bucket: Bucket) -> str:
    if bucket.bucket_type == DEFAULT_BUCKET_TYPE:
        return "[cluster.bucket_defaults]"
    return f"[cluster.bucket_types.{_printable(bucket.bucket_type)}]"


def _format_value(value: object) -> str:
    return "unset" if value is None else _printable(to_json_text(value)[:80])


def _printable(name: bytes) -> str:
    text = name.decode("utf-8", "backslashreplace")
    return text if text.isprintable() else text.encode("unicode_escape").decode()
