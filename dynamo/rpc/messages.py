"""The messages between nodes, one class each, and the check of those received.

Messages are NamedTuples, not dataclasses, because msgpack writes a tuple as an array without any
conversion, and each client request needs four messages. `unpack` checks the fields that a peer sent
against the types in the class, and raises `ProtocolError` if one differs.

Nested values (siblings, contexts, facts) are bytes in encodings of their own. Code that uses them
decodes and checks them; code that only stores or compares them does not need to.
"""

from typing import Any, NamedTuple, get_type_hints

from dynamo.errors import ProtocolError

PROTOCOL_VERSION = 7

MISSING = b""
"""The encoded state (or clock) of a key that a replica does not hold."""

KEYS_MAX = 64
"""Keys in a batch. More would save little, and the first would wait longer for the last."""

ANY_EPOCH = 0
"""Instead of the epoch of the sender's placement: the answer counts towards no quorum, so a replica
need not know the same placement (`node/peers/epochs.py`)."""


# -- requests ------------------------------------------------------------------------------------


class Heartbeat(NamedTuple):
    """Checks that the peer answers. Answered by `Done`."""


class ReplicaPut(NamedTuple):
    """Merges `state` into the peer's copy of `key`. Answered by `Done` once it is durable.

    Attributes:
        key: encoded key.
        state: encoded siblings.
        stands_in_for: store the state as a hint for this node; "" for the peer's own copy.
        epoch: of the sender's placement.
    """

    key: bytes
    state: bytes
    stands_in_for: str
    epoch: int = ANY_EPOCH


class ReplicaGet(NamedTuple):
    """Reads the peer's copy of `key`. Answered by `Held`, or by `HeldLarge` if that is too large.

    Attributes:
        key: encoded key.
        stands_in_for: read the hint for this node; "" for the peer's own copy.
        version_only: answer with the clock instead of the whole state.
        epoch: of the sender's placement.
    """

    key: bytes
    stands_in_for: str
    version_only: bool
    epoch: int = ANY_EPOCH


class ReplicaPuts(NamedTuple):
    """A `ReplicaPut` for each of several own copies. Answered by `Done`, or by `PutsFailed`."""

    keys: list[bytes]
    states: list[bytes]
    epoch: int


class ReplicaGets(NamedTuple):
    """A `ReplicaGet` for each of several own copies. Answered by `CopiesHeld`."""

    keys: list[bytes]
    version_only: list[bool]
    epoch: int


class ReplicaPutPart(NamedTuple):
    """One part of a state that is too large for one message.

    Answered by `Done`; the last part by the answer to the whole `ReplicaPut`.

    Attributes:
        key: see `ReplicaPut`.
        stands_in_for: see `ReplicaPut`.
        transfer: a number that all parts of the state have in common.
        offset: where the part begins in the encoded state.
        size_bytes: of the whole state.
        data: the part.
        epoch: see `ReplicaPut`.
    """

    key: bytes
    stands_in_for: str
    transfer: int
    offset: int
    size_bytes: int
    data: bytes
    epoch: int = ANY_EPOCH


class ReplicaGetPart(NamedTuple):
    """Reads one part of the peer's large copy of `key`. Answered by `HeldPart`.

    Attributes:
        key: encoded key.
        stands_in_for: see `ReplicaGet`.
        offset: where the part begins in the encoded state.
        epoch: see `ReplicaGet`.
    """

    key: bytes
    stands_in_for: str
    offset: int
    epoch: int = ANY_EPOCH


class ForwardPut(NamedTuple):
    """Asks a primary of `key` to coordinate a write. Answered by `PutDone`.

    Attributes:
        key: encoded key.
        value: encoded value.
        context: encoded context of the client; b"" if it sent none.
        quorum: n, w, pw, dw, node_confirms, sloppy (0 or 1).
        policy: the bucket's conflict policy, a `Conflicts` number.
        return_state: return the state after the write.
        trace: return a receipt.
        epoch: of the sender's placement.
    """

    key: bytes
    value: bytes
    context: bytes
    quorum: list[int]
    policy: int
    return_state: bool
    trace: bool
    epoch: int = ANY_EPOCH


class GossipOffer(NamedTuple):
    """Starts push-pull gossip with the hash of all facts. Answered by `GossipDigest`."""

    view_hash: bytes


class GossipExchange(NamedTuple):
    """Sends facts that the peer lacks and asks for others. Answered by `GossipFacts`.

    Repeated until both books are equal, as one message holds only one piece
    (`core/cluster/facts.py`).

    Attributes:
        facts: encoded facts.
        wanted: names of the facts asked for.
    """

    facts: list[bytes]
    wanted: list[bytes]


class ConfirmType(NamedTuple):
    """Asks the peer to store this bucket type on its disk. Answered by `TypeHeld`.

    Attributes:
        fact: encoded fact.
    """

    fact: bytes


class ListKeys(NamedTuple):
    """Lists the keys that the peer holds of one bucket in one partition. Answered by `KeysPage`.

    Attributes:
        partition: the partition.
        bucket: encoded bucket, the prefix of its keys; b"" for all buckets.
        after: the last encoded key of the previous page; b"" for the first page.
        limit: the most keys to return.
        buckets_only: for each bucket, return only the first live key and the dead keys before it.
            Ignored for hints.
        stands_in_for: list the hints for this node; "" for the peer's own copies.
        policy: a `Conflicts` number; decides which keys are live.
        epoch: of the sender's placement.
    """

    partition: int
    bucket: bytes
    after: bytes
    limit: int
    buckets_only: bool
    stands_in_for: str
    policy: int
    epoch: int = ANY_EPOCH


class ReadTrees(NamedTuple):
    """Reads digests from the peer's hash trees. Answered by `TreeDigests`.

    Attributes:
        n: use the trees of keys with this many replicas.
        partitions: one bit for each partition, partition 0 in the lowest bit of the first byte. The
            trees of these partitions form one tree (`core/merkle.py`).
        nodes: numbers of the tree nodes to read.
        epoch: of the sender's placement.
    """

    n: int
    partitions: bytes
    nodes: list[int]
    epoch: int = ANY_EPOCH


class ListTreeKeys(NamedTuple):
    """Lists the keys below nodes of the peer's hash trees. Answered by `TreeKeys`.

    Attributes:
        n: see `ReadTrees`.
        partitions: see `ReadTrees`.
        nodes: numbers of tree nodes, ascending, none below another.
        after: the last key of the previous page; b"" for the first page.
        limit: the most keys to examine.
        epoch: see `ReadTrees`.
    """

    n: int
    partitions: bytes
    nodes: list[int]
    after: bytes
    limit: int
    epoch: int = ANY_EPOCH


class ReadStates(NamedTuple):
    """Reads the peer's copies of several keys. Answered by `StatesHeld`.

    Attributes:
        keys: encoded keys.
    """

    keys: list[bytes]


class ReadDigests(NamedTuple):
    """Reads the digests of the peer's copies of several keys. Answered by `DigestsHeld`.

    Attributes:
        keys: encoded keys.
    """

    keys: list[bytes]


class ListPartition(NamedTuple):
    """Lists all keys of a partition with their digests. Answered by `PartitionPage`.

    Attributes:
        partition: the partition.
        root: the digest of all that the sender holds of it. If the peer's is equal, it lists none.
        after: `last` of the previous page; b"" for the first page.
        epoch: of the sender's placement.
    """

    partition: int
    root: int
    after: bytes
    epoch: int


class LearnPlacement(NamedTuple):
    """Tells the peer a placement. Answered by `Done` once it uses it or a newer one.

    Attributes:
        fact: encoded fact.
    """

    fact: bytes


class ReadPlacement(NamedTuple):
    """Asks for the placement that the peer uses. Answered by `PlacementHeld`."""


class AskVote(NamedTuple):
    """Asks the peer to vote on the next placement. Answered by `VoteGiven`.

    Attributes:
        epoch: of the current placement.
        number: with `by` the ballot (`core/moves/agreement.py`).
        by: the node that proposes.
        placement: the encoded fact to accept; b"" in the first phase.
    """

    epoch: int
    number: int
    by: str
    placement: bytes


class ReadPlan(NamedTuple):
    """Asks for the changes of a plan, if the peer made it. Answered by `PlanHeld`."""

    plan: str


class ReadProgress(NamedTuple):
    """Asks how far the peer's part in the current move is. Answered by `ProgressMade`."""


class AskReport(NamedTuple):
    """Asks for the peer's part of a report for operators. Answered by `ReportMade`.

    Attributes:
        name: of the report (`node/reports/report_requests.py`).
        key: encoded, if the report is about a key; otherwise empty.
    """

    name: str
    key: bytes


class TombstoneRound(NamedTuple):
    """Reads the peer's clock. Answered by `TombstoneClock` once all earlier writes are durable."""


class TombstonePartitions(NamedTuple):
    """Asks in which of these partitions the peer holds any key. Answered by `HeldPartitions`.

    Attributes:
        partitions: the partitions.
        process: from the peer's `TombstoneClock`.
        since_ms: `clock_ms` from the same message.
    """

    partitions: list[int]
    process: int
    since_ms: int


class TombstoneAsk(NamedTuple):
    """Asks whether the peer has held exactly these states of deleted keys since a moment.

    Answered by `TombstoneStands`.

    Attributes:
        keys: encoded keys.
        digests: digest of each key's state; b"" if the peer should hold nothing.
        process: from the peer's `TombstoneClock`.
        since_ms: `clock_ms` from the same message.
    """

    keys: list[bytes]
    digests: list[bytes]
    process: int
    since_ms: int


class TombstoneCollect(NamedTuple):
    """Asks the peer to forget those deleted keys whose states are exactly these.

    Answered by `TombstonesKept`.

    Attributes:
        keys: encoded keys.
        digests: digest of each key's state.
    """

    keys: list[bytes]
    digests: list[bytes]


# -- replies -------------------------------------------------------------------------------------


class Done(NamedTuple):
    """The request was done; for a write, durably."""


class Held(NamedTuple):
    """A node's copy of a key.

    Attributes:
        data: the encoded state or clock, as asked; `MISSING` if there is none.
        may_lack: the node lost its disk and may lack writes, so the answer does not count towards
            R.
    """

    data: bytes
    may_lack: bool = False


class CopiesHeld(NamedTuple):
    """A node's copies of several keys.

    Attributes:
        data: for each key, as in `Held`.
        skipped: positions of the keys that have to be read with `ReplicaGet` instead: their copies
            are large, unreadable, or may lack writes.
    """

    data: list[bytes]
    skipped: list[int]


class PutsFailed(NamedTuple):
    """The writes at these positions failed, each as in `Failed`. The others are durable."""

    positions: list[int]
    codes: list[int]
    texts: list[str]
    definite: list[bool]


class HeldLarge(NamedTuple):
    """The state is too large for one message: it must be read with `ReplicaGetPart`.

    Attributes:
        size_bytes: the size of the state.
    """

    size_bytes: int


class HeldPart(NamedTuple):
    """One part of an encoded state.

    Attributes:
        data: the part; b"" if the state is shorter than that.
        size_bytes: of the whole state.
        version: a digest of the state's clock; parts belong together if it is the same.
        may_lack: as in `Held`.
    """

    data: bytes
    size_bytes: int
    version: bytes
    may_lack: bool


class PutDone(NamedTuple):
    """The write met its quorum.

    Attributes:
        acks: the number of nodes that have stored it so far.
        state: the state after the write; b"" if not asked for, or too large.
        receipt: JSON (`core/receipts.py`); "" if not asked for.
    """

    acks: int
    state: bytes
    receipt: str


class GossipDigest(NamedTuple):
    """The names and fingerprints of all facts; both empty if the hashes were equal."""

    names: list[bytes]
    versions: list[bytes]


class GossipFacts(NamedTuple):
    """The first of the wanted facts, as many as fit into one message."""

    facts: list[bytes]


class TypeHeld(NamedTuple):
    """The bucket type as a node knows it, and the members it knows at that moment.

    Attributes:
        fact: the newest known fact of this name, encoded; durable if it equals the one sent.
        members: fact names of the records of all nodes that are not removed.
    """

    fact: bytes
    members: list[bytes]


class KeysPage(NamedTuple):
    """One page of encoded keys, in the order of the store.

    Attributes:
        keys: keys with a value that a client can read.
        dead: keys of which the node holds something, but no such value.
        last: the last key examined, to continue after; b"" on the last page.
    """

    keys: list[bytes]
    dead: list[bytes]
    last: bytes


class TreeDigests(NamedTuple):
    """Digests from hash trees.

    Attributes:
        digests: in the order of the requested nodes; empty if `absent` is not.
        absent: requested partitions that this node cannot compare now, because it is not a replica
            or their trees are not loaded. One bit for each partition; b"" if there are none.
        ns: all values of n for which this node holds keys.
    """

    digests: list[int]
    absent: bytes
    ns: list[int]


class TreeKeys(NamedTuple):
    """One page of keys, in the order of the hash trees.

    Attributes:
        keys: encoded keys.
        digests: the digest of each key.
        last: the last key examined, to continue after; b"" on the last page.
    """

    keys: list[bytes]
    digests: list[int]
    last: bytes


class StatesHeld(NamedTuple):
    """A node's copies of the first of the keys asked for, as many as fit into one message.

    Attributes:
        states: encoded; `MISSING` for a key that the node does not hold. Empty if the first one is
            too large, and has to be read with `ReplicaGet`.
        pause_ms: how long to wait before the next request, for the sake of the node's clients.
    """

    states: list[bytes]
    pause_ms: int


class DigestsHeld(NamedTuple):
    """The digests of a node's copies, which are on its disk.

    Attributes:
        digests: for each key asked for; 0 if the node has no readable copy.
    """

    digests: list[int]


class PartitionPage(NamedTuple):
    """One page of the keys of a partition.

    Attributes:
        keys: encoded keys.
        digests: the digest of each key.
        last: the place to continue after; b"" on the last page.
        pause_ms: as in `StatesHeld`.
    """

    keys: list[bytes]
    digests: list[int]
    last: bytes
    pause_ms: int


class PlacementHeld(NamedTuple):
    """The placement that a node uses.

    Attributes:
        fact: encoded fact; b"" if it has none.
    """

    fact: bytes


class VoteGiven(NamedTuple):
    """A vote, which the node has stored.

    Attributes:
        voter: identifies the memory of its votes.
        promised_number: with `promised_by` the highest ballot that it has promised.
        promised_by: see there.
        accepted_number: with `accepted_by` the ballot of the placement that it has accepted; 0 if
            it has accepted none.
        accepted_by: see there.
        placement: the encoded fact that it has accepted.
    """

    voter: bytes
    promised_number: int
    promised_by: str
    accepted_number: int
    accepted_by: str
    placement: bytes


class PlanHeld(NamedTuple):
    """The changes of a plan in JSON (`core/moves/changes.py`); b"" if the node did not make it."""

    changes: bytes


class ProgressMade(NamedTuple):
    """A node's part in the current move, encoded (`core/moves/survey.py`)."""

    progress: bytes


class ReportMade(NamedTuple):
    """A node's part of a report, in JSON."""

    body: bytes


class TombstoneClock(NamedTuple):
    """The clock of a node.

    Attributes:
        members: hash of all member records that it knows.
        process: a number that identifies its process.
        clock_ms: monotonic time; comparable only with other answers of the same process.
    """

    members: bytes
    process: int
    clock_ms: int


class HeldPartitions(NamedTuple):
    """Those of the partitions asked about in which the node holds keys."""

    partitions: list[int]


class TombstoneStands(NamedTuple):
    """A `Standing` for each of the deleted keys asked about."""

    standings: list[int]


class TombstonesKept(NamedTuple):
    """The keys that the node did not forget; the others are durably forgotten.

    Attributes:
        keys: encoded keys.
    """

    keys: list[bytes]


class Closing(NamedTuple):
    """The node stops. Answers no call, and has call id 0; like GOAWAY of HTTP/2.

    Attributes:
        last_call_id: calls up to this one are still answered. Later ones have no effect.
    """

    last_call_id: int


class Failed(NamedTuple):
    """The request failed.

    Attributes:
        code: a `FailureCode` number.
        text: the message for the client.
        what: the quorum that was missed; "" for other failures.
        needed: answers that the quorum needed.
        got: answers that it got.
        definite: nothing was stored anywhere.
        acks: the number of nodes that confirmed a write.
        receipt: JSON (`core/receipts.py`); "" if not asked for.
    """

    code: int
    text: str
    what: str
    needed: int
    got: int
    definite: bool
    acks: int = 0
    receipt: str = ""


Request = (
    Heartbeat
    | ReplicaPut
    | ReplicaGet
    | ReplicaPuts
    | ReplicaGets
    | ReplicaPutPart
    | ReplicaGetPart
    | ForwardPut
    | GossipOffer
    | GossipExchange
    | ConfirmType
    | ListKeys
    | ReadTrees
    | ListTreeKeys
    | ReadStates
    | ReadDigests
    | ListPartition
    | LearnPlacement
    | ReadPlacement
    | AskVote
    | ReadPlan
    | ReadProgress
    | AskReport
    | TombstoneRound
    | TombstonePartitions
    | TombstoneAsk
    | TombstoneCollect
)
Reply = (
    Done
    | Held
    | CopiesHeld
    | PutsFailed
    | HeldPart
    | HeldLarge
    | PutDone
    | GossipDigest
    | GossipFacts
    | TypeHeld
    | KeysPage
    | TreeDigests
    | TreeKeys
    | StatesHeld
    | DigestsHeld
    | PartitionPage
    | PlacementHeld
    | VoteGiven
    | PlanHeld
    | ProgressMade
    | ReportMade
    | TombstoneClock
    | HeldPartitions
    | TombstoneStands
    | TombstonesKept
    | Closing
    | Failed
)
Message = Request | Reply

# Numbers on the wire; never reused for another message.
_NUMBERS: dict[type[Message], int] = {
    Heartbeat: 1,
    ReplicaPut: 2,
    ReplicaGet: 3,
    ReplicaPuts: 40,
    ReplicaGets: 41,
    ForwardPut: 4,
    GossipOffer: 5,
    GossipExchange: 6,
    ListKeys: 7,
    ReadTrees: 8,
    ListTreeKeys: 9,
    TombstoneCollect: 15,
    ConfirmType: 16,
    ReplicaGetPart: 17,
    TombstoneRound: 18,
    TombstonePartitions: 19,
    TombstoneAsk: 20,
    ReplicaPutPart: 21,
    LearnPlacement: 22,
    ReadPlacement: 23,
    AskVote: 24,
    ReadProgress: 25,
    ListPartition: 32,
    ReadPlan: 33,
    ReadStates: 26,
    ReadDigests: 27,
    AskReport: 48,
    Done: 64,
    Held: 65,
    CopiesHeld: 100,
    PutsFailed: 101,
    PutDone: 66,
    GossipDigest: 67,
    GossipFacts: 68,
    KeysPage: 69,
    TreeDigests: 70,
    TreeKeys: 71,
    TombstonesKept: 77,
    TypeHeld: 78,
    HeldPart: 79,
    HeldLarge: 83,
    PlacementHeld: 84,
    VoteGiven: 85,
    ProgressMade: 86,
    PartitionPage: 96,
    PlanHeld: 97,
    StatesHeld: 87,
    DigestsHeld: 88,
    TombstoneClock: 80,
    HeldPartitions: 81,
    TombstoneStands: 82,
    Closing: 102,
    ReportMade: 112,
    Failed: 127,
}


def number_of(message: Message) -> int:
    """The wire number of a message's class."""
    return _NUMBERS[type(message)]


def unpack(number: object, fields: object) -> Message:
    """The message that a peer sent, with its fields checked against the types of its class.

    Raises:
        ProtocolError: unknown number, wrong count of fields, or a field of another type.
    """
    shape = _SHAPES.get(number) if type(number) is int else None
    if shape is None:
        shown = number if type(number) is int else type(number).__name__
        raise ProtocolError(f"unknown message number {shown}")
    cls, types, item_types = shape
    # Comparing all types at once takes half the time of a loop; this runs four times per PUT.
    if type(fields) is not list or [*map(type, fields)] != types:
        raise _wrong_fields(cls, types, fields)
    for position, item_type in item_types:
        _check_items(cls, position, fields[position], item_type)
    # Like NamedTuple's _make, which would count the fields again.
    message: Message = tuple.__new__(cls, fields)
    return message


def _check_items(cls: type[Message], position: int, items: list[object], wanted: type) -> None:
    for item in items:
        if type(item) is not wanted:
            raise _wrong_field(cls, position, item)


def _wrong_fields(cls: type[Message], types: list[type], fields: object) -> ProtocolError:
    if type(fields) is list and len(fields) == len(types):
        for position, (field, wanted) in enumerate(zip(fields, types, strict=True)):
            if type(field) is not wanted:
                return _wrong_field(cls, position, field)
    # Without the fields themselves: a peer may have sent 64 MiB.
    got = len(fields) if type(fields) is list else type(fields).__name__
    return ProtocolError(f"{cls.__name__} has {len(types)} fields, got {got}")


def _wrong_field(cls: type[Message], position: int, field: object) -> ProtocolError:
    name = cls._fields[position]
    return ProtocolError(f"{cls.__name__}.{name} is of type {type(field).__name__}")


def _shape(cls: type[Message]) -> tuple[type[Message], list[type], list[tuple[int, type]]]:
    hints: dict[str, Any] = get_type_hints(cls)
    types = [hints[name] for name in cls._fields]
    items = [(i, t.__args__[0]) for i, t in enumerate(types) if hasattr(t, "__args__")]
    return cls, [getattr(t, "__origin__", t) for t in types], items


_SHAPES = {number: _shape(cls) for cls, number in _NUMBERS.items()}
