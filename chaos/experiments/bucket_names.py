"""Translates bucket properties in an experiment file's `[[quorums]]` into the file's own keys.

Users can therefore copy the properties of a bucket type from their cluster's settings.
"""

from collections.abc import Mapping
from typing import Final

from chaos.checkers.recordings.modes import POLICY_SYNONYMS, Conflicts, N
from chaos.errors import SettingError
from dynamo.core.buckets.property_rules import QUORUM_WORDS, known_property_names
from dynamo.core.quorums.quorum import quorum_to_replica_count

SHOWN_NAMES: Final = {"n": "n_val", "sloppy": "sloppy_quorum"}
"""The bucket property for each of these keys. Files may use either, and messages the property."""

_COUNTS: Final = ("r", "w", "pr", "pw", "dw")
_DEFAULT_COUNTS: Final = {"r": "quorum", "w": "quorum"}
_FLAGS: Final = ("sloppy_quorum", "allow_mult", "last_write_wins", "dvv_enabled", "consistent")
_DATATYPES: Final = (Conflicts.COUNTER.value, Conflicts.SET.value)

BUCKET_NAMES: Final = ("n_val", "dw", *_FLAGS, "datatype")
"""The properties that `[[quorums]]` accepts in addition to its own keys."""


def translate_bucket_names(given: Mapping[str, object], where: str) -> dict[str, object]:
    """The same table without `BUCKET_NAMES`, and with numbers for words such as "quorum".

    Raises:
        SettingError: a property is invalid, contradicts another key, or cannot be measured.
    """
    _check_properties(given, where)
    table = {key: value for key, value in given.items() if key not in BUCKET_NAMES}
    for own_name, name in SHOWN_NAMES.items():
        if name in given and own_name in given:
            raise SettingError(f"{where}{name} and {own_name} are the same setting; remove one")
        if name in given:
            table[own_name] = given[name]
    if isinstance(policy := table.get("conflicts"), str):
        table["conflicts"] = POLICY_SYNONYMS.get(policy, policy)
    conflicts = _conflicts_of(given, where)
    if conflicts and table.setdefault("conflicts", conflicts) != conflicts:
        raise SettingError(
            f'{where}the bucket properties mean conflicts = "{conflicts}"; remove conflicts'
        )
    if given.get("consistent") is False and table.get("conflicts") == Conflicts.CONSISTENT.value:
        raise SettingError(f"{where}consistent and conflicts contradict each other; remove one")
    if table.get("conflicts") == Conflicts.CONSISTENT.value:
        table = {"sloppy": False} | table
    n = table.get("n", N)
    if not isinstance(n, int):
        n = N  # the caller rejects the table
    given = {**_DEFAULT_COUNTS, **given}
    counts = {name: _resolve_count(given[name], n) for name in _COUNTS if name in given}
    dw = counts.pop("dw", 0)
    if type(dw) is not int or not 0 <= dw <= max(n, 0):
        raise SettingError(
            f'{where}dw must be between 0 and n_val ({n}), "one", "quorum" or "all", got {dw!r:.40}'
        )
    # Replicas acknowledge only durable writes, so the higher of the two applies.
    if isinstance(w := counts.get("w"), int) and 0 < w < dw:
        counts["w"] = dw
    return table | counts


def _check_properties(given: Mapping[str, object], where: str) -> None:
    for name, value in given.items():
        if name in _FLAGS and not isinstance(value, bool):
            raise SettingError(f"{where}{name} must be true or false, got {value!r:.40}")
        if name in known_property_names() and name not in (*BUCKET_NAMES, *_COUNTS):
            raise SettingError(f"{where}the lab cannot measure the property {name}; remove it")
    if given.get("datatype", _DATATYPES[0]) not in _DATATYPES:
        raise SettingError(
            f"{where}the lab cannot measure the datatype {given['datatype']!r:.40}; use"
            ' "counter" or "set"'
        )


def _conflicts_of(given: Mapping[str, object], where: str) -> str:
    """The value of `conflicts` that the properties select; "" if they select none."""
    selected = {}
    if given.get("consistent"):
        selected["consistent"] = Conflicts.CONSISTENT.value
    if given.get("last_write_wins"):
        selected["last_write_wins"] = Conflicts.LWW.value
    if "datatype" in given:
        selected["datatype"] = str(given["datatype"])
    if given.get("allow_mult") and "consistent" in selected:
        selected["allow_mult"] = Conflicts.SIBLINGS.value
    if given.get("allow_mult") is False and "datatype" in selected:
        selected["allow_mult"] = Conflicts.LWW.value
    if len(selected) > 1:
        raise SettingError(f"{where}{' and '.join(selected)} contradict each other; remove one")
    if selected:
        return selected.popitem()[1]
    if "allow_mult" in given:
        return Conflicts.SIBLINGS.value if given["allow_mult"] else Conflicts.LWW.value
    return ""


def _resolve_count(count: object, n: int) -> object:
    if isinstance(count, str) and count in QUORUM_WORDS:
        return quorum_to_replica_count(count, n)
    return count
