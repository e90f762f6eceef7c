"""Encodes changes of data types as Riak's JSON, and decodes their values. Pure."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from dynamo.client.answers import Json, JsonObject
from dynamo.errors import BadRequest

_FIELD_TYPES = ("counter", "flag", "map", "register", "set")


@dataclass(frozen=True, slots=True)
class Increment:
    """A change to a counter field, for `MapKey.update`.

    Attributes:
        by: The amount to add, which may be negative.
    """

    by: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Members:
    """A change to a set field, for `MapKey.update`.

    Attributes:
        add: The members to add.
        remove: The members to remove.
    """

    add: Collection[str] = ()
    remove: Collection[str] = ()


Changes = Mapping[str, "str | bool | Increment | Members | Changes | None"]
"""The changes to a map, by field name.

Use a string for a register, a boolean for a flag, `Increment` for a counter, `Members` for a set,
another mapping for a nested map, or None to remove the field.
"""


def counter_operation(by: int) -> int:
    """The JSON that increments a counter.

    Raises:
        BadRequest: `by` is no whole number.
    """
    if type(by) is not int:  # not isinstance: a bool is an int
        raise BadRequest(f"counter increment must be an integer, got {by!r:.80}")
    return by


def set_operation(members: Members, *, may_remove: bool = True) -> JsonObject:
    """The JSON that changes a set; empty if it changes nothing.

    Raises:
        BadRequest: a member is no text.
    """
    lists = {"add_all": members.add, "remove_all": members.remove if may_remove else ()}
    return {name: _texts(given) for name, given in lists.items() if given}


def map_operation(changes: Changes, *, may_remove: bool = True) -> JsonObject:
    """The JSON that changes a map; empty if it changes nothing.

    Args:
        changes: the change for each field, by its name.
        may_remove: False leaves out all removals, for a key that has nothing to remove.

    Raises:
        BadRequest: a change is of no known kind.
    """
    updated: JsonObject = {}
    removed: list[Json] = []
    for name, change in changes.items():
        match change:
            case None:
                removed += [f"{name}_{kind}" for kind in _FIELD_TYPES if may_remove]
            case bool():
                updated[f"{name}_flag"] = "enable" if change else "disable"
            case str():
                updated[f"{name}_register"] = change
            case Increment(by):
                updated[f"{name}_counter"] = counter_operation(by)
            case Members():
                if (part := set_operation(change, may_remove=may_remove)) or not change.remove:
                    updated[f"{name}_set"] = part
            case Mapping():
                if (part := map_operation(change, may_remove=may_remove)) or not change:
                    updated[f"{name}_map"] = part
            case _:
                raise BadRequest(
                    f"invalid change {change!r:.80} for field {name!r}: expected a str, True or"
                    " False, Increment(1), Members(add=[...]), a dict of changes, or None"
                )
    both: JsonObject = {"update": updated, "remove": removed}
    return {name: part for name, part in both.items() if part}


def has_removals(changes: Changes) -> bool:
    """Whether the changes remove a field or a member, or disable a flag."""
    return any(
        change is None
        or change is False
        or (isinstance(change, Members) and bool(change.remove))
        or (isinstance(change, Mapping) and has_removals(change))
        for change in changes.values()
    )


def has_removed(fields: object, changes: Changes) -> bool:
    """Whether a map's value has each field, member and flag that the changes remove or disable."""
    for name, change in changes.items():
        value = fields.get(name) if isinstance(fields, dict) else None
        match change:
            case None:
                is_present = value is not None
            case False:
                is_present = isinstance(value, bool)
            case Members(remove=members) if members:
                is_present = isinstance(value, frozenset) and value.issuperset(members)
            case Mapping():
                is_present = has_removed(value, change)
            case _:
                continue
        if not is_present:
            return False
    return True


def is_repeatable(operation: Json) -> bool:
    """Whether an operation only removes the members or fields that its context covers.

    A removal inside a field does not qualify, because it also creates that field if it is missing.
    """
    removals = ({"context", "remove_all"}, {"context", "remove"})
    return isinstance(operation, dict) and set(operation) in removals


def decode_set_value(value: Json) -> frozenset[str]:
    """The value of a set.

    Raises:
        TypeError: the JSON is not a list.
    """
    if not isinstance(value, list):
        raise TypeError("set value is not a list")
    return frozenset(map(str, value))


def decode_count_value(value: Json) -> int:
    """The value of a counter or HyperLogLog.

    Raises:
        TypeError: the JSON is not an integer.
    """
    if type(value) is not int:
        raise TypeError("count is not an integer")
    return value


def decode_map_value(value: Json) -> dict[str, Any]:
    """Decode a map, and strip the type suffixes, such as `_counter`, from its field names.

    A field keeps its suffix if its bare name would clash with the name shown for another field.
    `http/map_names.py` applies the same rule to updates.

    Raises:
        TypeError: the JSON is not an object.
    """
    if not isinstance(value, dict):
        raise TypeError("map value is not an object")
    uses = Counter(field.rpartition("_")[0] for field in value)
    fields: dict[str, Any] = {}
    suffixed = set[str]()
    for field in sorted(value, key=len):
        if uses[name := field.rpartition("_")[0]] > 1 or name in suffixed:
            suffixed.add(field)
    for field, held in value.items():
        name, _, kind = field.rpartition("_")
        read = {"set": decode_set_value, "map": decode_map_value}.get(kind)
        fields[field if field in suffixed else name] = held if read is None else read(held)
    return fields


def _texts(members: Iterable[str]) -> list[Json]:
    is_several = isinstance(members, Collection) and not isinstance(members, str)
    if not is_several or not all(isinstance(member, str) for member in members):
        raise BadRequest(f"set members must be a list or set of strings, got {members!r:.80}")
    return list(members)
