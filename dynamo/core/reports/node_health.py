"""The state of each node and of the cluster, as input for the health verdict."""

from collections.abc import Mapping, Sequence
from typing import Final, Literal, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from dynamo.core.ids import NodeId
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.reports.fields import Amount, Whole
from dynamo.core.reports.local_copies import KeptHints
from dynamo.core.reports.regions import Regions
from dynamo.core.reports.slow_links import SlowLink
from dynamo.core.reports.tombstones import ExpiredKeys

State = Literal["waiting", "joining", "receiving", "member", "leaving", "gateway"]

RESTARTS_KEPT_H: Final = 24

RECENT_MIN = 5
"""How many minutes a failure stays in the report."""

CURRENT_S: Final = 10
"""For how many seconds a failure affects the health verdict, unless the node recovers sooner."""

NOTABLE_DELAY_MS: Final = 100
"""The disk delay or round-trip time above which a disk or link is reported as slow."""

FREE_BYTES_MIN: Final = 16 * 2**20
"""The free space below which a disk counts as full.

A small store is exempt while more than a sixteenth of its space is free.
"""


class EventCounts(Struct, frozen=True, kw_only=True):
    """A node's event counts over a period. The fields are named after the node's metrics.

    Attributes:
        http_shed: The number of requests rejected because of overload. These are not counted as
            gets or puts.
        coord_redirs: The number of writes forwarded to a primary.
        server_errors: The number of requests that received a 5xx response or its Redis
            equivalent, excluding `http_shed`.
        http_failures: The number of internal errors over HTTP.
        redis_data_commands: The number of Redis commands on keys.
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
    coord_redirs: Whole = 0
    server_errors: Whole = 0
    http_failures: Whole = 0
    redis_data_commands: Whole = 0

    @property
    def quorum_failures(self) -> int:
        """The number of reads and writes that missed their quorum or timed out."""
        return self.reads_unmet + self.writes_unmet

    @property
    def other_failures(self) -> int:
        """The number of server errors that quorum failures do not account for."""
        return max(self.server_errors - self.quorum_failures, 0)

    @property
    def refused_commands(self) -> int:
        """The number of Redis commands refused as unsupported, or because the user had no grant."""
        return self.redis_errors_unsupported + self.redis_errors_noperm

    @property
    def failed_requests(self) -> int:
        """Requests that failed or were refused."""
        return self.quorum_failures + self.other_failures + self.http_shed

    @property
    def outage_failures(self) -> int:
        """The number of failures of the kinds that unreachable peers cause."""
        return self.quorum_failures + self.hints_refused

    def without_outage_failures(self) -> "EventCounts":
        """These counts, excluding `outage_failures`."""
        return replace(
            self, reads_unmet=0, writes_unmet=0, server_errors=self.other_failures, hints_refused=0
        )

    @property
    def requests(self) -> int:
        """The number of all requests.

        It is at least `failed_requests`, since a write can fail before it is counted as a put.
        """
        rejected = self.http_shed + self.other_failures
        return max(self.node_gets + self.node_puts + rejected, self.failed_requests)


class Latencies(Struct, frozen=True, kw_only=True):
    """Request latency percentiles for the last 30 to 60 seconds, or 0 if there were no requests."""

    get_p50_ms: Amount = 0
    get_p99_ms: Amount = 0
    put_p50_ms: Amount = 0
    put_p99_ms: Amount = 0


class LocalHealthReport(Struct, frozen=True, kw_only=True):
    """A node's report on its own health.

    Attributes:
        uptime_s: The time since the process started.
        unplanned_restarts: The number of restarts after a crash, kill or fatal error in the last
            24 hours, up to 1,000.
        unplanned_restart_age_s: The time since the latest of them, or 0 if there was none.
        unreached: The members that the node cannot reach.
        recent: Event counts for the last five minutes, or since startup if that is more recent.
        current: Event counts for the last ten seconds.
        has_recovered: Whether the unmet quorums and rejected hints in `current` have ended: the
            node has since reconnected to all of its peers, and they have not recurred.
        requests_s: Requests per second over the last minute.
        cpu_cores: The process's CPU usage over the last minute, in cores, or null if unknown.
        available_cores: The number of cores that the process may use, or null if unknown.
        event_loop_lag_ms: The median event loop lag over the last 30 seconds, which rises with
            load.
        is_saturated: Whether that lag or a lasting queue shows that the node is short of capacity.
        is_saturated_by_queues: Whether it is saturated only because requests keep queueing.
        memory_bytes: Resident memory, excluding cached data pages, or null if unknown.
        keys: The number of keys on the node, excluding tombstones. Null while the node is counting
            them.
        held_bytes: The size of the node's data.
        room_bytes: The free space available for data.
        stalled_s: A lower bound on the duration of a disk flush, or 0 if no write is waiting for
            one.
        disk_delay_ms: The duration of the latest disk flush or read, whichever is longer.
        slow_round_trips_ms: The round-trip time to each peer for which it stays above 100 ms.
        slow_links: The links whose speed has recently limited this node's transfers.
        refills: Whether the node lost its disk and is still rebuilding its data.
        refill_bytes_per_s: The rebuild's transfer rate. It is 0 if no data is arriving.
        refill_left_s: The estimated time until the rebuild completes, or null if unknown.
        siblings_max: The node setting with this name.
        is_empty: Whether the node is known to store no keys.
        has_redis_use: Whether the node stores a Redis key or has run a command on one in the last
            five minutes, or null if it could not read its store.
        keys_repaired: The number of keys fixed by read repair and anti-entropy since startup.
        evicted_keys: The number of keys evicted to free space since startup.
        hidden_writes: The number of concurrent writes that the node has counted for
            `/admin/hidden-writes`.
        pacing_rate: The current limit on background work, in units per second.
        serves: Whether the node accepts client requests. False during startup and shutdown.
        duplicates: The node IDs that a second process was seen using, each with that process's
            address.
        strangers: The members whose addresses were found to belong to nodes of a different cluster.
        rivals: The nodes encountered in the last hour from the other side of a network partition,
            during which each side removed nodes of the other.
        awaited: The nodes that this node must still contact before it votes on placements and
            rebuilds its data. This check protects against a rolled-back disk.
        clock_error_s: The difference between the node's wall clock and that of the majority.
        is_clock_in_doubt: Whether the node rejects keys with a TTL because of its clock.
        clocks_ahead_s: While the clock is in doubt, the peers that are ahead, and by how much.
        is_unprotected: Whether other machines can reach one of the node's ports without credentials
            or a certificate.
        certificate_left_s: The time until the first of the node's certificates expires. It is
            negative after expiry, and null if there is no certificate.
        certificate_is_refused: Whether the node's new certificate files were rejected as unusable.
        regions: The other regions, as seen by this node alone.
        near_limits: The metadata limits that are at least 80% used, each with the percentage.
        blocked_transactions: The main reasons for which the node can neither finish nor abort
            transactions, each with the number of transactions.
    """

    uptime_s: int = 0
    unplanned_restarts: Whole = 0
    unplanned_restart_age_s: Whole = 0
    unreached: Sequence[NodeId] = ()
    recent: EventCounts = EventCounts()
    current: EventCounts = EventCounts()
    has_recovered: bool = False
    requests_s: Amount = 0
    latencies: Latencies = Latencies()
    cpu_cores: Amount | None = None
    available_cores: Whole | None = None
    event_loop_lag_ms: Amount = 0
    is_saturated: bool = False
    is_saturated_by_queues: bool = False
    memory_bytes: Whole | None = None
    keys: Whole | None = None
    held_bytes: Whole
    room_bytes: Whole
    stalled_s: Amount = 0
    disk_delay_ms: Amount = 0
    slow_round_trips_ms: Mapping[NodeId, Amount] = {}
    slow_links: Sequence[SlowLink] = ()
    hints: Sequence[KeptHints] = ()
    refills: bool = False
    refill_bytes_per_s: Whole = 0
    refill_left_s: Whole | None = None
    is_empty: bool = False
    has_redis_use: bool | None = None
    keys_repaired: Whole = 0
    evicted_keys: Whole = 0
    hidden_writes: Whole = 0
    pacing_rate: Amount = 0
    serves: bool = True
    duplicates: Mapping[NodeId, str] = {}
    strangers: Sequence[NodeId] = ()
    rivals: Sequence[NodeId] = ()
    awaited: Sequence[NodeId] = ()
    expired: ExpiredKeys = ExpiredKeys()
    clock_error_s: Amount = 0
    is_clock_in_doubt: bool = False
    clocks_ahead_s: Mapping[NodeId, Amount] = {}
    is_unprotected: bool = False
    certificate_left_s: int | None = None
    certificate_is_refused: bool = False
    regions: Regions = Regions()
    near_limits: Mapping[str, Whole] = {}
    siblings_max: Whole = 0
    blocked_transactions: Mapping[str, Whole] = {}

    @property
    def current_counts(self) -> EventCounts:
        """The event counts of the last ten seconds, excluding failures that have ended."""
        return self.current.without_outage_failures() if self.has_recovered else self.current

    @property
    def is_full(self) -> bool:
        """Whether the node has too little free disk space to accept writes reliably."""
        return self.room_bytes < FREE_BYTES_MIN and self.held_bytes >= 15 * self.room_bytes


class NodeHealth(Struct, frozen=True, kw_only=True):
    """A member's health, as seen by the responding node.

    Attributes:
        state: One of `waiting` (not admitted yet), `joining` (not serving any partition yet),
            `receiving` (copying additional partitions), `leaving`, `gateway` (stores no partitions)
            or `member`.
        is_lagging: Whether the member's disk or network is much slower than that of most nodes, so
            that other nodes coordinate its keys.
        machine: The machine that the member shares with other nodes, or empty if it does not share
            one.
        partitions: The number of partitions for which the member serves a replica.
        away_since_ms: The time since which the member has been unreachable from the responding
            node.
        answer_ms: The member's shortest recent response time.
        duplicate: The address of a second process that uses the same node ID, if any.
        version: The member's software version, or null if there is no connection to it.
        vitals: The member's own health report, or null if it did not respond.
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
    """A summary of the rebalance in progress.

    Attributes:
        partitions: The number of partitions being transferred.
        waits: The nodes that are blocking the rebalance, each with the reason.
        lacks_majority: Whether too few members are reachable to decide the next placement.
        needs_removal: Whether a plan that declares the unreachable nodes dead would be rejected.
        left_s: The estimated time until the rebalance completes, or null if unknown.
    """

    partitions: int = 0
    waits: Mapping[NodeId, str] = {}
    lacks_majority: bool = False
    needs_removal: bool = False
    left_s: Amount | None = None


ReplicaSets = Mapping[frozenset[NodeId], int]
"""The sets of nodes that serve partitions, and how many partitions each set serves."""


class Quorums(NamedTuple):
    """A bucket's default read and write quorums."""

    read: ReadQuorum
    write: WriteQuorum


class InvalidQuorums(NamedTuple):
    """The default quorums of a bucket or bucket type that exceed its `n_val`.

    Attributes:
        owner: a phrase that names the bucket or bucket type.
        affects_readiness: whether `/ready?quorum=` checks these quorums.
    """

    owner: str
    names: Sequence[str]
    affects_readiness: bool


class ClusterHealthInput(Struct, frozen=True, kw_only=True):
    """The input of the health verdict: the nodes' reports, replica sets and quorums.

    Attributes:
        me: the node that asked the others.
        nodes: the members that are not removed.
        n_val: the default `n_val`.
        replica_sets: the replica sets for each `n_val` in use.
        quorums: the quorums in use, each with the bucket types and buckets that have them.
        quorum_machines_max: see `Placement.quorum_machines_max`.
        invalid_quorums: the bucket types and buckets whose default quorums exceed their `n_val`.
    """

    me: NodeId
    nodes: Sequence[NodeHealth]
    n_val: int
    replica_sets: Mapping[int, ReplicaSets]
    quorums: Mapping[Quorums, Sequence[str]]
    moving: MoveSummary = MoveSummary()
    quorum_machines_max: int = 0
    invalid_quorums: Sequence[InvalidQuorums] = ()
