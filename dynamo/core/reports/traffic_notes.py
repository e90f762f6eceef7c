"""Picks the keys, groups and clients in the Traffic report that `dynamo status` points out.

These notes are not part of the verdict, because only some observers may see key names.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, TypeVar

from dynamo.core.reports.bucket_sizes import LargeGroup
from dynamo.core.reports.fields import GroupName, KeyName
from dynamo.core.reports.traffic import Traffic
from dynamo.core.reports.traffic_rankings import BusyClient, BusyKey, EstimatedLoad
from dynamo.core.reports.wording import format_duration

_Row = TypeVar("_Row", BusyClient, BusyKey)

_SIBLINGS_MIN: Final = 10
_VALUE_BYTES_MIN: Final = 256 * 2**10
_NAME_CHARS_MAX: Final = 200


def siblings_worth_noting(siblings_max: int) -> int:
    """The number of siblings from which a key is named, well before its writes are rejected."""
    return min(_SIBLINGS_MIN, max(siblings_max // 2, 2))


def traffic_notes(traffic: Traffic, sibling_limits: Iterable[int]) -> Iterator[str]:
    """Describe the worst cases of each kind. An even load of small values has none."""
    for client in _current_and_highest(traffic.clients):
        yield (
            f"{client.kind.capitalize()} {_quote(client.name)} was far busier than other clients,"
            f" {_describe_rate(client.estimate)}."
        )
    for hot in _current_and_highest(traffic.keys):
        yield f"{_describe_key(hot)} was hot, {_describe_rate(hot.estimate)}."
    if traffic.large_values and traffic.large_values[0].size_bytes >= _VALUE_BYTES_MIN:
        value = traffic.large_values[0]
        sender = (
            f", sent by {value.client.kind} {_quote(value.client.name)}" if value.client else ""
        )
        yield f"{_describe_key(value)} had a value of {value.size_bytes / 1024:,.0f} KiB{sender}."
    siblings_min = min(map(siblings_worth_noting, sibling_limits), default=_SIBLINGS_MIN)
    if traffic.siblings and traffic.siblings[0].siblings >= siblings_min:
        key = traffic.siblings[0]
        age = format_duration((traffic.at_ms - key.at_ms) / 1000)
        yield (
            f"{_describe_key(key)} had {key.siblings:,} siblings {age} ago. At siblings_max, writes"
            " without the key's context are rejected."
        )


def group_notes(traffic: Traffic, large_groups: Sequence[LargeGroup]) -> Iterator[str]:
    """Describe the key groups that unbalance the nodes, and then the cause and the remedy."""
    for large in large_groups:
        yield (
            f"{_describe_group(large)} makes its replicas much fuller than other nodes: it has"
            f" about {large.estimated_bytes / 10**6:,.0f} MB, or {large.share:.0%} of the data on"
            f" {large.node}."
        )
    for hot in traffic.hot_groups:
        yield (
            f"{_describe_group(hot)} makes its replicas much busier than other nodes: it gets about"
            f" {hot.requests_s:,.0f} of {traffic.requests_s:,.0f} requests/s."
        )
    if large_groups or traffic.hot_groups:
        yield (
            "Keys with the same text before the first group_separator share their replicas, so"
            " adding nodes does not spread them. Use names that form more groups (user1:cart"
            " instead of user:1:cart), or copy the keys to a type without group_separator."
        )


def _describe_group(name: GroupName) -> str:
    return f"Group {_quote(name.group)} in {_quote(f'{name.bucket_type}/{name.bucket}')}"


def _current_and_highest(ranking: Sequence[_Row]) -> Iterator[_Row]:
    """Among the rows that stand out, the busiest one now and the one with the highest past peak."""
    if current := [row for row in ranking if row.estimate.stands_out_now]:
        yield max(current, key=lambda row: row.estimate.requests_s)
    if earlier := [row for row in ranking if row.estimate.stands_out and row not in current]:
        yield earlier[0]


def _describe_rate(load: EstimatedLoad) -> str:
    peak = f"at up to about {load.peak_s:,.0f} requests/s"
    return f"{peak} (now {load.requests_s:,.0f})" if load.stands_out_now else peak


def _describe_key(name: KeyName) -> str:
    prefix = "" if name.bucket_type == "default" else f"{name.bucket_type}/"
    return "Key " + _quote(f"{prefix}{name.bucket}/{name.key}")


def _quote(name: str) -> str:
    ellipsis = "..." if len(name) > _NAME_CHARS_MAX else ""
    return f"{name[:_NAME_CHARS_MAX]!r}{ellipsis}"
