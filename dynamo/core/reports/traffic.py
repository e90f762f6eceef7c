"""The hot keys and the slow and failed requests of a cluster, from those of each node."""

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal

from msgspec import Struct

from dynamo.core.ids import Key, NodeId
from dynamo.core.receipts import decode_receipt, encode_receipt
from dynamo.core.reports.fields import Amount, KeyName, Name, Whole
from dynamo.errors import CodecError

COUNTED_KEYS_MAX: Final = 256
HOT_KEYS_MAX: Final = 10

REQUESTS_MAX: Final = 10
"""The most slow requests shown, and the most failed ones, so that neither kind hides the other."""


class FrequentKeyCounter:
    """Counts keys in bounded memory (Misra and Gries, "Finding repeated elements", 1982).

    Attributes:
        counts: the approximate count of each frequent key. After n calls of `add`, a count is too
            low by at most n / `COUNTED_KEYS_MAX`.
    """

    def __init__(self) -> None:
        self.counts: dict[Key, int] = {}

    def add(self, key: Key) -> None:
        """Count a key once, in amortised constant time."""
        counts = self.counts
        if key in counts or len(counts) < COUNTED_KEYS_MAX:
            counts[key] = counts.get(key, 0) + 1
        else:
            self.counts = {other: count - 1 for other, count in counts.items() if count > 1}


class NodeNotableRequest(Struct, frozen=True, array_like=True):
    """A slow or failed request as its node reports it, with the receipt still encoded."""

    age_ms: Whole
    name: Name
    kind: Literal["get", "put", "delete"]
    took_ms: Amount
    error: str | None
    receipt: str


class NodeTraffic(Struct, frozen=True, kw_only=True):
    """One node's traffic. Each entry of `hot` is (key, reads per second, writes per second)."""

    requests_s: Amount
    hot: Sequence[tuple[Name, Amount, Amount]]
    notable: Sequence[NodeNotableRequest]


class HotKey(KeyName, frozen=True):
    """A frequently requested key, with its reads and writes per second."""

    gets_s: float
    puts_s: float


class NotableRequest(KeyName, frozen=True):
    """A slow or failed request.

    Attributes:
        node: The node that reported the request.
        at_ms: The time at which the request ended.
        receipt: The request trace at the time the request ended, in `X-Dynamo-Replicas` format.
    """

    node: NodeId
    at_ms: int
    kind: Literal["get", "put", "delete"]
    took_ms: float
    error: str | None
    receipt: Mapping[str, Any]


class Traffic(Struct, frozen=True, kw_only=True):
    """The cluster's hot keys, and its recent slow and failed requests.

    Attributes:
        requests_s: The total requests per second, estimated from the same sample as `hot`.
        hot: The most requested keys in the last 30 to 60 seconds, busiest first.
        notable: The most recent slow and failed requests in the last hour, newest first.
        silent: The nodes that did not respond. Their requests are not included.
    """

    requests_s: float
    hot: Sequence[HotKey]
    notable: Sequence[NotableRequest]
    silent: Sequence[NodeId]


def traffic_of(reports: Mapping[NodeId, NodeTraffic | None], now_ms: int) -> Traffic:
    """Add up the traffic of all nodes."""
    told = {node: report for node, report in reports.items() if report is not None}
    gets, puts = Counter[Name](), Counter[Name]()  # in units of 0.01 requests a second
    for report in told.values():
        for name, gets_s, puts_s in report.hot:
            gets[name] += round(100 * gets_s)
            puts[name] += round(100 * puts_s)
    requests = [(node, request) for node, report in told.items() for request in report.notable]
    shown, kinds = [], Counter[bool]()
    for node, request in sorted(requests, key=lambda pair: pair[1].age_ms):
        kinds[request.error is None] += 1
        if kinds[request.error is None] <= REQUESTS_MAX:
            shown.append(_notable_request(node, request, now_ms))
    return Traffic(
        requests_s=round(sum(report.requests_s for report in told.values()), 2),
        hot=[
            HotKey(*name, gets[name] / 100, puts[name] / 100)
            for name, _ in (gets + puts).most_common(HOT_KEYS_MAX)
        ],
        notable=shown,
        silent=[node for node in reports if node not in told],
    )


def _notable_request(node: NodeId, request: NodeNotableRequest, now_ms: int) -> NotableRequest:
    try:
        receipt = json.loads(encode_receipt(decode_receipt(request.receipt)))
    except CodecError:
        receipt = {}
    at_ms = now_ms - request.age_ms
    return NotableRequest(
        *request.name, node, at_ms, request.kind, request.took_ms, request.error, receipt
    )
