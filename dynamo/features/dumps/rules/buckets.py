"""Plans what a restore does with the bucket types and properties in a dump.

A restore creates missing types. For existing ones, it considers the properties that requests had
set in the source cluster and that the target has not set, and `protections.py` decides on each.
Defaults that a type cannot take are passed to its dumped buckets. A restore is refused if a
property that affects reads still differs from the dump, since that could hide siblings or a data
type, or break the guarantees of a consistent bucket.
"""

from collections.abc import Collection, Container, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple, cast

from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_audit import describe_bucket
from dynamo.core.buckets.property_registry import CHANGED_BUCKETS_MAX, PropertyRegistry
from dynamo.core.buckets.property_rules import (
    DEFAULTS,
    GROUP_SEPARATOR,
    QUORUMS,
    QUORUMS_FROM_0,
    change_errors,
)
from dynamo.core.buckets.property_settings import ineffective_property_errors
from dynamo.core.buckets.quorum_checks import broken_inheritors, excessive_quorums
from dynamo.core.cluster.gossip_record_json import to_json_text
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket
from dynamo.features.dumps.rules.bucket_entries import (
    CLUSTER_SPECIFIC,
    Given,
    decode_entry_properties,
    effective_properties,
    properties_set_at_run_time,
    selected_bucket_properties,
)
from dynamo.features.dumps.rules.contents import DumpHeader
from dynamo.features.dumps.rules.protections import (
    PropertyAction,
    TargetBucket,
    choose_property_action,
    has_default_policy,
    keeps_siblings,
    missing_protections,
    needed_by_reads,
    was_reset,
)
from dynamo.features.dumps.rules.safe_changes import safe_property_names

_IMMUTABLE: Final = ("write_once", "datatype", "consistent")
_SIBLING_POLICY: Final = ("allow_mult", "last_write_wins")
_MUST_MATCH: Final = frozenset({*_SIBLING_POLICY, *_IMMUTABLE})
_UNLESS_SET: Final = {
    "allow_mult": False,
    "consistent": False,
    "dw": DEFAULTS["dw"],
    "rw": DEFAULTS["rw"],
    "ttl_s": 0,
    "eviction": "noeviction",
}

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
    with_keys: Collection[Bucket] = (),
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
        with_keys: the buckets with dumped keys.

    Raises:
        BadRequest: an entry is malformed.
    """
    wanted = {}
    if not keep_properties:
        wanted = {
            entry.name: properties_set_at_run_time(entry, header, is_own)
            for entry in header.buckets
        }
    planner = _Planner(
        header=header,
        registry=registry,
        nodes=nodes,
        keep_properties=keep_properties,
        keep_resets=keep_resets,
        occupied=occupied,
        dumped={entry.name: decode_entry_properties(entry) for entry in header.buckets},
        wanted=wanted,
        here=selected_bucket_properties(registry, header.selection),
        plan=RestorePlan({}, [], [], {}),
    )
    selected = Bucket(header.selection.bucket_type, header.selection.bucket)
    if selected.bucket and _type_of(selected) in planner.here:
        planner.plan_only_bucket(selected)
    else:
        planner.plan_everything(n_val, with_keys)
    return planner.plan


@dataclass(frozen=True, kw_only=True)
class _Planner:
    """Fills in `plan`, first for types and then for buckets. See `plan_restore` for the options.

    Attributes:
        dumped: all properties of each dumped type, and those that each dumped bucket had set.
        wanted: the part of `dumped` that requests had set.
        here: the target's active types, and its buckets that have properties of their own.
    """

    header: DumpHeader
    registry: PropertyRegistry
    nodes: int
    keep_properties: bool
    keep_resets: bool
    occupied: Container[Bucket]
    dumped: Mapping[Bucket, Given]
    wanted: Mapping[Bucket, Given]
    here: Mapping[Bucket, Properties]
    plan: RestorePlan

    def plan_only_bucket(self, name: Bucket) -> None:
        """Plan one bucket of an existing type, without changing the defaults of other buckets."""
        if _type_of(name) in self.dumped:
            self._plan_bucket(name, self._type_defaults(_type_of(name)))

    def plan_everything(self, n_val: int, with_keys: Collection[Bucket]) -> None:
        """Plan all dumped types and their buckets."""
        restored = {*self.dumped, *with_keys}
        passed: dict[Bucket, Given] = {}
        for name in sorted(name for name in self.dumped if not name.bucket):
            if self.registry.properties_even_if_inactive(name):
                passed[name] = self._plan_type(name)
            else:
                self._create_type(name, n_val)
        # The types that would otherwise fail the restore are the first to customize buckets.
        for name in sorted(passed, key=lambda name: _MUST_MATCH.isdisjoint(passed[name])):
            self._pass_to_buckets(name, passed[name], restored)
            self._compare(name, self.plan.per_bucket.get(name.bucket_type, {}))
        for name in sorted({*restored, *self.here}):
            if name.bucket and _type_of(name) in self.dumped:
                self._visit_bucket(name, passed.get(_type_of(name)), is_restored=name in restored)

    def _visit_bucket(self, name: Bucket, passed: Given | None, *, is_restored: bool) -> None:
        """`passed` holds the defaults that the bucket's type did not take; None for a new type."""
        if passed is None:
            inherited = {**DEFAULTS, **self.plan.missing[_type_of(name)]}
            self._set(name, self.dumped.get(name, {}), inherited["n_val"])
            self._note_unnamed_properties(name)
        elif not is_restored:
            self._compare(name, self.plan.per_bucket.get(name.bucket_type, {}))
        elif name.bucket_type in self.plan.per_bucket:
            self._plan_bucket(name, passed)
        elif name in self.dumped or name in self.here:
            self._plan_bucket(name, {})

    def _create_type(self, name: Bucket, n_val: int) -> None:
        given = self.dumped[name]
        if given.get("n_val") == self.header.n_val:
            given = {**given, "n_val": n_val}
        self._set(name, given, n_val, creates=True)

    def _type_defaults(self, name: Bucket) -> Given:
        """The dumped defaults that an existing type, or else its buckets, should receive."""
        defaults = self._settable(name, self.wanted.get(name, {}))
        # A lower `n_val` is passed on only if it was a choice, not the result of a cluster's size.
        # With --apply-properties, it is not known which buckets would lose replicas of live keys.
        n_val = cast(int, defaults.get("n_val", 0))
        if n_val == self.header.n_val or n_val > self.nodes or not self.keep_resets:
            defaults = self._without_lower_n_val(name, defaults)
        broken = broken_inheritors(self.registry, name, self._without_lower_n_val(name, defaults))
        return _without(defaults, {quorum for _, quorum in broken})

    def _plan_type(self, name: Bucket) -> Given:
        """Plan an existing type. Returns the defaults that it does not take."""
        defaults = self._type_defaults(name)
        self._decide(name, self._without_lower_n_val(name, defaults), {})
        return _without(defaults, self.plan.missing.get(name, {}))

    def _pass_to_buckets(self, name: Bucket, defaults: Given, restored: set[Bucket]) -> None:
        """Pass a type's defaults to its dumped buckets, if the cluster can customize that many."""
        protections = self._protections(name)
        if not (defaults or protections):
            return
        types = {*self.plan.per_bucket, name.bucket_type}
        added = [
            bucket for bucket in restored if bucket.bucket_type in types and bucket not in self.here
        ]
        has_room = self.registry.custom_bucket_count() + len(added) <= _CUSTOM_BUCKETS_MAX
        needs_room = any(_type_of(bucket) == name and bucket not in self.dumped for bucket in added)
        exemptions = protections.keys() & self.dumped[name].keys()
        if has_room or (exemptions and not needs_room):
            self.plan.per_bucket[name.bucket_type] = {**defaults, **protections}
            return
        reason = f"more than {_CUSTOM_BUCKETS_MAX} buckets would have custom properties"
        self.plan.notes.append(
            f"warning: the defaults of {describe_bucket(name)} were not set on each of its buckets"
            f" either, because {reason}"
        )
        for setting in sorted(exemptions):
            self.plan.conflicts.append(
                f"{describe_bucket(name)} sets {setting} here, and the dumped buckets cannot keep"
                f" their exemption from it because {reason}"
            )

    def _plan_bucket(self, name: Bucket, defaults: Given) -> None:
        """Plan a dumped bucket of an existing type."""
        own = self.wanted.get(name, {})
        if name in self.occupied or excessive_quorums(
            {**DEFAULTS, **self._planned(name), **defaults, **own}
        ):
            defaults = self._without_lower_n_val(name, defaults)
        protections = _without(self._protections(name), self.registry.stored_changes(name))
        wanted = self._settable(name, {**defaults, **own, **protections})
        if name in self.here:
            wanted = self._without_lower_n_val(name, wanted)
        withheld = self._decide(name, wanted, protections)
        tolerated: Given = {}
        if self._is_harmless_reset(name):
            tolerated = _without(withheld, _IMMUTABLE)
        # Differences that a bucket only inherits are reported once, for its type.
        is_incomplete = withheld or own.keys() - wanted.keys()
        if (
            is_incomplete
            or name in self.here
            or name in self.occupied
            or self.header.selection.bucket
        ):
            self._compare(name, tolerated)
        self._note_unnamed_properties(name)

    def _decide(self, name: Bucket, wanted: Given, protections: Given) -> Given:
        """Plan the wanted properties that may be set. Warns about the others, and returns them."""
        target = self._target(name)
        current = self._planned(name)
        exemptions = protections.keys() & self._expected(name).keys()
        needed = needed_by_reads(wanted, current).union(protections)
        if self._is_harmless_reset(name):
            # One of these alone would change the reads, if the other one cannot be set.
            needed -= {*_SIBLING_POLICY, "dvv_enabled"}
        # Unless it is an exemption, a protection would override the policy for the live keys.
        safe = self._safe_names(name, _without(wanted, protections)) if target.has_keys else set()
        withheld = {}
        for setting, value in wanted.items():
            action = choose_property_action(
                target,
                is_exemption=setting in exemptions,
                is_needed=setting in needed,
                is_safe=setting in safe,
            )
            if action is PropertyAction.WITHHOLD:
                withheld[setting] = value
        if withheld:
            reason = "was reset" if target.was_reset else "may already contain keys"
            self.plan.notes.append(
                f"warning: {describe_bucket(name)} {reason}, so its properties"
                f" {to_json_text(withheld).decode():.400} were not restored; pass"
                " --apply-properties to apply them to the existing keys too"
            )
        self._set(name, self._settable(name, _without(wanted, withheld)), current["n_val"])
        if target.has_keys and keeps_siblings(self._planned(name)) and not keeps_siblings(current):
            self.plan.notes.append(
                f"warning: {describe_bucket(name)} now keeps siblings, so its writers must send"
                " the context of their last read; otherwise, each write adds a sibling"
            )
        return withheld

    def _safe_names(self, name: Bucket, wanted: Given) -> set[str]:
        current = self._planned(name)
        overrides = []
        if not name.bucket:
            overrides = [
                self.registry.stored_changes(bucket)
                for bucket in self.here
                if bucket.bucket and bucket.bucket_type == name.bucket_type
            ]
        capped = _capped_counts(
            self._without_lower_n_val(name, wanted), current["n_val"], self.nodes
        )
        if "n_val" in wanted:
            capped["n_val"] = min(cast(int, wanted["n_val"]), self.nodes)
        return safe_property_names(
            {**wanted, **capped},
            original=self._original(name),
            current=current,
            is_type=not name.bucket,
            overrides=overrides,
        )

    def _target(self, name: Bucket) -> TargetBucket:
        return TargetBucket(
            has_keys=name in self.occupied,
            was_reset=self.keep_resets and was_reset(name, self.registry),
        )

    def _is_harmless_reset(self, name: Bucket) -> bool:
        """Whether a bucket was reset, but keeps siblings exactly if the dumped one did."""
        reads_match = keeps_siblings(self._expected(name)) == keeps_siblings(self._planned(name))
        return reads_match and self._target(name).was_reset

    def _original(self, name: Bucket) -> Given:
        """The effective properties before the restore."""
        properties = self.registry.properties_even_if_inactive(name)
        assert properties is not None, "callers pass only existing types"
        return effective_properties(properties)

    def _planned(self, name: Bucket) -> Given:
        """The effective properties after the changes that are planned so far."""
        return {
            **self._original(name),
            **self.plan.missing.get(_type_of(name), {}),
            **self.registry.stored_changes(name),
            **self.plan.missing.get(name, {}),
        }

    def _expected(self, name: Bucket) -> Given:
        """The effective properties in the dump."""
        return {**self.dumped[_type_of(name)], **self.dumped.get(name, {})}

    def _protections(self, name: Bucket) -> Given:
        if self.keep_properties:
            return {}
        return missing_protections(self._expected(name), self._planned(name))

    def _settable(self, name: Bucket, wanted: Given) -> Given:
        """The wanted properties that the target has not set, and that a request could set."""
        registry = self.registry
        kept = {*registry.stored_changes(name), *CLUSTER_SPECIFIC}
        if name in self.here or not name.bucket:
            kept.update(_IMMUTABLE)
        initial = registry.configured_type(name.bucket_type) or registry.created_type(
            name.bucket_type
        )
        if initial and not name.bucket:
            kept.update(initial.given)
        wanted = _without(wanted, kept.union(ineffective_property_errors(name, wanted)))
        current = {**DEFAULTS, **self._planned(name)}
        is_typed = name.bucket_type != DEFAULT_BUCKET_TYPE
        errors = change_errors(current, wanted, typed=is_typed, is_type=not name.bucket)
        if "dvv_enabled" in errors:  # a contradiction between the two is reported under one name
            return _without(wanted, {*errors, "last_write_wins"})
        return _without(wanted, errors)

    def _without_lower_n_val(self, name: Bucket, wanted: Given) -> Given:
        n_val = min(cast(int, wanted.get("n_val", 0)), self.nodes)
        if n_val < cast(int, self._original(name)["n_val"]):
            return _without(wanted, {"n_val"})
        return wanted

    def _set(self, name: Bucket, given: Given, n_val: object, *, creates: bool = False) -> None:
        """Add properties to the plan, capping `n_val` and quorums to fit the cluster."""
        if not (given or creates):
            return
        lowered = _capped_counts(given, n_val, self.nodes)
        self.plan.missing[name] = {**given, **lowered}
        done = (
            "is created" if creates else f"gets its properties {to_json_text(given).decode():.400}"
        )
        if lowered:
            done += f", with {' and '.join(lowered)} lowered to {max(lowered.values())}"
        self.plan.notes.append(f"{describe_bucket(name)} {done}")

    def _note_unnamed_properties(self, name: Bucket) -> None:
        if self.dumped.get(name) == {} and name not in self.here and name not in self.plan.missing:
            self.plan.notes.append(
                f"{describe_bucket(name)} had set properties to the same values as its type, but"
                " this dump does not name them; set them again before you change the type"
            )

    def _compare(self, name: Bucket, tolerated: Given) -> None:
        """Report the remaining differences from the dump, as if `tolerated` had been set."""
        planned = {**self._planned(name), **tolerated}
        if has_default_policy(self._expected(name)) and planned.get("allow_mult") is False:
            found = self.plan.notes if self.keep_properties else self.plan.conflicts
            found.append(
                f"{describe_bucket(name)} has allow_mult=false here, which would hide the conflicts"
                " that the default policy shows in the dump"
            )
        dumped = {**_UNLESS_SET, **self._expected(name)}
        here = {**_UNLESS_SET, **planned}
        for setting in sorted({*dumped, *here}.difference(CLUSTER_SPECIFIC)):
            theirs = to_json_text(dumped.get(setting)).decode()
            ours = to_json_text(here.get(setting)).decode()
            if theirs == ours:
                continue
            difference = f"has {setting} {ours:.80} here, and {theirs:.80} in the dump"
            if setting not in _MUST_MATCH or self.keep_properties:
                self.plan.notes.append(f"{describe_bucket(name)} {difference}")
            elif setting == "allow_mult" and _differ_only_by_grouping(
                self._expected(name), planned
            ):
                self.plan.notes.append(
                    f"warning: {describe_bucket(name)} {difference}; no value is hidden, but a"
                    " write without a context adds a sibling only with allow_mult=true"
                )
            elif setting in _SIBLING_POLICY and self._is_harmless_reset(name):
                self.plan.notes.append(
                    f"warning: {describe_bucket(name)} was reset, and {difference}; reads still"
                    " return the same values"
                )
            else:
                self.plan.conflicts.append(f"{describe_bucket(name)} {difference}")


def _differ_only_by_grouping(one: Given, other: Given) -> bool:
    """Whether these have the built-in policies of a grouped and an ungrouped type, in any order."""
    grouped, ungrouped = (one, other) if GROUP_SEPARATOR in one else (other, one)
    is_one_grouped = GROUP_SEPARATOR in grouped and GROUP_SEPARATOR not in ungrouped
    return is_one_grouped and has_default_policy(grouped) and keeps_siblings(ungrouped)


def _capped_counts(given: Given, n_val: object, nodes: int) -> dict[str, int]:
    """New values for those of the given `n_val` and quorums that do not fit the cluster."""
    n = min(cast(int, given.get("n_val", n_val)), nodes)
    return {
        setting: n
        for setting in ("n_val", *QUORUMS, *QUORUMS_FROM_0)
        if isinstance(count := given.get(setting), int) and count > n
    }


def _type_of(name: Bucket) -> Bucket:
    return Bucket(name.bucket_type, b"")


def _without(given: Given, names: Container[str]) -> Given:
    return {name: value for name, value in given.items() if name not in names}
