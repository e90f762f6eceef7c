"""The reasons why a request of any kind leaves its batch and takes the slow path."""

import enum


class FallbackReason(enum.Enum):
    """Why a key falls back to the slow path. Each has a counter with this help text."""

    TRACE = "a request trace (receipt) was requested"
    CONTEXT = "a session token or context required additional reads"
    EXPIRY = "an expired value had to be confirmed by reading all primaries"
    CLAIM = "a conditional write, such as SET NX, had to be confirmed"
    TERM = "they needed a new coordinator, a Paxos promise or an ordered read"
    LARGE = "the value was large, or a replica could not return it in a batch"
    CHUNKS = "a large collection needed a hint or missing chunks, or was slow to read"
    DISK = "the local copy could not be read immediately, or the disk was nearly full"
    PLACEMENT = "too few primaries were reachable, or their coordinator was changing"
    HINTS = "the hints for the local copy did not arrive in time"
    DIFFER = "the replicas differed"
    LATE = "a replica was slow to reply, or the request timed out"
    FAILED = "a node rejected the request or failed"
