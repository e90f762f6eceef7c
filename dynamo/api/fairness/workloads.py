"""Workloads, which are the units between which a node is shared, and their requests. Pure.

A workload is a bucket, a kind of request and, if logins are enabled, a verified user. The client's
address is not part of it, because all clients of a proxy have the same one.
"""

import enum
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, TypeAlias

from msgspec import Struct, field

from dynamo.core.buckets.property_audit import describe_bucket
from dynamo.core.ids import Bucket

SEAT_BYTES: Final = 16 * 1024
"""A request occupies one seat, and one more for each time that its value has this size."""


WINDOW_MIN: Final = 64
"""Each workload may always occupy this many seats, or run one request of any size."""

_SHOWN_BYTES_MAX: Final = 100


class RequestKind(enum.StrEnum):
    """What a request costs, and therefore how it is scheduled."""

    SMALL = "small"
    LARGE = "large"
    MULTI_KEY = "multi-key"
    BUCKET_WIDE = "bucket-wide"  # listings, queries and properties; the work budget paces them
    OPERATOR = "operator"  # health checks, metrics and everything under /admin


# Looking up a member of an enum is slow, and every request is classified.
SMALL: Final = RequestKind.SMALL
LARGE: Final = RequestKind.LARGE
MULTI_KEY: Final = RequestKind.MULTI_KEY
BUCKET_WIDE: Final = RequestKind.BUCKET_WIDE
OPERATOR: Final = RequestKind.OPERATOR

WorkloadName: TypeAlias = tuple[RequestKind, bytes, bytes, str]
"""The kind, bucket type, bucket and user. The last three are empty if they are not known."""


class WorkloadState(Struct, eq=False):
    """The requests of one workload on one node.

    Attributes:
        in_flight: the total `AdmissionTicket.weight` of its requests, including those that are
            waiting.
        requests: the number of these requests.
        seats: the seats that its requests occupy.
        window: how many seats it may occupy while another workload is active.
        seated: the tickets that occupy seats.
        waiting: the tickets that are waiting for seats, oldest first.
        active_beats: for how many more beats other workloads must make room for this one.
        last_beat: the beat of its most recent request.
    """

    name: WorkloadName
    kind: RequestKind
    window: int
    in_flight: int = 0
    requests: int = 0
    seats: int = 0
    seated: dict["AdmissionTicket", None] = field(default_factory=dict)
    waiting: OrderedDict["AdmissionTicket", Callable[[], None]] = field(default_factory=OrderedDict)
    active_beats: int = 0
    last_beat: int = 0


class AdmissionTicket(Struct, eq=False):
    """One admitted request.

    Attributes:
        seats: the seats that it occupies or is waiting for; 0 if it needs none, or not yet.
        weight: how many requests it counts as; 0 once it has finished.
        may_start: it has been given its seats, or needs none.
        size_bytes: the size of all values of a multi-key write.
        seated_s: the time of the last beat before it was given its seats.
        expires_s: when it loses its seats, even if it is still running.
        queued_s: when it began to wait.
        has_waited_for_memory: it has already been reported as delayed for that reason.
        due_s: from this time, it is not delayed any further.
        small_requests_before: how many small requests the node had admitted when it was seated.
    """

    workload: WorkloadState
    seats: int
    is_write: bool
    weight: int = 1
    may_start: bool = True
    size_bytes: int = 0
    seated_s: float = 0.0
    expires_s: float = 0.0
    queued_s: float = 0.0
    has_waited_for_memory: bool = False
    due_s: float = float("inf")
    small_requests_before: int = 0


def describe_workload(name: WorkloadName) -> str:
    """A workload's name for messages, such as "large requests to bucket default/photos"."""
    kind, bucket_type, bucket, user = name
    text = f"{kind} requests"
    if user:
        text += f" of user {user!a}"
    if bucket:
        shown = Bucket(bucket_type[:_SHOWN_BYTES_MAX], bucket[:_SHOWN_BYTES_MAX])
        return f"{text} to {describe_bucket(shown)}"
    return text if kind is OPERATOR else f"{text} to other buckets"
