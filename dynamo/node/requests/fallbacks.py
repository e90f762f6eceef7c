"""The reasons why a request of any kind leaves its batch and takes the slow path."""

import enum


class FallbackReason(enum.Enum):
    """Why a key falls back to the slow path. Each has a counter with this help text."""

    TRACE = "a receipt was asked for"
    CONTEXT = "a session token or a context needed more than the usual read"
    EXPIRY = "an expired value had to be settled by a read of all primaries"
    CLAIM = "a conditional write, such as SET NX, had to be confirmed"
    TERM = "this node had to become their coordinator, or to store a promise"
    LARGE = "the value is large, or a replica could not show it with others"
    CHUNKS = "a read of a large collection was long, or its chunks were not at hand"
    DISK = "the local copy could not be read at once, or the disk is nearly full"
    PLACEMENT = "a primary is down, the partition moves, or machines are counted"
    DIFFER = "the replicas differ"
    LATE = "a replica was late, or the time was up"
    FAILED = "a node refused or failed"
