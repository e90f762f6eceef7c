"""The features that need a minimum cluster level (`cluster/levels.py`).

Each message and each storage format declares its own minimum level, and is not listed here.
"""

import enum


@enum.unique
class Feature(enum.Enum):
    """A feature: the level that introduces it, and its name in error messages."""

    DATA_TYPES = 2, "a data type"
    EXPIRY = 2, "expiry"
    MACHINES = 2, "a weight of 0"  # this feature also covers several nodes on one machine
    REDIS = 2, "the Redis protocol"
    SESSION_TOKENS = 2, "a session token"
    USERS = 2, "a user"

    MERGED_EXPIRY = 3, "an expiry that survives concurrent updates"
    QUERIES = 3, "a query"
    REGIONS = 3, "a region"
    SCRIPTS = 3, "a script"
    SENTINEL = 3, "Sentinel"
    SORTED_SETS = 3, "a sorted set"

    BLOCKING_POPS = 4, "a blocking pop"
    EXACT_RESETS = 4, "a reset that preserves concurrent increments"
    FLUSH = 4, "flushing a bucket"
    LARGE_COLLECTIONS = 4, "a large collection"
    ORDERING = 4, "an ordered update"
    PUBSUB = 4, "pub/sub"
    REGIONAL_TOKENS = 4, "a region-aware session token"
    WINNING_DELETES = 4, "`--deletes win`"

    BOUND_CONTEXTS = 5, "a key-bound context"
    COMPRESSION = 5, "a compressed value"
    GROUPED_UPDATES = 5, "a multi-command update"
    LARGE_COLLECTION_HINTS = 5, "hinted handoff of a large collection"
    FLUSH_WITHOUT_REPLAY = 5, "a flush that never replays ordered updates"
    RENAME_CHECKS_SOURCE = 5, "a RENAME that deletes only what it has copied"
    COMPACT_RECORDS = 5, "the compact record format"
    UNVERIFIED_KEYS = 5, "a stored list of replaced records"
    LINEARIZABLE_RESTORES = 5, "a linearizable restore"

    CONDITIONS_AT_ONE_NODE = 6, "a serialized conditional write"
    CONSISTENT_BUCKETS = 6, "a consistent bucket"
    STORED_TREES = 6, "a stored hash tree"

    SETTLED_READS = 7, "a linearizable read that needs no disk space"

    KEPT_ACTORS = 8, "an actor that survives a planned restart"
    LONG_HISTORY = 8, "a long metadata history"
    RETRYABLE_WRITES = 8, "a retryable write"
    SHARED_GRACE = 8, "a grace period that spans forwarding"

    PREFERRED_ACKS = 9, "a forwarded write that can do without the built-in `dw`"

    LANES = 10, "an aligned placement"
    MACHINE_QUORUMS = 10, "a quorum that counts machines"

    WATCHES = 12, "a watch"

    KEPT_WRITES = 13, "a default bucket that keeps every write"

    def __init__(self, level: int, title: str) -> None:
        self.level = level
        self.title = title
