"""The recording of a run: plain data from which results and reports can be recomputed.

A *run* is one experiment, matrix or soak test with one seed. It consists of one or more *trials*,
each with its own cluster. All times are seconds since the start of the trial, on a single monotonic
clock. In files a trial is called a `take`, so that older recordings still load and existing
programs can still read them.

    RUN/run.json                 RunMetadata
    RUN/TRIAL/take.json          TrialMetadata: named events, faults, placements, probes
    RUN/TRIAL/history.jsonl      Operation, one per line, in the order in which they returned
    RUN/TRIAL/samples.jsonl      ClusterSample, one per line
    RUN/TRIAL/final.jsonl        ReplicaState, one per line: the final state of every node
    RUN/TRIAL/reads.jsonl        Operation, one per line: final reads of every key on every node
    RUN/TRIAL/lists.jsonl        KeyList, one per line
    RUN/TRIAL/copies.jsonl       KeyHolders, one per line
    RUN/TRIAL/nodes/n1/...       logs and settings of the nodes
"""

import enum
from collections.abc import Iterable, Iterator, Mapping
from operator import attrgetter
from pathlib import Path
from typing import Literal, TypeVar

import msgspec

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.errors import RecordingError

LATE = "sent late, at most, s"
"""The key in `TrialMetadata.figures` for the longest delay in sending a scheduled request."""

OVERFULL = "the lab had too many requests under way"
"""The error of a scheduled request that the lab could not send. It is not the store's fault."""

CONDITION_FAILED = 412
"""The HTTP status of a conditional write that was rejected because its condition did not hold."""


class RequestOutcome(enum.StrEnum):
    """Whether a request took effect, as far as its client can tell."""

    OK = "ok"
    FAIL = "fail"
    """Definitely not applied, and never will be."""

    INFO = "info"
    """Unknown: it may have been applied, or may still be applied later."""


class Action(enum.StrEnum):
    """What a client did."""

    GET = "get"
    PUT = "put"
    DELETE = "delete"


class StoreKind(enum.StrEnum):
    """What a trial runs against."""

    CLUSTER = "cluster"
    REGIONS = "regions"
    """Linked clusters. Each node's name is prefixed with its region, as in `eu.n1`."""

    REDIS = "redis"
    """Redis or Valkey: a primary, its replicas, and a Sentinel for each."""


def region_of(node: str) -> str:
    """`eu` for `eu.n1`; "" for a node of a single cluster."""
    return node.rpartition(".")[0]


def qualified_node_name(region: str, node_id: str) -> str:
    """The lab's name for a node that its own cluster calls `node_id`."""
    return f"{region}.{node_id}" if region else node_id


class Operation(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One client request and its outcome.

    Attributes:
        index: unique in the trial; operations are numbered as they are invoked.
        workload: the workload that it belongs to, e.g. `set-add`.
        mode: the name of its `ConsistencyMode`.
        client: the client that sent it. A client has one operation in flight per bucket.
        side: the client's side of the network partition: `A`, `B`, ... or `roaming` (uses all
            nodes).
        node: the node that it was sent to.
        bucket: the bucket of the requested object.
        key: its key.
        intended_s: when it was scheduled to be sent. Latency is measured from this time (open
            loop).
        invoked_s: when it was sent.
        returned_s: when its outcome was known.
        status: the HTTP status; None if no response arrived.
        error: the error message, if the outcome is not `ok`.
        acks: replicas known to hold a write that failed or is unknown.
        written: the text that a PUT stored; for a DELETE, a unique label that equals no value.
        based_on: index of the operation whose context was sent along; None for a blind write.
        shown: the values that a successful request returned; a PUT or DELETE may return the values
            after it. `()` if the key had none, and None if the response does not include them.
        shown_deleted: the response's context covers a delete, because the key had a tombstone.
        note: an experiment's own remark, e.g. `preload`, `final`, `lag_ms=5`.
    """

    index: int
    workload: str
    mode: str
    client: str
    side: str
    node: str
    action: Action
    bucket: str
    key: str
    intended_s: float
    invoked_s: float
    returned_s: float
    outcome: RequestOutcome
    status: int | None = None
    error: str | None = None
    acks: int | None = None
    written: str | None = None
    based_on: int | None = None
    shown: tuple[str, ...] | None = None
    shown_deleted: bool = False
    note: str = ""

    @property
    def bucket_and_key(self) -> tuple[str, str]:
        """Bucket and key."""
        return self.bucket, self.key

    @property
    def short_label(self) -> str:
        """Such as `write #12 of k7 through n1`; 12 is its index."""
        noun = {Action.GET: "read", Action.PUT: "write"}.get(self.action, self.action)
        return f"{noun} #{self.index} of {self.key} through {self.node}"

    @property
    def label(self) -> str:
        """The short label, and when it was sent."""
        return f"{self.short_label} at {self.invoked_s:.3f} s"

    @property
    def is_write(self) -> bool:
        """Whether it is a PUT or a DELETE."""
        return self.action is not Action.GET

    @property
    def was_sent(self) -> bool:
        """Whether it left the lab. Otherwise, it says nothing about the store."""
        return self.error != OVERFULL

    @property
    def is_answered(self) -> bool:
        """Whether it succeeded, or was correctly rejected because its condition did not hold."""
        return self.outcome is RequestOutcome.OK or self.status == CONDITION_FAILED

    @property
    def latency_s(self) -> float:
        """The time from when the request was scheduled to be sent until it returned."""
        return self.returned_s - self.intended_s


class KeyList(msgspec.Struct, frozen=True, kw_only=True):
    """A complete listing of a bucket's keys from `node`. `is_query` if it came from an index."""

    node: str
    bucket: str
    invoked_s: float
    returned_s: float
    keys: tuple[str, ...]
    is_query: bool = False


class KeyHolders(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes that stored a key, each asked directly between `from_s` and `until_s`.

    Attributes:
        holders: nodes with a copy.
        hinted: nodes with a hint.
        silent: nodes that did not respond, and so may have either.
    """

    bucket: str
    key: str
    from_s: float
    until_s: float
    holders: tuple[str, ...]
    hinted: tuple[str, ...] = ()
    silent: tuple[str, ...] = ()

    @property
    def bucket_and_key(self) -> tuple[str, str]:
        """Bucket and key."""
        return self.bucket, self.key


class TimeBounds(msgspec.Struct, frozen=True, kw_only=True):
    """The two instants between which a change took effect."""

    from_s: float
    until_s: float


class RecordedFault(msgspec.Struct, frozen=True, kw_only=True, rename={"description": "said"}):
    """A fault as it happened.

    Attributes:
        kind: `cut`, `latency`, `bandwidth`, `torn`, `reset`, `kill`, `pause`, `wipe`, `clock`,
            `full`, `slow-disk`, `loss`.
        description: in words, for a legend: `n1 n2 | n3 n4 n5, refused`.
        targets: what it hit: nodes `n1`, links `n1>n2`, `c1>n2`, or directions `n1->n2 (requests)`.
        began: when it took effect.
        ended: when it ended; None if it lasted until the end of the trial.
    """

    kind: str
    description: str
    targets: tuple[str, ...]
    began: TimeBounds
    ended: TimeBounds | None = None


class TrialEvent(msgspec.Struct, frozen=True, kw_only=True):
    """A named moment of a trial, also called a mark.

    The usual names are `warm` (the load begins), `broken` (a fault has begun), `detected` (all
    nodes have noticed it), `settled` (they have had time to route around it), `healed` (all faults
    have ended), `quiet` (the load has ended), `converged` (the replicas were identical after the
    load), `ordered` (a membership change is requested) and `moved` (its rebalancing has ended).
    """

    name: str
    at_s: float


class RecoveryOutcome(enum.StrEnum):
    """How the observation of a recovery ended."""

    CONVERGED = "converged"
    INTERRUPTED = "interrupted"
    """Another fault cut off a replica before the replicas had converged."""

    NOT_CONVERGED = "not converged"
    """The time ran out. Only `Recovery.behind_s` tells whether a replica was still behind."""


class Recovery(msgspec.Struct, frozen=True, kw_only=True):
    """How one bucket recovered from one fault.

    The bucket has converged once every primary holds, or has superseded, every version that any
    node held for its keys when the fault ended.

    Attributes:
        mode: the name of the bucket's `ConsistencyMode`.
        healed_s: when the fault ended.
        behind_s: when a primary was last seen to lack such a version; `healed_s` if none was.
        until_s: when all primaries had been seen to be up to date, or the observation ended.
        keys: how many keys the bucket has.
        watched: how many of them were observed.
    """

    mode: str
    bucket: str
    outcome: RecoveryOutcome
    healed_s: float
    behind_s: float
    until_s: float
    keys: int
    watched: int


class ClusterSample(msgspec.Struct, frozen=True, kw_only=True):
    """The state of all nodes at one moment, read directly and not through the proxies.

    Attributes:
        nodes: for each node that responded, its metrics by their `/stats` names, and `up`: how many
            members it considers up, itself included.
        states: what each node's process is doing: `serving`, `paused`, `stopped`, `died`.
        watched: how many keys have their replicas compared.
        divergent: how many of these differ between their primaries; None if that is not known.
        link_bytes: bytes of replies that reached the source of each link since the trial began.
    """

    at_s: float
    nodes: Mapping[str, Mapping[str, float]]
    states: Mapping[str, str] = {}
    watched: int = 0
    divergent: int | None = None
    link_bytes: Mapping[str, int] = {}

    @property
    def silent_nodes(self) -> list[str]:
        """The serving nodes that did not respond, so that a sum over all nodes is not known."""
        serving = (node for node, state in self.states.items() if state == "serving")
        return [node for node in serving if node not in self.nodes]


class KeyPlacement(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes that are responsible for one key, according to the ring of the cluster under test.

    Attributes:
        primaries: its N primaries, in order.
        stand_ins: the fallback nodes that replace unavailable primaries, in order.
    """

    bucket: str
    key: str
    primaries: tuple[str, ...]
    stand_ins: tuple[str, ...]


class StoredSibling(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One sibling that a node holds.

    Attributes:
        text: the stored text; "" for a tombstone.
        deleted: it is a tombstone.
        modified_at_ms: the timestamp assigned by the coordinator.
    """

    text: str
    deleted: bool = False
    modified_at_ms: int = 0


class ReplicaState(msgspec.Struct, frozen=True, kw_only=True):
    """One node's final state of one object, read directly without a quorum.

    Attributes:
        primary: whether the node is one of the object's primaries.
        digest: a hash of the values and context, so equal digests mean equal states. None if the
            node holds nothing.
        hinted_for: the nodes for which it still holds a hint for this object.
    """

    node: str
    bucket: str
    key: str
    primary: bool
    digest: str | None
    values: tuple[StoredSibling, ...] = ()
    hinted_for: tuple[str, ...] = ()


class SelfTestResult(msgspec.Struct, frozen=True, kw_only=True, rename={"description": "said"}):
    """The result of a self-test of the lab's own tools, such as whether a cut really cuts.

    Attributes:
        description: what was expected, and what was seen.
    """

    name: str
    passed: bool
    description: str


class TrialMetadata(msgspec.Struct, frozen=True, kw_only=True):
    """A trial's metadata: everything but its operations, samples and final states.

    Attributes:
        title: what distinguishes it from the run's other trials, in words.
        cut: how links were cut: `refuse`, `drop`, `stall`; "" if none was.
        repeated: why an earlier attempt was discarded; "" if there was none.
        converged_after_s: from `healed` (or `quiet`, if later) until all watched replicas were
            equal and no hint was left, without a read; None if that was not seen.
        convergence_s_max: how long that may take.
        recoveries: how each bucket recovered from each fault, while the load continued.
        cut_short: why the script stopped early; "" if it finished.
        lab_error: why the lab could not set up the trial, finish it or read its final state;
            "" if it could. This makes the trial INVALID.
        problems: log lines that report a crash, and nodes that exited unexpectedly.
        hints: sums over all nodes: stored, delivered, superseded, expired, held.
        settings: the nodes' settings that differ from the store's defaults.
        figures: further numbers that the lab or the experiment measured, by name.
        load_average: that of the machine's `cores` in the trial's last minute; 0 if not known.
        load_share: the share of the planned load that the lab sent, because the machine was busy.
    """

    name: str
    title: str
    duration_s: float
    nodes: tuple[str, ...]
    modes: tuple[ConsistencyMode, ...]
    store: StoreKind = StoreKind.CLUSTER
    cut: str = ""
    repeated: str = ""
    sides: Mapping[str, tuple[str, ...]] = {}
    marks: tuple[TrialEvent, ...] = ()
    faults: tuple[RecordedFault, ...] = ()
    placements: tuple[KeyPlacement, ...] = ()
    probes: tuple[SelfTestResult, ...] = ()
    converged_after_s: float | None = None
    convergence_s_max: float = 60.0
    recoveries: tuple[Recovery, ...] = ()
    cut_short: str = ""
    lab_error: str = ""
    problems: tuple[str, ...] = ()
    hints: Mapping[str, int] = {}
    settings: Mapping[str, object] = {}
    figures: Mapping[str, float] = {}
    load_average: float = 0.0
    cores: int = 1
    load_share: float = 1.0

    def event_time_s(self, name: str) -> float | None:
        """The time of the last `TrialEvent` with this name; None if there is none."""
        return next((mark.at_s for mark in reversed(self.marks) if mark.name == name), None)


class Trial(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that was recorded of one trial.

    Attributes:
        operations: in the order of `index`.
        last_reads: final reads of every key through every node, after the faults. They are not part
            of the load, and have indexes of their own; older recordings have none.
        copies: which nodes stored the write-once keys, after the acknowledgement and during a
            rebalance.
    """

    head: TrialMetadata
    operations: tuple[Operation, ...] = ()
    samples: tuple[ClusterSample, ...] = ()
    final: tuple[ReplicaState, ...] = ()
    last_reads: tuple[Operation, ...] = ()
    lists: tuple[KeyList, ...] = ()
    copies: tuple[KeyHolders, ...] = ()

    @property
    def name(self) -> str:
        return self.head.name


class RunMetadata(msgspec.Struct, frozen=True, kw_only=True, rename={"trials": "takes"}):
    """The metadata of one run of an experiment.

    Attributes:
        experiment: its name, e.g. `half-split`.
        command: the shell command that repeats the run.
        started_at: date and time of day, ISO 8601.
        versions: the versions of the store, the lab's tools and Python.
        trials: names of its trials, in order.
        format: incremented when older recordings can no longer be read.
        simulated: it ran in the simulation, and not on real processes.
    """

    experiment: str
    seed: int
    command: str
    started_at: str
    versions: Mapping[str, str]
    trials: tuple[str, ...]
    format: Literal[1] = 1
    simulated: bool = False


class Recording(msgspec.Struct, frozen=True, kw_only=True):
    """A run with all its trials."""

    run: RunMetadata
    trials: tuple[Trial, ...]


_T = TypeVar("_T")


def save_run(directory: Path, run: RunMetadata) -> None:
    """Write a run's metadata to `run.json`."""
    write_file(directory / "run.json", _pretty(run))


def save_trial(directory: Path, trial: Trial) -> None:
    """Write a trial into its run's directory. `take.json` is written last, to mark it complete."""
    own = directory / trial.name
    write_file(
        own / "history.jsonl", _lines(sorted(trial.operations, key=attrgetter("returned_s")))
    )
    write_file(own / "samples.jsonl", _lines(trial.samples))
    write_file(own / "final.jsonl", _lines(trial.final))
    write_file(own / "reads.jsonl", _lines(trial.last_reads))
    write_file(own / "lists.jsonl", _lines(trial.lists))
    write_file(own / "copies.jsonl", _lines(trial.copies))
    write_file(own / "take.json", _pretty(trial.head))


def read_run(directory: Path) -> RunMetadata:
    """Read a run's metadata from `run.json`.

    Raises:
        RecordingError: the file is missing or corrupt.
    """
    return _decoded(directory / "run.json", RunMetadata)


def load_recording(directory: Path) -> Recording:
    """Read a run.

    Raises:
        RecordingError: a file is missing or corrupt.
    """
    run = read_run(directory)
    return Recording(run=run, trials=tuple(_trial(directory / name) for name in run.trials))


def _trial(own: Path) -> Trial:
    def if_recorded(name: str, kind: type[_T]) -> tuple[_T, ...]:
        return tuple(_decoded_lines(own / name, kind)) if (own / name).exists() else ()

    operations = sorted(_decoded_lines(own / "history.jsonl", Operation), key=lambda o: o.index)
    head = _decoded(own / "take.json", TrialMetadata)
    return Trial(
        head=_keep_recorded_mode_names(head, {operation.mode for operation in operations}),
        operations=tuple(operations),
        samples=tuple(_decoded_lines(own / "samples.jsonl", ClusterSample)),
        final=tuple(_decoded_lines(own / "final.jsonl", ReplicaState)),
        last_reads=if_recorded("reads.jsonl", Operation),
        lists=if_recorded("lists.jsonl", KeyList),
        copies=if_recorded("copies.jsonl", KeyHolders),
    )


def _keep_recorded_mode_names(head: TrialMetadata, names: set[str]) -> TrialMetadata:
    """Title each mode as the requests of an older recording name it."""
    unknown = names - {mode.name for mode in head.modes}
    modes = tuple(
        mode.with_title(mode.short_name) if mode.short_name in unknown else mode
        for mode in head.modes
    )
    return msgspec.structs.replace(head, modes=modes)


def _pretty(value: object) -> bytes:
    return msgspec.json.format(msgspec.json.encode(value), indent=1) + b"\n"


def _lines(values: Iterable[object]) -> bytes:
    return msgspec.json.Encoder().encode_lines(values)


def write_file(path: Path, content: bytes) -> None:
    """Write a file, creating its directory if necessary. Raises `RecordingError` on failure."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        partial = path.with_name(f"{path.name}.partial")  # a failure keeps the earlier report
        partial.write_bytes(content)
        partial.replace(path)
    except OSError as error:
        raise RecordingError(f"cannot write {path}: {error.strerror}") from error


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise RecordingError(f"cannot read {path}: {error.strerror}") from error


def _decoded(path: Path, kind: type[_T]) -> _T:
    try:
        return msgspec.json.decode(_read(path), type=kind)
    except msgspec.MsgspecError as error:
        raise RecordingError(f"{path} is not a valid lab recording: {error}") from error


def _decoded_lines(path: Path, kind: type[_T]) -> Iterator[_T]:
    decoder = msgspec.json.Decoder(kind)
    for number, line in enumerate(_read(path).splitlines(), start=1):
        try:
            yield decoder.decode(line)
        except msgspec.MsgspecError as error:
            raise RecordingError(f"line {number} of {path} is corrupt: {error}") from error
