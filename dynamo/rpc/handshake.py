"""The handshake, in which two nodes identify themselves and the listener accepts or rejects.

    dialler    [version, cluster, cluster fingerprint, own node id, wanted node id,
                own start, own address, own originals, last known start of the wanted node, extras]
    listener   [version, true, own node id, own start, own address,
                last known start of the dialler, extras]
               [version, false, reason, whether trying again is pointless,
                address of another process with the dialler's node id,
                last known start of the dialler, extras]

Each is the first frame of its direction. The version and the first three parts of an answer never
change place, so that any two versions can tell each other why they cannot talk. Whatever is new
goes into the map `extras`. It has the fields of `ReleaseInfo`, and the encoded
`MembershipStatement` by which the `HandshakeGate` judges the other end. A refusal has it only if
the gate refused. A reason names both nodes, because both log it. A refusal for a taken node id has
`is_same_cluster`, without which it may come from an unrelated node of an older release.

A *start* is the id of a data directory plus a random number for one process start. Starts
distinguish two processes with one node id (`instances.py`), and a detached clone from its original
(`core/cluster/lineage.py`).

A peer below `LEVEL_MIN` is refused, unless it is an empty node of the previous release. Such a peer
raises its own format to the level that an accepted hello announces, before the dialler can refuse
it. A hello therefore announces only levels above `LEVEL_MIN`, which make the peer refuse.

Requests carry their age relative to the hello (`transit.py`).
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple, Protocol

import msgpack
import msgspec

from dynamo.core.cluster.levels import LEVEL_MIN, ReleaseInfo, describe_old_node
from dynamo.core.cluster.lineage import ID_BYTES, Lineage, LineagePoint, is_start_of_original
from dynamo.core.cluster.membership import MemberRecord, MemberState
from dynamo.core.cluster.peer_admission import MembershipStatement, is_outdated_member
from dynamo.core.ids import NodeId, is_node_id
from dynamo.errors import HandshakeRefused, ProtocolError
from dynamo.rpc.frames import Body, encode_frame
from dynamo.rpc.messages.base import PROTOCOL_VERSION
from dynamo.settings.schema import BUCKET_SETTINGS
from dynamo.tls.names import node_uri

HELLO_BYTES_MAX = 4096
"""The largest first frame of a connection, whose sender is not identified yet."""

HANDSHAKE_S_MAX = 1.0
"""The longest that a dialling node waits for the answer to its hello before it disconnects.

The receiver measures a request's age from the hello's arrival (`transit.py`), so this also bounds
how much it can underestimate that age. Counted from its sending, no request has an effect later
than its timeout plus this time.
"""

ANY_SEED = NodeId("any-seed")
"""The placeholder that a node dials to learn, from the refusal, which node is listening."""

_SHOWN_CHARS = 120
_URI_CHARS = 140  # the quoted URI of a node with the longest cluster name and ID
_OTHER_LISTENER = re.compile(
    r"but (\S+) is listening at that address|certificate issued to 'dynamo://[^/]+/(\S+)'"
)
_SET_TLS = 'set [node] certs_dir, and set peer_tls to "offer" or "require"'


class PeerTooOld(HandshakeRefused):
    """A peer runs at a feature level below `LEVEL_MIN`."""

    def __init__(self, node: NodeId, level: int) -> None:
        super().__init__(describe_old_node(node, level), incompatible=True)


class HandshakeGate(Protocol):
    """Decides which nodes belong to the cluster (`node/membership/gate.py`)."""

    def membership_statement(self, peer: NodeId) -> MembershipStatement:
        """The membership statement that this node sends to a peer."""

    def why_unverified(
        self, peer: NodeId, theirs: MembershipStatement, address: str, *, is_answer: bool
    ) -> str:
        """Why a peer that announces `address` may be in another cluster; "" if there is no doubt.

        If there is, neither end may act on the other's statement, so `why_refused` is not called.
        """

    def why_refused(self, peer: NodeId, theirs: MembershipStatement, *, is_answer: bool) -> str:
        """Why this node refuses a peer, given the peer's statement; "" if it accepts the peer.

        `is_answer` says that the statement came in the answer to this node's hello, not in a hello.
        """


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterHandshakeParty:
    """A node's own part of every handshake.

    Attributes:
        node_id: its id.
        cluster: the name of its cluster.
        cluster_fingerprint: the settings that must be equal on all nodes, as readable text.
        lineage: the start history of its data directory; the last start is that of this process.
        address: where peers reach it.
        record_of: returns the member record that it has of a node.
        gate: decides which peers belong to the cluster.
        program: returns its release and feature levels.
        requires_tls: it takes only nodes that have shown a certificate.
    """

    node_id: NodeId
    cluster: str
    cluster_fingerprint: str
    lineage: Lineage
    address: str
    record_of: Callable[[NodeId], MemberRecord | None]
    gate: HandshakeGate
    program: Callable[[], ReleaseInfo]
    requires_tls: bool = False

    def last_start_of(self, node: NodeId) -> bytes:
        """The id of a peer's last process start that this node knows; empty if unknown."""
        record = self.record_of(node)
        return b"" if record is None else record.start

    def certificate_refusal(self, node: str, proven: str | None) -> str:
        return certificate_refusal(self, node, proven)

    def encode_hello(self, wanted: NodeId) -> bytes:
        return encode_hello(self, wanted)

    def check_answer(self, body: Body, wanted: NodeId, proven: str | None) -> "PeerProcess":
        return check_answer(self, body, wanted)

    def judge_hello(self, body: Body, proven: str | None) -> "HelloVerdict":
        return judge_hello(self, body, proven)

    def encode_welcome(self, node: NodeId, statement: MembershipStatement | None) -> bytes:
        return encode_welcome(self, self.last_start_of(node), statement)


class PeerProcess(NamedTuple):
    """The process at the other end of a connection, as it described itself in the handshake.

    `start` is the id of its process start, and `address` is where its peers reach it.
    """

    start: bytes
    address: str
    program: ReleaseInfo = ReleaseInfo()
    statement: MembershipStatement | None = None


class HelloVerdict(NamedTuple):
    """A listener's decision on a hello.

    Attributes:
        node: the dialler; None if unknown.
        refusal: why it is refused; "" if it is accepted.
        incompatible: the refusal is for mismatched settings, versions or data, so trying again is
            pointless.
        process: the dialler's process; None if it is refused.
        name_taken_at: address of another process with the dialler's id, if it is refused for that.
        statement: the membership statement for the answer, if the gate was asked.
        is_probe: the dialler asked for `ANY_SEED`, so the refusal is expected.
    """

    node: NodeId | None
    refusal: str
    incompatible: bool = False
    process: PeerProcess | None = None
    name_taken_at: str = ""
    statement: MembershipStatement | None = None
    is_probe: bool = False


class HandshakeParty(Protocol):
    """One end of a handshake: a `ClusterHandshakeParty` or a `RegionHandshakeParty`.

    Its methods are documented at this module's functions of the same names.
    """

    @property
    def node_id(self) -> NodeId: ...

    def last_start_of(self, node: NodeId) -> bytes: ...

    def certificate_refusal(self, node: str, proven: str | None) -> str: ...

    def encode_hello(self, wanted: NodeId) -> bytes: ...

    def check_answer(self, body: Body, wanted: NodeId, proven: str | None) -> PeerProcess: ...

    def judge_hello(self, body: Body, proven: str | None) -> HelloVerdict: ...

    def encode_welcome(self, node: NodeId, statement: MembershipStatement | None) -> bytes: ...


def encode_hello(me: ClusterHandshakeParty, wanted: NodeId) -> bytes:
    """Encode the hello, the first frame that the dialling node sends."""
    who = (me.cluster, me.cluster_fingerprint, me.node_id, wanted)
    data = (me.lineage.last_start, me.address, me.lineage.originals, me.last_start_of(wanted))
    program = me.program()
    if program.at <= LEVEL_MIN:
        program = program._replace(at=1)  # see the module's docstring
    extras = program._asdict() | _statement_field(me.gate.membership_statement(wanted))
    return encode_frame(msgpack.packb((PROTOCOL_VERSION, *who, *data, extras)))


def judge_hello(me: ClusterHandshakeParty, body: Body, proven: str | None = None) -> HelloVerdict:
    """Decide whether to accept a hello. `proven` is the name in its certificate, if it has one.

    Raises:
        ProtocolError: not a hello of any version.
    """
    version, rest = split_handshake_frame(body, "hello")
    if version != PROTOCOL_VERSION:
        return HelloVerdict(
            None,
            f"{me.node_id} uses protocol version {PROTOCOL_VERSION}, but the connecting node uses"
            f" version {version}",
            incompatible=True,
        )
    match rest:
        case [
            str(cluster),
            str(fingerprint),
            str(dialler),
            str(wanted),
            bytes(start),
            str(address),
            [*originals],
            bytes(my_start),
            *more,
        ]:
            pass
        case _:
            raise ProtocolError("invalid hello: expected nine fields")
    if not is_node_id(dialler) or not is_node_id(wanted):
        raise ProtocolError("invalid hello: expected two valid node IDs")
    # Checked first, and refused without a node id: an unauthenticated dialler must change nothing
    # and learn nothing.
    if proven is None and me.requires_tls:
        return HelloVerdict(
            None, f"{wanted} accepts only TLS connections from peers: {_SET_TLS} on {dialler}", True
        )
    if refusal := certificate_refusal(me, dialler, proven):
        return HelloVerdict(None, refusal, incompatible=True)
    node = NodeId(dialler)
    theirs = _statement_in(more)
    if theirs is None:
        return HelloVerdict(node, describe_old_node(node, 1), incompatible=cluster == me.cluster)
    if cluster != me.cluster:
        refusal = (
            f"{me.node_id} belongs to cluster {_quote(me.cluster)}, but {node} belongs to"
            f" {_quote(cluster)}"
        )
        # A dialler that already belongs to a cluster keeps trying, since this node may have taken
        # over its peer's address.
        is_new = not theirs.epoch
        return HelloVerdict(
            node, f"{refusal}: [cluster] name must be the same on all nodes", is_new
        )
    if fingerprint != me.cluster_fingerprint:
        # The settings of an unrelated node are no reason for the dialler to give up.
        my_cluster = me.gate.membership_statement(node).born_ms
        refusal = _settings_refusal(me, fingerprint, dialler)
        if theirs.born_ms in (None, my_cluster):
            return HelloVerdict(node, refusal, incompatible=True)
        if my_cluster is None:
            return HelloVerdict(node, refusal)
        # The nodes are strangers, which the gate reports below.
    if wanted != me.node_id:
        advice = "correct the node ID or address in [node] seeds or peer_addresses"
        return HelloVerdict(
            node,
            f"{node} tried to connect to {wanted}, but {me.node_id} is listening at that address;"
            f" {advice}",
            is_probe=wanted == ANY_SEED,
        )
    if node == me.node_id and _is_unrelated_namesake(me, start, theirs):
        return HelloVerdict(None, f"the {node} at {me.address} belongs to a different cluster")
    if is_start_of_original(my_start, me.lineage.originals) or is_start_of_original(
        me.last_start_of(node), originals
    ):
        return _refuse_copy(me, node, address)
    if me.lineage.lacks_process_start(my_start):
        return HelloVerdict(node, _other_data_refusal(me.node_id, known_by=node))
    if node == me.node_id:
        return HelloVerdict(
            node, f"{node} is already running at {me.address}", name_taken_at=me.address
        )
    process = PeerProcess(start, _printable(address), _program_in(more), theirs)
    return _admit(me, node, process, theirs)


def certificate_refusal(me: ClusterHandshakeParty, node: str, proven: str | None) -> str:
    """Why a certificate is not that of a node of this cluster; "" if it is, or without TLS."""
    if proven in (None, node_uri(me.cluster, node)):
        return ""
    return f"{node} presented a certificate issued to {proven or 'no node'!r:.{_URI_CHARS}}"


def listener_named_in(refusal: str) -> NodeId | None:
    """The node that responded, if a handshake failed because a different node was wanted.

    A listener identifies itself only in this text. The result is just a hint, which the
    next handshake verifies.
    """
    found = _OTHER_LISTENER.search(refusal)
    return NodeId(name) if found and is_node_id(name := found[1] or found[2]) else None


def _is_unrelated_namesake(
    me: ClusterHandshakeParty, start: bytes, theirs: MembershipStatement
) -> bool:
    """Whether a dialler with this node's id shares neither its cluster nor its data directory."""
    my_cluster = me.gate.membership_statement(me.node_id).born_ms
    if my_cluster is None or theirs.born_ms is None:
        return start[:ID_BYTES] != me.lineage.directory
    return my_cluster != theirs.born_ms


def _is_duplicate_proven(me: ClusterHandshakeParty, its_start: bytes, extras: list[object]) -> bool:
    """Whether a listener that has this node's id is in this cluster, or on a copy of this disk."""
    match extras:
        case [{"is_same_cluster": True}, *_]:
            return True
    return its_start[:ID_BYTES] in (b"", me.lineage.directory)


def _admit(
    me: ClusterHandshakeParty, node: NodeId, process: PeerProcess, theirs: MembershipStatement
) -> HelloVerdict:
    if reason := me.gate.why_unverified(node, theirs, process.address, is_answer=False):
        return HelloVerdict(node, reason)
    mine = me.gate.membership_statement(node)
    refusal = me.gate.why_refused(node, theirs, is_answer=False)
    if is_outdated_member(mine, theirs):
        return HelloVerdict(node, describe_old_node(node, theirs.level), incompatible=True)
    if refusal:
        return HelloVerdict(node, refusal, statement=mine)
    if refusal := _program_refusal(me, node, process.program):
        return HelloVerdict(node, refusal, incompatible=True)
    return HelloVerdict(node, "", process=process, statement=mine)


def _statement_field(statement: MembershipStatement | None) -> dict[str, object]:
    return {} if statement is None else {"standing": msgspec.msgpack.encode(statement)}


def _statement_in(more: list[object]) -> MembershipStatement | None:
    """The membership statement in the last parts of a hello or an answer.

    Raises:
        ProtocolError: it is malformed.
    """
    match more:
        case [{"standing": bytes(encoded)}, *_]:
            try:
                return msgspec.msgpack.decode(encoded, type=MembershipStatement)
            except (msgspec.DecodeError, RecursionError, UnicodeError) as error:
                raise ProtocolError(f"invalid node state in handshake: {error!s:.100}") from error
    return None


def _program_in(more: list[object]) -> ReleaseInfo:
    """The release and feature levels announced in the last parts of a hello or welcome."""
    match more:
        case [{"version": str(version), "can": int(can), "at": int(at)}, *_] if 0 < at <= can:
            return ReleaseInfo(_printable(version), can, at)
    return ReleaseInfo()


def _program_refusal(me: ClusterHandshakeParty, node: NodeId, program: ReleaseInfo) -> str:
    """The reason to refuse a peer if one release is too old for the other node's level; else ""."""
    if program.can < LEVEL_MIN:
        return describe_old_node(node, program.can)
    (old, old_node), (new, new_node) = sorted(
        [(program, node), (me.program(), me.node_id)], key=lambda side: side[0].can
    )
    if new.at <= old.can:
        return ""
    return (
        f"{old_node} runs version {old.version}, but {new_node} was upgraded to level {new.at};"
        f" install version {new.version} on {old_node}"
    )


def _refuse_copy(me: ClusterHandshakeParty, dialler: NodeId, address: str) -> HelloVerdict:
    """The refusal if the data of one node is a detached copy of the other's cluster."""
    refusal = (
        f"{me.node_id} at {me.address} and {dialler} at {_printable(address)} belong to different"
        " clusters, one of which is a copy of the other"
    )
    record = me.record_of(dialler)
    if record is None or str(record.rpc) != address or record.state is MemberState.REMOVED:
        return HelloVerdict(dialler, refusal)
    # The dialler runs at the address of a member, so it should belong to this cluster.
    advice = "restore all nodes from the backup, or start this one with an empty data directory"
    return HelloVerdict(dialler, f"{refusal}; {advice}", incompatible=True)


def _other_data_refusal(node: NodeId, *, known_by: NodeId) -> str:
    return f"{known_by} has seen {node} with different data than {node} now has"


def _settings_refusal(me: ClusterHandshakeParty, fingerprint: str, dialler: str) -> str:
    if _without_bucket_types(fingerprint) == _without_bucket_types(me.cluster_fingerprint):
        return (
            f"{me.node_id} and {dialler} have different settings for bucket types: [cluster]"
            " bucket_types, bucket_defaults and type_defaults must be the same on all nodes. To"
            " change bucket properties without downtime, restore the previous settings and run"
            " `dynamo bucket-type update TYPE PROPERTIES` (TYPE is `default` for bucket_defaults)"
        )
    return (
        f"{me.node_id} has the cluster settings {_quote(me.cluster_fingerprint)}, but {dialler} has"
        f" {_quote(fingerprint)}: [cluster] partitions and stragglers_s_max must be the same on all"
        " nodes"
    )


def _without_bucket_types(fingerprint: str) -> list[str]:
    return [part for part in fingerprint.split(" ") if not part.startswith(f"{BUCKET_SETTINGS}=")]


def encode_welcome(
    me: ClusterHandshakeParty, last_start: bytes = b"", statement: MembershipStatement | None = None
) -> bytes:
    """Encode the listener's frame that accepts a dialler.

    `last_start` is the id of the dialler's last process start that the listener knows.
    """
    who = (me.node_id, me.lineage.last_start, me.address)
    extras = me.program()._asdict() | _statement_field(statement)
    return encode_frame(msgpack.packb((PROTOCOL_VERSION, True, *who, last_start, extras)))


def encode_refusal(
    refusal: str,
    *,
    incompatible: bool = False,
    name_taken_at: str = "",
    last_start: bytes = b"",
    statement: MembershipStatement | None = None,
) -> bytes:
    """The listener's frame that refuses a dialler."""
    extras = _statement_field(statement)
    if name_taken_at:
        extras["is_same_cluster"] = True
    why = (refusal, incompatible, name_taken_at, last_start, extras)
    return encode_frame(msgpack.packb((PROTOCOL_VERSION, False, *why)))


def check_answer(me: ClusterHandshakeParty, body: Body, wanted: NodeId) -> PeerProcess:
    """Check the answer to a hello, and return the listening process.

    Raises:
        HandshakeRefused: the listener refused, or is not the wanted node.
        ProtocolError: not an answer of any version.
    """
    version, rest = split_handshake_frame(body, "hello reply")
    match rest:
        case [bool(welcomed), str(text), *more]:
            pass
        case _:
            raise ProtocolError("invalid hello reply: expected three fields")
    of_another_version = version != PROTOCOL_VERSION
    my_start = more[2] if len(more) > 2 and isinstance(more[2], bytes) else b""
    outdated = me.lineage.is_behind(LineagePoint(my_start))
    theirs = None if of_another_version else _statement_in(more[3:])
    refusal = ""
    if theirs is not None and (text == wanted or not welcomed):
        if welcomed and isinstance(more[1], str):
            address = _printable(more[1])
            if doubt := me.gate.why_unverified(wanted, theirs, address, is_answer=True):
                raise HandshakeRefused(doubt)
        refusal = me.gate.why_refused(wanted, theirs, is_answer=True)
        if is_outdated_member(me.gate.membership_statement(wanted), theirs):
            raise PeerTooOld(wanted, theirs.level)
    if not welcomed:
        taken_at = more[1] if len(more) > 1 else ""
        if wanted == me.node_id and not _is_duplicate_proven(me, my_start, more[3:]):
            taken_at = ""
        raise HandshakeRefused(
            text[:500] if text.isprintable() else _quote(text),
            incompatible=of_another_version or more[:1] == [True],
            name_taken_at=_printable(taken_at) if isinstance(taken_at, str) else "",
            outdated=outdated,
        )
    if of_another_version:
        raise HandshakeRefused(f"{wanted} uses protocol version {version}", incompatible=True)
    if text != wanted:
        raise HandshakeRefused(f"expected {wanted} at this address, but found {_quote(text)}")
    match more:
        case [bytes(start), str(address), bytes(), *extras]:
            if theirs is None:
                raise PeerTooOld(wanted, 1)
            if refusal or me.lineage.lacks_process_start(my_start):
                refusal = refusal or _other_data_refusal(me.node_id, known_by=wanted)
                raise HandshakeRefused(refusal, outdated=outdated)
            program = _program_in(extras)
            if refusal := _program_refusal(me, wanted, program):
                raise HandshakeRefused(refusal, incompatible=True)
            return PeerProcess(start, _printable(address), program, theirs)
    raise ProtocolError("invalid welcome: expected six fields")


def split_handshake_frame(body: Body, what: str) -> tuple[int, list[object]]:
    """The version in a first frame, and its other parts. Raises `ProtocolError` if it has none."""
    try:
        # Other versions may send anything after the version, so maps and extensions are allowed.
        parts = msgpack.unpackb(body, strict_map_key=False, max_array_len=64)
    except Exception as error:  # the library raises many kinds
        raise ProtocolError(f"invalid {what}: {type(error).__name__} {error!s:.100}") from error
    match parts:
        case [int(version), *rest] if type(version) is int:
            return version, rest
    raise ProtocolError(f"invalid {what}: protocol version is missing")


def _printable(address: str) -> str:
    """A peer's address in a form that is safe to show."""
    return address[:_SHOWN_CHARS] if address.isprintable() else _quote(address)


def _quote(text: str) -> str:
    """A peer's text, quoted, on one line and short."""
    return f"{text!r:.{_SHOWN_CHARS}}"
