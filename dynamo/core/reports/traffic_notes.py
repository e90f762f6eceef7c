"""Picks the keys and clients in the Traffic report that `dynamo status` points out.

These notes are not part of the verdict, because only some observers may see key names.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from dynamo.core.reports.fields import KeyName
from dynamo.core.reports.traffic import Traffic
from dynamo.core.reports.wording import format_duration

_SIBLINGS_MIN: Final = 10
_VALUE_BYTES_MIN: Final = 256 * 2**10
_NAME_CHARS_MAX: Final = 200


def siblings_worth_noting(siblings_max: int) -> int:
    """The number of siblings from which a key is named, well before its writes are rejected."""
    return min(_SIBLINGS_MIN, max(siblings_max // 2, 2))


def traffic_notes(traffic: Traffic, sibling_limits: Iterable[int]) -> Iterator[str]:
    """One sentence for the worst case of each kind. An even load of small values has none."""
    if client := next((client for client in traffic.clients if client.estimate.stands_out), None):
        yield (
            f"{client.kind.capitalize()} {_quote(client.name)} was far busier than other clients,"
            f" at up to about {client.estimate.peak_s:,.0f} requests/s."
        )
    if hot := next((key for key in traffic.keys if key.estimate.stands_out), None):
        yield f"{_describe_key(hot)} was hot, at up to about {hot.estimate.peak_s:,.0f} requests/s."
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


def _describe_key(name: KeyName) -> str:
    prefix = "" if name.bucket_type == "default" else f"{name.bucket_type}/"
    return "Key " + _quote(f"{prefix}{name.bucket}/{name.key}")


def _quote(name: str) -> str:
    ellipsis = "..." if len(name) > _NAME_CHARS_MAX else ""
    return f"{name[:_NAME_CHARS_MAX]!r}{ellipsis}"
