"""Lists the property changes that do not weaken a bucket that contains keys.

A property that the store knows is unsafe unless it is listed here. Quorums are compared by their
combined effect: for example, a higher `n_val` can stop reads and writes from overlapping.

In all mappings of properties, `allow_mult`, `dw` and `rw` are present only if they were set.
"""

from collections.abc import Mapping, Sequence
from typing import Final, cast

from dynamo.core.buckets.eviction import EvictionPolicy
from dynamo.core.buckets.ignored_properties import RIAK_ONLY
from dynamo.core.buckets.property_rules import (
    DEFAULTS,
    QUORUMS,
    QUORUMS_FROM_0,
    known_property_names,
)
from dynamo.core.quorums.quorum import quorum_to_replica_count

_ALWAYS_SAFE: Final = RIAK_ONLY | {"compression"}
_SAFE_VALUES: Final[Mapping[str, object]] = {
    "ttl_s": 0,
    "ttl_jitter": 0,
    "eviction": EvictionPolicy.NONE,
    "last_write_wins": False,
    "dvv_enabled": True,
    "datatype": None,
    "consistent": False,  # a request cannot change it, but may repeat this default
}
_COMPARED_BY_EFFECT: Final = (
    *("n_val", *QUORUMS, *QUORUMS_FROM_0),
    *("sloppy_quorum", "notfound_ok", "basic_quorum", "hll_precision"),
    *("independent_keys", "linearizable_reads"),
)


def safe_property_names(
    wanted: Mapping[str, object],
    *,
    original: Mapping[str, object],
    current: Mapping[str, object],
    is_type: bool,
    overrides: Sequence[Mapping[str, object]],
) -> set[str]:
    """The names of the wanted properties that an occupied bucket or type can take together.

    Args:
        wanted: the changes to choose from.
        original: all of its properties before the restore.
        current: the same, after the planned changes to its type.
        is_type: whether it is a bucket type.
        overrides: for a type, the properties that each of its buckets has set.
    """
    compared = _compared_part(wanted)
    safe = {
        name
        for name, value in wanted.items()
        if name not in compared and (value == current.get(name) or _is_listed(name, value, is_type))
    }
    if not compared:
        return safe
    distinct = {str(own): own for own in map(_compared_part, [{}, *overrides])}

    def weakens(changes: Mapping[str, object]) -> bool:
        return any(
            _is_weaker({**current, **changes, **own}, {**original, **own})
            for own in distinct.values()
        )

    if not weakens(compared):
        return safe.union(compared)
    accepted: dict[str, object] = {}
    for _ in range(2):  # a higher `n_val` may become safe once a quorum has been raised
        for name, value in compared.items():
            if not weakens({**accepted, name: value}):
                accepted[name] = value
    return safe.union(accepted)


def _compared_part(properties: Mapping[str, object]) -> dict[str, object]:
    return {name: properties[name] for name in _COMPARED_BY_EFFECT if name in properties}


def _is_listed(name: str, value: object, is_type: bool) -> bool:
    if name == "allow_mult":
        # On a type, unrelated clients that write without a context would reach the sibling limit.
        return value is True and not is_type
    if name in _SAFE_VALUES:
        return value == _SAFE_VALUES[name]
    # Applications may store their own properties, which have no effect.
    return name in _ALWAYS_SAFE or name not in known_property_names()


def _is_weaker(after: Mapping[str, object], before: Mapping[str, object]) -> bool:
    required = _guarantees(before)
    return any(strength < required[name] for name, strength in _guarantees(after).items())


def _guarantees(properties: Mapping[str, object]) -> dict[str, int]:
    """The strength of each of a bucket's guarantees. A higher value is stronger."""
    n = cast(int, properties["n_val"])

    def count(name: str, default: object = 0) -> int:
        return quorum_to_replica_count(cast(int | str, properties.get(name, default)), n)

    r = count("r")
    w = count("w")
    delete_r = count("rw", r)
    delete_w = count("rw", w)
    dw = count("dw", DEFAULTS["dw"])
    copies_min = count("node_confirms")
    if "dw" in properties or dw <= count("pw"):  # otherwise, a write can succeed without `dw`
        copies_min = max(copies_min, dw)
    return {
        "n_val": n,
        "r": r,
        "w": w,
        "dw": dw,
        **{name: count(name) for name in ("pr", "pw", "node_confirms", "hll_precision")},
        "r of deletes": delete_r,
        "w of deletes": delete_w,
        "quorums are attainable": max(map(count, (*QUORUMS, *QUORUMS_FROM_0))) <= n,
        "reads see writes": r + max(w, copies_min) > n,
        "reads see deletes": r + max(delete_w, copies_min) > n,
        "deletes see writes": delete_r + max(w, copies_min) > n,
        "primaries overlap": count("pr") + count("pw") > n,
        "quorums are strict": not properties["sloppy_quorum"],
        "reads wait for a value": not properties["notfound_ok"],
        "reads try every replica": not (properties["notfound_ok"] or properties["basic_quorum"]),
        "reads are linearizable": properties.get("linearizable_reads") is not False,
        "keys are written in order": properties.get("independent_keys") is not True,
    }
