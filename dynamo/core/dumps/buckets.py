"""The bucket types and properties in a dump, and what a restore does with them.

A restore creates missing types. It also sets the properties that requests had set in the source
cluster, unless the target has set or reset them, or they endanger existing keys (`protections.py`).
Defaults that are withheld from a type are set on its dumped buckets instead. A restore is refused
if a property that affects reads still differs from the dump, since that could hide siblings or a
data type, or break the guarantees of a consistent bucket.
"""

from collections.abc import Collection, Container, Mapping
from typing import Final, NamedTuple, cast

from msgspec import UNSET

from dynamo.core.buckets.bucket_changes import JOINED_BYTES_MAX
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_audit import describe_bucket
from dynamo.core.buckets.property_registry import CHANGED_BUCKETS_MAX, PropertyRegistry
from dynamo.core.buckets.property_rules import (
    DEFAULTS,
    QUORUMS,
    QUORUMS_FROM_0,
    TYPE_DEFAULTS,
    coerce_properties,
)
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.buckets.quorum_checks import broken_inheritors
from dynamo.core.cluster.fact_json import decode_fact_body, to_json_text
from dynamo.core.cluster.levels import LEVEL_MAX
from dynamo.core.dumps.contents import BucketEntry, DumpHeader, KeySelection
from dynamo.core.dumps.protections import (
    keeps_siblings,
    overridden_by_reset,
    unsafe_changes,
    was_reset,
)
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket
from dynamo.errors import BadRequest, CodecError

Given = Mapping[str, object]

_CLUSTER_SPECIFIC: Final = ("active", "claimant")
_MUST_MATCH: Final = frozenset(
    {"allow_mult", "last_write_wins", "write_once", "datatype", "consistent"}
)
_IMMUTABLE: Final = ("write_once", "datatype", "consistent")
_RUN_TIME_NAMES_LEVEL: Final = 8
_OMITTED_QUORUMS_LEVEL: Final = 9
_UNLESS_SET: Final = {"consistent": False, "dw": DEFAULTS["dw"], "rw": DEFAULTS["rw"]}

_CUSTOM_BUCKETS_MAX: Final = CHANGED_BUCKETS_MAX // 2
"""Setting defaults on each bucket leaves half of the cluster's limit to applications."""


class RestorePlan(NamedTuple):
    """What to do before the first key is restored.

    Attributes:
        missing: the properties to set on each new or existing type, and then on its buckets.
        notes: a sentence for each entry of `missing`, and for each harmless difference between the
            dump's properties and the cluster's.
        conflicts: a sentence for each difference that forbids the restore.
        per_bucket: the defaults that each dumped bucket gets in place of its type, by type.
    """

    missing: dict[Bucket, Given]
    notes: list[str]
    conflicts: list[str]
    per_bucket: dict[bytes, Given]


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


def bucket_entries_of(
    registry: PropertyRegistry, selection: KeySelection, level: int = LEVEL_MAX
) -> list[BucketEntry]:
    """The properties of the selected bucket types and buckets, for a dump's header."""
    found = selected_bucket_properties(registry, selection)
    entries = []
    for name, properties in found.items():
        changes = registry.stored_changes(name)
        own = changes if name.bucket else _type_properties(properties, level)
        encoded = to_json_text({key: own[key] for key in own if key not in _CLUSTER_SPECIFIC})
        if name.bucket or level < _RUN_TIME_NAMES_LEVEL:
            entries.append(BucketEntry(*name, encoded))
        else:
            created = registry.created_type(name.bucket_type)
            at_creation = _non_default_names(name, created.given if created else {})
            entries.append(BucketEntry(*name, encoded, sorted({*changes, *at_creation})))
    return entries


def _type_properties(properties: Properties, level: int) -> Given:
    """Omit the built-in `dw` and `rw`, because setting them to the same values has an effect."""
    if level < _OMITTED_QUORUMS_LEVEL:
        return properties.everything
    is_set = {"dw": properties.dw_is_set, "rw": properties.rw is not None}
    return {name: value for name, value in properties.everything.items() if is_set.get(name, True)}


def _non_default_names(name: Bucket, given: Given) -> set[str]:
    defaults = DEFAULTS if name.bucket_type == DEFAULT_BUCKET_TYPE else TYPE_DEFAULTS
    if name.bucket_type == REDIS_TYPE:
        defaults = {**defaults, "sloppy_quorum": False}
    return {name for name, value in given.items() if value != defaults.get(name)}


def consistent_types_of(header: DumpHeader) -> list[bytes]:
    """The names of the consistent bucket types in a dump."""
    types = [entry for entry in header.buckets if not entry.bucket]
    return [entry.bucket_type for entry in types if _given_properties(entry).get("consistent")]


def plan_restore(
    header: DumpHeader,
    registry: PropertyRegistry,
    *,
    nodes: int,
    n_val: int,
    keep_properties: bool,
    is_own: bool = False,
    occupied: Container[Bucket] = (),
    keep_resets: bool = True,
    with_keys: Collection[Bucket] | None = None,
) -> RestorePlan:
    """Plan a restore by comparing the dump's bucket types and properties with the cluster's.

    Args:
        header: the dump's header.
        registry: the cluster's types and properties.
        nodes: how many nodes hold partitions.
        n_val: the default `n_val` of a new type.
        keep_properties: only create missing types, and tolerate all other differences.
        is_own: the dump was taken from this cluster.
        occupied: the types and buckets that may contain keys.
        keep_resets: do not undo the reset of a bucket's properties.
        with_keys: the buckets with dumped keys; None if the client does not name them.

    Raises:
        BadRequest: an entry is malformed.
    """
    dumped = {entry.name: _given_properties(entry) for entry in header.buckets}
    here = selected_bucket_properties(registry, header.selection)
    made = RestorePlan({}, [], [], {})
    restored = {*dumped, *(with_keys or ())}
    names = {*restored, *here}
    selected = Bucket(header.selection.bucket_type, header.selection.bucket)
    wanted: dict[Bucket, Given] = {}
    if not keep_properties:
        wanted = {entry.name: _set_at_run_time(entry, header, is_own) for entry in header.buckets}
    selected_type = Bucket(selected.bucket_type, b"")
    if selected.bucket and selected_type in here:
        # Restoring one bucket must not change the defaults of other buckets.
        defaults = _restorable(selected_type, wanted.pop(selected_type, {}), registry, nodes)
        wanted[selected] = {**defaults, **wanted.get(selected, {})}
        # An existing bucket's properties include those that it inherits from its type.
        names = {selected}
    for name in sorted(names):
        its_type = Bucket(name.bucket_type, b"")
        if its_type not in dumped:
            continue
        defaults = made.per_bucket.get(name.bucket_type, {})
        if not (defaults or name in dumped or name in here or name == selected):
            continue
        given = dumped.get(name, {})
        inherited = made.missing.get(its_type, {})
        base = registry.properties_even_if_inactive(its_type)
        known = here.get(name, base)
        if known is not None:
            after = {**known.everything, **inherited, **registry.stored_changes(name)}
            is_customized = name in here or not name.bucket
            unset = wanted.get(name, {})
            if name in restored:
                unset = {**defaults, **unset}
            if is_customized:
                unset = _restorable(name, unset, registry, nodes)
            is_reset = keep_resets and was_reset(name, registry)
            withheld = _withhold_properties(
                name, unset, after, made, is_reset=is_reset, is_occupied=name in occupied
            )
            if withheld and not name.bucket and with_keys is not None:
                _plan_per_bucket(name, withheld, restored.difference(here), registry, made)
            if unset := _without(unset, withheld):
                _plan_properties(name, unset, after["n_val"], nodes, made)
                after |= made.missing[name]
            # Differences that a bucket only inherits are reported once, for its type.
            if is_customized or name == selected or name in occupied or withheld:
                expected = {**dumped[its_type], **given}
                if not name.bucket or name not in restored:  # no dumped key depends on these
                    after |= made.per_bucket.get(name.bucket_type, {})
                if is_reset and keeps_siblings(expected) == keeps_siblings(after):
                    after |= _without(withheld, _IMMUTABLE)  # reads return the same values
                _compare(name, expected, after, made, keep_properties)
        elif not name.bucket:
            if given.get("n_val") == header.n_val:
                given = {**given, "n_val": n_val}
            _plan_properties(name, given, n_val, nodes, made, creates=True)
        elif given:
            _plan_properties(name, given, inherited.get("n_val", n_val), nodes, made)
        if name.bucket and name in dumped and not (given or name in here or name in made.missing):
            made.notes.append(
                f"{describe_bucket(name)} had set properties to the same values as its type, but"
                " this dump does not name them; set them again before you change the type"
            )
    return made


def _set_at_run_time(entry: BucketEntry, header: DumpHeader, is_own: bool) -> Given:
    """The properties that requests had set. For older dumps, they are inferred from the values."""
    given = _given_properties(entry)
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


def _restorable(name: Bucket, wanted: Given, registry: PropertyRegistry, nodes: int) -> Given:
    """The wanted properties that an existing bucket or type has not set, and can safely take."""
    known = registry.properties_even_if_inactive(name)
    assert known is not None, "callers pass only existing types"
    kept = {*registry.stored_changes(name), *_IMMUTABLE, *_CLUSTER_SPECIFIC}
    initial = registry.configured_type(name.bucket_type) or registry.created_type(name.bucket_type)
    if initial and not name.bucket:
        kept.update(initial.given)
    if min(cast(int, wanted.get("n_val", 0)), nodes) < known.n_val:
        kept.add("n_val")
    unset = {key: value for key, value in wanted.items() if key not in kept}
    kept.update(registry.validate_changes(name, unset))
    kept.update(quorum for _, quorum in broken_inheritors(registry, name, unset))
    return {key: value for key, value in unset.items() if key not in kept}


def _given_properties(entry: BucketEntry) -> Given:
    try:
        good, reasons = coerce_properties(decode_fact_body(entry.properties, 2 * JOINED_BYTES_MAX))
        if reasons:
            raise CodecError(str(reasons))
    except CodecError as error:
        raise BadRequest(
            f"the properties of {describe_bucket(entry.name)} are invalid: {error}"
        ) from error
    return good


def _plan_properties(
    name: Bucket,
    given: Given,
    n_val: object,
    nodes: int,
    made: RestorePlan,
    *,
    creates: bool = False,
) -> None:
    """Add a bucket's properties to the plan, capping `n_val` and quorums to fit the cluster."""
    wanted = given.get("n_val", n_val)
    assert isinstance(wanted, int), "properties are checked"
    n = min(wanted, nodes)
    lowered = {
        key: n
        for key in ("n_val", *QUORUMS, *QUORUMS_FROM_0)
        if isinstance(count := given.get(key), int) and count > n
    }
    made.missing[name] = {**given, **lowered}
    done = "is created" if creates else f"gets its properties {to_json_text(given).decode():.400}"
    how = f", with {' and '.join(lowered)} lowered to {n}" if lowered else ""
    made.notes.append(f"{describe_bucket(name)} {done}{how}")


def _withhold_properties(
    name: Bucket,
    wanted: Given,
    current: Given,
    made: RestorePlan,
    *,
    is_reset: bool,
    is_occupied: bool,
) -> Given:
    """Warn about the wanted properties that must not be set, and return them."""
    if is_reset:
        withheld = overridden_by_reset(wanted, current, is_occupied=is_occupied)
        reason = "was reset"
    else:
        withheld = unsafe_changes(name, wanted, current) if is_occupied else {}
        reason = "may already contain keys"
    if withheld:
        made.notes.append(
            f"warning: {describe_bucket(name)} {reason}, so its properties"
            f" {to_json_text(withheld).decode():.400} were not restored; pass --apply-properties to"
            " apply them to the existing keys too"
        )
    return withheld


def _plan_per_bucket(
    name: Bucket,
    defaults: Given,
    new: Collection[Bucket],
    registry: PropertyRegistry,
    made: RestorePlan,
) -> None:
    """Pass a type's defaults on to its dumped buckets, if the cluster can customize that many."""
    types = {*made.per_bucket, name.bucket_type}
    added = [bucket for bucket in new if bucket.bucket_type in types]
    if registry.custom_bucket_count() + len(added) <= _CUSTOM_BUCKETS_MAX:
        made.per_bucket[name.bucket_type] = defaults
    else:
        made.notes.append(
            f"warning: the defaults of {describe_bucket(name)} were not set on each of its buckets"
            f" either, because more than {_CUSTOM_BUCKETS_MAX} buckets would have custom properties"
        )


def _without(given: Given, names: Container[str]) -> Given:
    return {name: value for name, value in given.items() if name not in names}


def _compare(name: Bucket, dumped: Given, known: Given, made: RestorePlan, accepts: bool) -> None:
    dumped, here = {**_UNLESS_SET, **dumped}, {**_UNLESS_SET, **known}
    for property_name in sorted({*dumped, *here}.difference(_CLUSTER_SPECIFIC)):
        theirs, ours = (to_json_text(side.get(property_name)).decode() for side in (dumped, here))
        if theirs != ours:
            messages = (
                made.conflicts if property_name in _MUST_MATCH and not accepts else made.notes
            )
            messages.append(
                f"{describe_bucket(name)} has {property_name} {ours:.80} here, and"
                f" {theirs:.80} in the dump"
            )
