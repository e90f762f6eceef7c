"""The properties of all buckets, combined from the settings, created types and later changes.

    Riak's defaults  <-  the type  <-  changes to the type  <-  changes to the bucket

Each layer overrides single properties of the layers before it. So a change to a type applies to all
its buckets that do not set that property themselves. Types and changes are gossip records spread by
gossip.
"""

import copy
from collections import ChainMap
from collections.abc import Mapping, MutableMapping
from dataclasses import replace
from functools import lru_cache
from typing import NamedTuple, cast

from dynamo.core.buckets.bucket_changes import (
    BucketChanges,
    bucket_of_gossip_record_name,
    decode_changes,
    empty_bucket_changes,
    encode_changes,
    gossip_record_name_of,
)
from dynamo.core.buckets.bucket_types import (
    CYCLES_MAX,
    BucketType,
    check_type_name,
    decode_type,
    encode_type,
)
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_rules import (
    GROUP_SEPARATOR,
    change_errors,
    coerce_properties,
    group_separator_of,
    intended_property_changes,
    type_creation_errors,
    with_type_defaults,
)
from dynamo.core.buckets.property_settings import (
    LEVEL_14_SLOTS_BUCKET,
    REDIS_TYPE,
    SLOTS_TYPE,
    InitialProperties,
    ineffective_property_errors,
    initial_properties,
    redis_properties,
    require_client_bucket,
)
from dynamo.core.cluster.gossip_record_json import BODY_BYTES_MAX
from dynamo.core.cluster.gossip_records import TYPE, GossipRecord
from dynamo.core.cluster.levels import GROUPS_LEVEL, LEVEL_MIN, require_level
from dynamo.core.cluster.replica_counts import NVals
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket, NodeId, encode_bucket, type_prefix
from dynamo.core.quorums.quorum import N_MAX
from dynamo.errors import BadRequest, CodecError, UnknownBucketType

CHANGED_BUCKETS_MAX = 4096
"""The most buckets with changed properties. Every node keeps all changes in memory; use a bucket
type for many buckets with the same properties."""

REMEMBERED_BUCKETS_MAX = 100_000
"""The most buckets that have, or ever had, changed properties.

A bucket that was reset still counts: if the reset were forgotten, gossip would restore old changes.
"""

TYPES_MAX = 256
"""The most types created while the cluster runs. Types are for kinds of data, not one per customer
or day."""

REGISTRY_BYTES_MAX = 16 * 2**20
"""The size limit of all property changes and created bucket types together.

That is 4 KiB for each of `CHANGED_BUCKETS_MAX` buckets; a full set of Riak's properties takes 1
KiB. A starting node receives all of it before it serves, and every node keeps it parsed in memory,
where lists of small values take 20 times as much.
"""

_DEFAULT_TYPE = Bucket(DEFAULT_BUCKET_TYPE, b"")


class _PropertyChange(NamedTuple):
    """The property changes of a bucket, or of a whole bucket type."""

    gossip_record: GossipRecord
    bucket: Bucket
    properties: Mapping[str, object]
    size_bytes: int


class _CreatedType(NamedTuple):
    """A type created while the cluster runs."""

    gossip_record: GossipRecord
    bucket_type: BucketType

    @property
    def size_bytes(self) -> int:
        return len(self.gossip_record.name) + len(self.gossip_record.body)


DecodedGossipRecord = _PropertyChange | _CreatedType
"""A gossiped property change or bucket type, decoded and validated.

`PropertyRegistry.apply` takes only this type, so it cannot apply an invalid gossip record.
"""


class PropertyRegistry:
    """The properties of all buckets, and all bucket types.

    The bucket with the empty name, which no client can address, stands for its whole type.

    Attributes:
        size_bytes: size of all created types, and of the changes that are in effect.
        remembered: the newest gossip record of each bucket that ever had changes, by the record's
            name.
        remembered_max: the limit on their number.
        group_separators: the separator of each grouped type, by the type's name.
        level: the cluster's feature level.
    """

    def __init__(
        self,
        bucket_types: Mapping[str, Mapping[str, object]],
        bucket_defaults: Mapping[str, object],
        *,
        claimant: NodeId | None = None,
        shows_built_in: bool = False,
    ) -> None:
        """Start with the settings; arguments as for `initial_properties`.

        `shows_built_in`: whether `active_flag_by_type` and `properties_in_use` include the built-in
        bucket type `redis`.

        Raises:
            ConfigError: a property has an invalid value.
        """
        self._settings = initial_properties(bucket_types, bucket_defaults, claimant)
        self._shows_built_in = shows_built_in
        # A type of the same name in the settings, or created at run time, overrides it.
        self._built_in = {
            REDIS_TYPE: redis_properties(self._settings[DEFAULT_BUCKET_TYPE], claimant)
        }
        self._created_types: dict[bytes, _CreatedType] = {}
        self._changes: dict[Bucket, _PropertyChange] = {}
        self._types: dict[bytes, Properties] = {}
        self._inactive_types: dict[bytes, Properties] = {}
        self._buckets: dict[tuple[bytes, bytes], Properties] = {}
        self.remembered: MutableMapping[bytes, GossipRecord] = {}
        self.remembered_max = REMEMBERED_BUCKETS_MAX
        self.size_bytes = 0
        self.group_separators: dict[bytes, bytes] = {}
        self.level = LEVEL_MIN
        for bucket_type in self._settings | self._built_in:
            self._compute_type(bucket_type)

    def properties_of(self, bucket: tuple[bytes, bytes]) -> Properties | None:
        """The properties of a bucket or type; None if the type does not exist or is inactive."""
        found = self._buckets.get(bucket) or self._types.get(bucket[0])
        return found or (_slot_properties(bucket[1]) if bucket[0] == SLOTS_TYPE else None)

    def require_properties(self, bucket_type: bytes, bucket: bytes) -> Properties:
        """The properties of a bucket that a client has named.

        Raises:
            UnknownBucketType: its type is not active.
            BadRequest: the bucket is reserved.
            LevelTooLow: the settings define its type with groups, which the cluster lacks.
        """
        name = bucket_type, bucket
        if bucket_type not in self._types or name == LEVEL_14_SLOTS_BUCKET:
            require_client_bucket(name)
            raise UnknownBucketType(bucket_type)
        if self.level < GROUPS_LEVEL and bucket_type in self.group_separators:
            require_level(self.level, GROUPS_LEVEL, GROUP_SEPARATOR)
        return self._buckets.get(name) or self._types[bucket_type]

    def properties_even_if_inactive(self, bucket: Bucket) -> Properties | None:
        """Like `properties_of`, but also for inactive types, which may be active elsewhere."""
        return self.properties_of(bucket) or self._inactive_types.get(bucket.bucket_type)

    def is_for_datatypes(self, bucket: tuple[bytes, bytes]) -> bool:
        """Whether a bucket is a Redis database, has a datatype, or is unknown and may have one."""
        properties = self.properties_of(bucket)
        return bucket[0] == REDIS_TYPE or properties is None or bool(properties.datatype)

    def properties_in_use(self) -> dict[Bucket, Properties]:
        """The properties of the active types, and of the buckets that have some of their own."""
        types = {
            Bucket(name, b""): properties for name, properties in self._visible_types().items()
        }
        return types | {Bucket(*name): properties for name, properties in self._buckets.items()}

    def configured_type(self, name: bytes) -> InitialProperties | None:
        """A type as the settings define it; None if they do not."""
        return self._settings.get(name)

    def created_type(self, name: bytes) -> BucketType | None:
        """A type as it was created at run time, even if the settings now replace it."""
        created = self._created_types.get(name)
        return None if created is None or created.bucket_type.removed else created.bucket_type

    def stored_changes(self, bucket: Bucket) -> Mapping[str, object]:
        """The properties that requests have set on exactly this bucket or type."""
        change = self._changes.get(bucket)
        return {} if change is None else change.properties

    # -- types -----------------------------------------------------------------------------------

    def is_built_in_type(self, name: bytes) -> bool:
        """Whether a type is built in, and not overridden by a configured or created one."""
        return (
            name in self._built_in
            and name not in self._settings
            and name not in self._created_types
        )

    def _visible_types(self) -> dict[bytes, Properties]:
        return {
            name: properties
            for name, properties in self._types.items()
            if self._shows_built_in or not self.is_built_in_type(name)
        }

    def n_vals(self) -> NVals:
        """The numbers of replicas of active types, and of buckets that differ from their type."""
        now = {}
        initial = {}
        for name, properties in self._types.items():
            start = self._initial_properties_of(name)
            assert start is not None, "an active type is known"
            now[type_prefix(name)] = properties.n_val
            initial[type_prefix(name)] = cast(int, start.everything["n_val"])
        for (bucket_type, name), properties in self._buckets.items():
            if properties.n_val != self._types[bucket_type].n_val:
                now[encode_bucket(Bucket(bucket_type, name))] = properties.n_val
        return NVals(now, initial)

    def active_flag_by_type(self) -> dict[bytes, bool]:
        """Whether each type is active, by name; the default type comes first."""
        active = dict.fromkeys(self._visible_types(), True) | dict.fromkeys(
            self._inactive_types, False
        )
        active |= dict.fromkeys(filter(self.is_type_closing, active), False)
        return {name: active[name] for name in sorted(active, key=_default_first)}

    def type_creation_gossip_record(
        self, name: bytes, given: Mapping[str, object], by: NodeId
    ) -> GossipRecord:
        """The gossip record to gossip that creates an inactive bucket type. Does not apply it.

        Raises:
            BadRequest: the name or a property is invalid, the type is active, or there are too
                many.
        """
        check_type_name(name)
        shown = name.decode()
        if name in self._settings:
            raise BadRequest(
                f"bucket type {shown} cannot be created because it is defined in the settings"
            )
        if self.is_built_in_type(name):
            raise BadRequest(f"bucket type {shown} is built in; it can be updated but not created")
        if self.is_type_closing(name):
            raise BadRequest(
                f"the removal of bucket type {shown} is incomplete; remove it again, or activate it"
            )
        if name in self._types:
            raise BadRequest(
                f"bucket type {shown} is already active; update it, or remove it first"
            )
        if name not in self._created_types and len(self._created_types) >= TYPES_MAX:
            raise BadRequest(
                f"the limit of {TYPES_MAX} bucket types has been reached, including removed ones;"
                " reuse a name"
            )
        reasons = type_creation_errors(given) | ineffective_property_errors(
            Bucket(name, b""), given
        )
        if reasons:
            raise type_creation_refusal(name, reasons)
        good, _ = coerce_properties(given)
        if separator := group_separator_of(good):
            require_level(self.level, GROUPS_LEVEL, GROUP_SEPARATOR)
        made = BucketType(
            name=name, given=good, active=False, claimant=by, group_separator=separator
        )
        if known := self._created_types.get(name):
            made = replace(made, cycle=known.bucket_type.cycle, removals=known.bucket_type.removals)
        return self._type_gossip_record(made, by)

    def type_activation_gossip_record(self, name: bytes, by: NodeId) -> GossipRecord:
        """The gossip record to gossip that activates a created bucket type. Does not apply it."""
        return self._type_gossip_record(self._created_types[name].bucket_type.as_active(), by)

    def is_type_created_at_run_time(self, name: bytes) -> bool:
        """Whether a type was created while the cluster ran, and is not in the settings."""
        return self.created_type(name) is not None and name not in self._settings

    def created_type_gossip_record(self, name: bytes) -> GossipRecord:
        """The gossip record of a bucket type that was created at run time, and so can be activated.

        Raises:
            BadRequest: there is no such type, or the settings have it as inactive.
        """
        if self.is_type_created_at_run_time(name):
            return self._created_types[name].gossip_record
        shown = name.decode("utf-8", "backslashreplace")
        if name in self._settings:
            raise BadRequest(f"bucket type {shown} is defined in the settings with active = false")
        raise BadRequest(f"{shown} is not an existing bucket type")

    def removable_type_gossip_record(self, name: bytes) -> GossipRecord:
        """The gossip record of a bucket type that can be removed, or has been.

        Raises:
            BadRequest: the type is built in or defined in the settings.
            UnknownBucketType: no type ever had this name.
        """
        shown = name.decode("utf-8", "backslashreplace")
        if name == DEFAULT_BUCKET_TYPE or name in self._built_in:
            raise BadRequest(f"bucket type {shown} is built in, and cannot be removed")
        if name in self._settings:
            raise BadRequest(f"bucket type {shown} is defined in the settings; remove it there")
        if name not in self._created_types:
            raise UnknownBucketType(name)
        return self._created_types[name].gossip_record

    def type_closing_gossip_record(self, name: bytes) -> GossipRecord:
        """The gossip record to gossip that closes an active type. All nodes compute the same one.

        Raises:
            BadRequest: it has been closed too often.
        """
        closing = self._created_types[name].bucket_type.as_closing()
        if closing.cycle > CYCLES_MAX:
            raise BadRequest(f"a bucket type can be removed at most {CYCLES_MAX} times")
        return encode_type(closing, closing.claimant, None)

    def type_removal_gossip_record(self, name: bytes, by: NodeId) -> GossipRecord:
        """The record to gossip that removes a closing or inactive type. Does not apply it."""
        return self._type_gossip_record(self._created_types[name].bucket_type.as_removed(), by)

    def is_type_closing(self, name: bytes) -> bool:
        """Whether a type is being removed, and may still have keys."""
        created = self.created_type(name)
        return created is not None and created.closing and name not in self._settings

    def closed_types(self) -> list[bytes]:
        """The types that were closed for removal, and have not been activated since."""
        return [
            name
            for name, (_, created) in self._created_types.items()
            if created.cycle and not created.active and name not in self._settings
        ]

    def _type_gossip_record(self, made: BucketType, by: NodeId) -> GossipRecord:
        before = self._created_types.get(made.name)
        record = encode_type(made, by, before.gossip_record if before else None)
        self._check_size(_CreatedType(record, made).size_bytes, before)
        return record

    # -- changes ---------------------------------------------------------------------------------

    def validate_changes(self, bucket: Bucket, changes: Mapping[str, object]) -> dict[str, str]:
        """Validate changes to a bucket. Returns an error message for each refused property."""
        current = self.properties_of(bucket)
        if current is None or bucket.bucket_type == SLOTS_TYPE:
            return {"": "no_type"}
        changes, _ = _split_unset(bucket, changes)
        is_typed = bucket.bucket_type != DEFAULT_BUCKET_TYPE
        misplaced = ineffective_property_errors(
            bucket, intended_property_changes(changes, current.everything)
        )
        errors = change_errors(
            current.everything, changes, typed=is_typed, is_type=not bucket.bucket
        )
        return errors | misplaced

    def change_gossip_record(
        self, bucket: Bucket, changes: Mapping[str, object], by: NodeId
    ) -> GossipRecord:
        """The record to gossip that adds `changes` to a bucket's properties. Does not apply it.

        Raises:
            BadRequest: a change is not allowed, or there are too many.
        """
        reasons = self.validate_changes(bucket, changes)
        if reasons:
            raise BadRequest(_format_errors(reasons))
        if bucket.bucket:
            self._check_count(bucket)
        changes, unset = _split_unset(bucket, changes)
        good, _ = coerce_properties(
            {name: value for name, value in changes.items() if name != "name"}
        )
        current = self.properties_of(bucket)
        assert current is not None, "validate_changes() has checked it"
        new = {**intended_property_changes(good, current.everything), **unset}
        return self._gossip_record(bucket, self._changes_of(bucket, by).with_properties(new, by))

    def _check_count(self, bucket: Bucket) -> None:
        if bucket not in self._buckets and len(self._buckets) >= CHANGED_BUCKETS_MAX:
            raise BadRequest(
                f"at most {CHANGED_BUCKETS_MAX} buckets can have custom properties; set the"
                " properties on a bucket type and use that type instead"
            )
        is_new = gossip_record_name_of(bucket) not in self.remembered
        if is_new and len(self.remembered) >= self.remembered_max:
            raise BadRequest(
                "cannot set custom properties on another bucket: the limit of"
                f" {self.remembered_max} buckets has been reached, including buckets whose"
                " properties were reset; reuse a bucket name, or set them on a bucket type"
            )

    def reset_gossip_record(self, bucket: Bucket, by: NodeId) -> GossipRecord | None:
        """The record that resets a bucket to its type's properties; None if it has no changes."""
        if bucket not in self._buckets:
            return None
        return self._gossip_record(bucket, self._changes_of(bucket, by).after_reset(by))

    def _changes_of(self, bucket: Bucket, by: NodeId) -> BucketChanges:
        known = self.remembered.get(gossip_record_name_of(bucket))
        changes = empty_bucket_changes(by) if known is None else decode_changes(known)
        return self._without_removed_changes(bucket, changes)

    def _without_removed_changes(self, bucket: Bucket, changes: BucketChanges) -> BucketChanges:
        """Drop the changes that were made before a type of the same name was removed."""
        created = self._created_types.get(bucket.bucket_type)
        if created is None or not created.bucket_type.removals:
            return changes
        return changes.without_changes_before(created.bucket_type.first_revision)

    def _gossip_record(self, bucket: Bucket, changes: BucketChanges) -> GossipRecord:
        record = encode_changes(bucket, changes)
        before = self._changes.get(bucket)
        bytes_max = max(BODY_BYTES_MAX, len(before.gossip_record.body) if before else 0)
        if len(record.body) > bytes_max:
            raise BadRequest(
                f"bucket properties must be at most {BODY_BYTES_MAX} bytes, got {len(record.body)}"
            )
        self._check_size(len(record.name) + changes.size_bytes, before)
        return record

    def _check_size(self, size_bytes: int, before: DecodedGossipRecord | None) -> None:
        """Refuse a gossip record that would make the registry larger than `REGISTRY_BYTES_MAX`.

        A record that is no larger than the one before it is always allowed. Gossip records from
        other nodes are not checked, because two nodes may accept changes at the same time.
        """
        growth_bytes = size_bytes - (before.size_bytes if before else 0)
        if growth_bytes > 0 and self.size_bytes + growth_bytes > REGISTRY_BYTES_MAX:
            raise BadRequest(
                "the total size of all bucket types and bucket properties cannot exceed"
                f" {REGISTRY_BYTES_MAX} bytes; reset buckets that do not need custom properties, or"
                " set the properties on a bucket type and use that type instead"
            )

    # -- gossip records ----------------------------------------------------------------------------

    def decode(self, record: GossipRecord) -> DecodedGossipRecord:
        """Decode and check a gossip record that holds property changes or a bucket type.

        Raises:
            CodecError: malformed or invalid.
        """
        if record.name[:1] == TYPE:
            return _CreatedType(record, decode_type(record))
        bucket = bucket_of_gossip_record_name(record.name)
        changes = self._without_removed_changes(bucket, decode_changes(record))
        good, reasons = coerce_properties(_split_unset(bucket, changes.properties())[0])
        if reasons:
            raise CodecError(f"invalid bucket properties: {reasons}")
        return _PropertyChange(record, bucket, good, len(record.name) + changes.size_bytes)

    def apply(self, news: DecodedGossipRecord) -> bool:
        """Apply a gossiped bucket type or property change, unless a newer version is known.

        Returns whether the `n_val` of any bucket may have changed.
        """
        if isinstance(news, _CreatedType):
            self._apply_type(news)
            return True
        before = self.properties_even_if_inactive(news.bucket)
        self._apply_change(news)
        after = self.properties_even_if_inactive(news.bucket)
        return (before and before.n_val) != (after and after.n_val)

    def custom_bucket_count(self) -> int:
        """The number of buckets that have properties of their own."""
        return len(self._buckets)

    def created_type_count(self) -> int:
        """The number of types that were created at run time."""
        return len(self._created_types)

    def with_gossip_record(self, record: GossipRecord) -> "PropertyRegistry":
        """A copy with the record applied, for validating its effects before it is published."""
        preview = copy.copy(self)
        preview.remembered = ChainMap({}, self.remembered)  # avoids copying the history
        vars(preview).update({name: copy.copy(value) for name, value in vars(preview).items()})
        preview.apply(self.decode(record))
        return preview

    def _apply_type(self, news: "_CreatedType") -> None:
        name = news.bucket_type.name
        known = self._created_types.get(name)
        if known is not None and known.gossip_record.version > news.gossip_record.version:
            return
        self.size_bytes += news.size_bytes - (known.size_bytes if known else 0)
        self._created_types[name] = news
        if news.bucket_type.removals != (known.bucket_type.removals if known else 0):
            prefix = gossip_record_name_of(Bucket(name, b""))
            for record in [
                record for key, record in self.remembered.items() if key.startswith(prefix)
            ]:
                self.apply(self.decode(record))
        if name in self._settings:
            return
        if news.bucket_type.removed:
            self._inactive_types.pop(name, None)
            self.group_separators.pop(name, None)
            self._deactivate(name)
        else:
            self._compute_type(name)

    def _deactivate(self, bucket_type: bytes) -> None:
        if self._types.pop(bucket_type, None):
            self._buckets = {k: v for k, v in self._buckets.items() if k[0] != bucket_type}

    def _apply_change(self, news: "_PropertyChange") -> None:
        bucket = news.bucket
        known = self.remembered.get(news.gossip_record.name)
        if known is not None and known.version > news.gossip_record.version:
            return
        self.remembered[news.gossip_record.name] = news.gossip_record
        if replaced := self._changes.pop(bucket, None):
            self.size_bytes -= replaced.size_bytes
        if news.properties:
            self.size_bytes += news.size_bytes
            self._changes[bucket] = news
        if bucket.bucket and bucket.bucket_type in self._types:
            self._compute_bucket(bucket)
        elif not bucket.bucket and self._initial_properties_of(bucket.bucket_type) is not None:
            self._compute_type(bucket.bucket_type)

    def _initial_properties_of(self, bucket_type: bytes) -> InitialProperties | None:
        """The properties with which a type was created; None if this node does not know it."""
        if (start := self._settings.get(bucket_type)) is not None:
            return start
        if (created := self.created_type(bucket_type)) is None:
            return self._built_in.get(bucket_type)
        return InitialProperties(created.given, created.all_properties, created.group_separator)

    def _compute_type(self, bucket_type: bytes) -> None:
        start = self._initial_properties_of(bucket_type)
        assert start is not None, "callers pass only known types"
        changes = self.stored_changes(Bucket(bucket_type, b""))
        self.group_separators.pop(bucket_type, None)
        if start.group_separator:
            self.group_separators[bucket_type] = start.group_separator
        is_plain = not (start.given.get("consistent") or start.given.get("datatype"))
        has_default_policy = bucket_type == DEFAULT_BUCKET_TYPE or bool(
            start.group_separator and is_plain
        )
        properties = Properties.from_checked(
            {**start.everything, **changes},
            rw_is_set="rw" in start.given or "rw" in changes,
            # A Redis database with a low `w` is linearizable only because of its `dw`.
            dw_is_set="dw" in start.given or "dw" in changes or bucket_type == REDIS_TYPE,
            allow_mult_is_set=not has_default_policy
            or "allow_mult" in start.given
            or "allow_mult" in changes,
            group_separator=start.group_separator,
        )
        if start.everything.get("active", True) is not True:
            self._inactive_types[bucket_type] = properties
            self._deactivate(bucket_type)  # it may replace a built-in or a removed type
            return
        self._inactive_types.pop(bucket_type, None)
        self._types[bucket_type] = properties
        for bucket in self._changes:
            if bucket.bucket_type == bucket_type and bucket.bucket:
                self._compute_bucket(bucket)

    def _compute_bucket(self, bucket: Bucket) -> None:
        changes = self.stored_changes(bucket)
        if changes:
            base = self._types[bucket.bucket_type]
            self._buckets[bucket] = Properties.from_checked(
                {**base.everything, **changes},
                rw_is_set="rw" in changes or base.rw is not None,
                dw_is_set="dw" in changes or base.dw_is_set,
                allow_mult_is_set="allow_mult" in changes or base.allow_mult_is_set,
                group_separator=base.group_separator,
            )
        else:
            self._buckets.pop(bucket, None)


@lru_cache(maxsize=2 * N_MAX)
def _slot_properties(bucket: bytes) -> Properties | None:
    if not (bucket.isdigit() and 0 < int(bucket) <= N_MAX):
        return None
    fixed = with_type_defaults({"n_val": int(bucket), "sloppy_quorum": False})
    return Properties.from_checked(fixed, rw_is_set=False)


def type_creation_refusal(name: bytes, reasons: Mapping[str, str]) -> BadRequest:
    """The error for a new bucket type, given the error of each refused property."""
    shown = name.decode("utf-8", "backslashreplace")
    return BadRequest(f"{shown} cannot be created: {_format_errors(reasons)}")


def _split_unset(
    bucket: Bucket, changes: Mapping[str, object]
) -> tuple[Mapping[str, object], Mapping[str, None]]:
    """Split changes into those that set a property, and those that undo its earlier changes.

    Only `allow_mult` of the default type needs this, because no value selects the default policy
    and a type cannot be reset. Its null is gossiped like a value, so that it wins over older ones.
    """
    if bucket != _DEFAULT_TYPE or changes.get("allow_mult", False) is not None:
        return changes, {}
    others = {name: value for name, value in changes.items() if name != "allow_mult"}
    return others, {"allow_mult": None}


def _format_errors(reasons: Mapping[str, str]) -> str:
    return "; ".join(f"{name:.80}: {reason}" for name, reason in reasons.items())


def _default_first(name: bytes) -> tuple[bool, bytes]:
    return name != DEFAULT_BUCKET_TYPE, name
