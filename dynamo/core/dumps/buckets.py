"""The bucket types and properties in a dump, and what a restore does with them.

A restore creates missing types and properties, and never changes existing ones. It is refused if an
existing property that affects reads differs from the dump, since that could hide siblings or a data
type, or end the promise of a consistent bucket.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from dynamo.core.buckets.bucket_changes import JOINED_BYTES_MAX
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.buckets.property_rules import QUORUMS, QUORUMS_FROM_0, coerce_properties
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.cluster.fact_json import decode_fact_body, to_json_text
from dynamo.core.dumps.contents import BucketEntry, DumpHeader, KeySelection
from dynamo.core.ids import Bucket
from dynamo.errors import BadRequest, CodecError

Given = Mapping[str, object]

_CLUSTER_SPECIFIC: Final = ("active", "claimant")
_MUST_MATCH: Final = frozenset(
    {"allow_mult", "last_write_wins", "write_once", "datatype", "consistent"}
)
_UNLESS_SET: Final = {"consistent": False}


class RestorePlan(NamedTuple):
    """What to do before the first key is restored.

    Attributes:
        missing: the types to create and the buckets to change, types first, with their properties.
        notes: a sentence for each entry of `missing`, and for each harmless difference between the
            dump's properties and the cluster's.
        conflicts: a sentence for each difference that forbids the restore.
    """

    missing: dict[Bucket, Given]
    notes: list[str]
    conflicts: list[str]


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
    found, entries = selected_bucket_properties(registry, selection), []
    for name, properties in found.items():
        base = found[Bucket(name.bucket_type, b"")].everything if name.bucket else {}
        own = {
            one: value
            for one, value in properties.everything.items()
            if one not in _CLUSTER_SPECIFIC and (one not in base or base[one] != value)
        }
        entries.append(BucketEntry(*name, to_json_text(own)))
    return entries


def consistent_types_of(header: DumpHeader) -> list[bytes]:
    """The names of the consistent bucket types in a dump."""
    types = [entry for entry in header.buckets if not entry.bucket]
    return [entry.bucket_type for entry in types if _given_properties(entry).get("consistent")]


def plan_restore(
    header: DumpHeader, registry: PropertyRegistry, *, nodes: int, n_val: int, keep_properties: bool
) -> RestorePlan:
    """Plan a restore by comparing the dump's bucket types and properties with the cluster's.

    Args:
        header: the dump's header.
        registry: the cluster's types and properties.
        nodes: how many nodes hold partitions.
        n_val: the default `n_val` of a new type.
        keep_properties: only create missing types, and tolerate all other differences.

    Raises:
        BadRequest: an entry is malformed.
    """
    dumped = {entry.name: _given_properties(entry) for entry in header.buckets}
    here = selected_bucket_properties(registry, header.selection)
    made = RestorePlan({}, [], [])
    names = {*dumped, *here}
    selected = Bucket(header.selection.bucket_type, header.selection.bucket)
    if selected.bucket and selected in here:
        names = {selected}  # its properties include those that it inherits from its type
    for name in sorted(names):
        its_type = Bucket(name.bucket_type, b"")
        if its_type not in dumped:
            continue
        given = dumped.get(name, {})
        known = here.get(name) if name.bucket else registry.properties_even_if_inactive(name)
        if known is not None:
            _compare(name, {**dumped[its_type], **given}, known, made, keep_properties)
        elif not name.bucket:
            is_usual = given.get("n_val") == header.n_val
            _plan_properties(
                name, {**given, "n_val": n_val} if is_usual else given, n_val, nodes, made
            )
        elif given and (not keep_properties or its_type in made.missing):
            base = registry.properties_even_if_inactive(its_type)
            type_n = base.n_val if base else made.missing[its_type].get("n_val", n_val)
            _plan_properties(name, given, type_n, nodes, made)
    return made


def _given_properties(entry: BucketEntry) -> Given:
    try:
        good, reasons = coerce_properties(decode_fact_body(entry.properties, 2 * JOINED_BYTES_MAX))
        if reasons:
            raise CodecError(str(reasons))
    except CodecError as error:
        raise BadRequest(
            f"the properties of {_describe_bucket(entry.name)} are invalid: {error}"
        ) from error
    return good


def _plan_properties(
    name: Bucket, given: Given, n_val: object, nodes: int, made: RestorePlan
) -> None:
    """Add a bucket's properties to the plan, capping `n_val` and quorums to fit the cluster."""
    wanted = given.get("n_val", n_val)
    assert isinstance(wanted, int), "properties are checked"
    n = min(wanted, nodes)
    lowered = {
        one: n
        for one in ("n_val", *QUORUMS, *QUORUMS_FROM_0)
        if isinstance(count := given.get(one), int) and count > n
    }
    made.missing[name] = {**given, **lowered}
    done = "gets its properties" if name.bucket else "is created"
    how = f", with {' and '.join(lowered)} lowered to {n}" if lowered else ""
    made.notes.append(f"{_describe_bucket(name)} {done}{how}")


def _compare(
    name: Bucket, dumped: Given, known: Properties, made: RestorePlan, accepts: bool
) -> None:
    dumped, here = {**_UNLESS_SET, **dumped}, {**_UNLESS_SET, **known.everything}
    for one in sorted({*dumped, *here}.difference(_CLUSTER_SPECIFIC)):
        theirs, ours = (to_json_text(side.get(one)).decode() for side in (dumped, here))
        if theirs != ours:
            messages = made.conflicts if one in _MUST_MATCH and not accepts else made.notes
            messages.append(
                f"{_describe_bucket(name)} has {one} {ours:.80} here, and {theirs:.80} in the dump"
            )


def _describe_bucket(name: Bucket) -> str:
    bucket_type, bucket = (part.decode("utf-8", "backslashreplace") for part in name)
    return f"bucket {bucket_type}/{bucket}" if bucket else f"bucket type {bucket_type}"
