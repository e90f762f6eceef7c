"""The state of each node and of the cluster, as input for the health verdict."""

from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.reports.fields import Amount, Whole
from dynamo.core.reports.local_copies import KeptHints
from dynamo.core.reports.regions import Regions
from dynamo.core.reports.tombstones import ExpiredKeys

State = Literal["waiting", "joining", "receiving", "member", "leaving", "gateway"]

RECENT_MIN = 5
"""How many minutes a failure stays in the report."""

CURRENT_S: Final = 10
"""For how many seconds a failure affects the health verdict."""

FREE_BYTES_MIN: Final = 16 * 2**20
"""The free space below which a disk counts as full.

A small store is exempt while more than a sixteenth of its space is free.
"""


class EventCounts(Struct, frozen=True, kw_only=True):
    """What a node counted in some period, by the names of its metrics.

    Attributes:
        http_shed: requests refused for overload; they are not among the gets and puts.
    """

    node_gets: Whole = 0
    node_puts: Whole = 0
    reads_unmet: Whole = 0
    writes_unmet: Whole = 0
    http_shed: Whole = 0
    commits_failed: Whole = 0
    hints_refused: Whole = 0
    corrupted_records: Whole = 0
    redis_errors_unsupported: Whole = 0
    redis_errors_noperm: Whole = 0

    @property
    def refused_commands(self) -> int:
        """The number of Redis commands refused as unsupported, or because the user had no grant."""
        return self.redis_errors_unsupported + self.redis_errors_noperm

    @property
    def failed_requests(self) -> int:
        """Requests that failed or were refused."""
        return self.reads_unmet + self.writes_unmet + self.http_shed

    @property
    def requests(self) -> int:
        """The number of all requests.

        It is at least `failed_requests`, since a write can fail before it is counted as a put.
        """
        return max(self.node_gets + self.node_puts + self.http_shed, self.failed_requests)


class Latencies(Struct, frozen=True, kw_only=True):
    """Request latency percentiles over the last 30 to 60 seconds; 0 without requests."""

    get_p50_ms: Amount = 0
    get_p99_ms: Amount = 0
    put_p50_ms: Amount = 0
    put_p99_ms: Amount = 0


class LocalHealthReport(Struct, frozen=True, kw_only=True):
    """A node's report on its own health.

    Attributes:
        uptime_s: the time since the process started; null if the node runs version 0.1.0.
        unreached: the members that it cannot reach.
        recent: counts of the last five minutes, or since its start.
        current: counts of the last ten seconds; null before 0.6.0.
        requests_s: requests a second in the last minute.
        cpu_cores: how much of one core its process used in the last minute; null before 0.3.0.
        memory_bytes: resident memory, without the cached pages of its data; null before 0.3.0.
        keys: the number of keys on the node, without tombstones; null while it counts them, and
            from version 0.1.0.
        held_bytes: the size of its data.
        room_bytes: the free space for more data.
        stalled_s: a lower bound on how long a disk flush takes; 0 if no write waits for one.
        refills: it lost its disk and does not have all its data back.
        refill_bytes_per_s: how fast that data arrives; 0 if none does, and before 0.4.0.
        refill_left_s: the estimated time until the refill is complete; null if unknown.
        is_empty: it surely holds no key.
        has_redis_use: it holds a Redis key, or has had a Redis client; null before 0.5.0.
        keys_repaired: the keys fixed by read repair and anti-entropy since the node started.
        evicted_keys: the keys deleted to free space since the node started; null before 0.4.0.
        hidden_writes: the concurrent writes that it has counted for `/admin/hidden-writes`; null
            before 0.6.0.
        pacing_rate: units of background work that it allows a second.
        serves: it takes requests of clients; not while it starts or stops.
        is_level_due: it has founded the cluster, and is about to raise the feature level.
        duplicates: the node ids that it saw used by a second process, each with that process's
            address.
        strangers: members at whose address it met a node of another cluster.
        rivals: nodes that it met in the last hour from the other side of a network split, in which
            each side had removed nodes of the other.
        awaited: the nodes that it still has to reach, as a check against a rolled-back disk, before
            it votes on placements and is refilled.
        clock_error_s: how far its wall clock is from that of the majority.
        is_unprotected: other machines reach a port of it that needs no login or certificate.
        certificate_left_s: the time until the node's first certificate expires; negative
            afterwards, and null without a certificate.
        certificate_is_refused: its new certificate files are not usable.
        regions: the other regions, as it alone sees them.
    """

    uptime_s: int | None = None
    unreached: Sequence[NodeId] = ()
    recent: EventCounts = EventCounts()
    current: EventCounts | None = None
    requests_s: Amount = 0
    latencies: Latencies = Latencies()
    cpu_cores: Amount | None = None
    memory_bytes: Whole | None = None
    keys: Whole | None = None
    held_bytes: Whole
    room_bytes: Whole
    stalled_s: Amount = 0
    hints: Sequence[KeptHints] = ()
    refills: bool = False
    refill_bytes_per_s: Whole = 0
    refill_left_s: Whole | None = None
    is_empty: bool = False
    has_redis_use: bool | None = None
    keys_repaired: Whole = 0
    evicted_keys: Whole | None = None
    hidden_writes: Whole | None = None
    pacing_rate: Amount = 0
    serves: bool = True
    is_level_due: bool = False
    duplicates: Mapping[NodeId, str] = {}
    strangers: Sequence[NodeId] = ()
    rivals: Sequence[NodeId] = ()
    awaited: Sequence[NodeId] = ()
    expired: ExpiredKeys = ExpiredKeys()
    clock_error_s: Amount = 0
    is_unprotected: bool = False
    certificate_left_s: int | None = None
    certificate_is_refused: bool = False
    regions: Regions = Regions()

    @property
    def current_counts(self) -> EventCounts:
        """The event counts of the last ten seconds.

        Releases before 0.6.0 do not report them, so those of the last five minutes are returned.
        """
        return self.recent if self.current is None else self.current

    @property
    def is_full(self) -> bool:
        """Whether the node has too little free disk space to accept writes reliably."""
        return self.room_bytes < FREE_BYTES_MIN and self.held_bytes >= 15 * self.room_bytes


class NodeHealth(Struct, frozen=True, kw_only=True):
    """One member, as the asked node sees it.

    Attributes:
        state: `waiting` to be taken in, `joining` until it serves a partition, `receiving` while it
            copies more, `leaving`, a `gateway` without partitions, or just `member`.
        is_lagging: its disk or network is far slower than most, so others coordinate its keys.
        machine: the machine that the node shares with other nodes; empty if it shares none.
        partitions: the number of partitions of which the node serves a replica.
        away_since_ms: since when the asked node has not reached it.
        answer_ms: the shortest time that it took to answer lately.
        duplicate: where a second process runs under its name.
        version: the node's software version; null without a connection to it.
        vitals: its own health report; null if it did not answer.
    """

    node: NodeId
    state: State = "member"
    opinion: str = "up"
    is_lagging: bool = False
    zone: str = ""
    machine: str = ""
    http: str = ""
    partitions: int = 0
    away_since_ms: int | None = None
    answer_ms: float | None = None
    duplicate: str | None = None
    version: str | None = None
    vitals: LocalHealthReport | None = None


class MoveSummary(Struct, frozen=True, kw_only=True):
    """The move of partitions that is under way.

    Attributes:
        partitions: how many move.
        waits: the nodes that hold it up, each with the reason.
        lacks_majority: too few members can be reached to decide the next placement.
    """

    partitions: int = 0
    waits: Mapping[NodeId, str] = {}
    lacks_majority: bool = False


ReplicaSets = Mapping[frozenset[NodeId], int]
"""The sets of nodes that serve partitions, and how many partitions each set serves."""


class Quorums(NamedTuple):
    """A bucket's default read and write quorums."""

    read: ReadQuorum
    write: WriteQuorum


class ClusterHealthInput(Struct, frozen=True, kw_only=True):
    """The input of the health verdict: the nodes' reports, replica sets and quorums.

    Attributes:
        me: the node that asked the others.
        nodes: the members that are not removed.
        n_val: the default `n_val`.
        replica_sets: the replica sets for each `n_val` in use.
        quorums: the quorums in use, each with the bucket types and buckets that have them.
    """

    me: NodeId
    nodes: Sequence[NodeHealth]
    n_val: int
    replica_sets: Mapping[int, ReplicaSets]
    quorums: Mapping[Quorums, Sequence[str]]
    moving: MoveSummary = MoveSummary()
