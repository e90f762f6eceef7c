"""The handshake between regions. Each end checks the other's `RegionHello` against its config.

    dialler    [version, "region", greeting]
    listener   [version, true, greeting], or a refusal as in `rpc/handshake.py`

It tells nothing of the cluster but the names of the region and the node.
"""

from collections.abc import Callable
from typing import Annotated

import msgspec

from dynamo.core.cluster.levels import ReleaseInfo
from dynamo.core.cluster.peer_admission import MembershipStatement
from dynamo.core.ids import NodeId
from dynamo.core.regions.gossip_records import RegionGossipRecords
from dynamo.core.regions.region_config import Name, RegionId
from dynamo.errors import HandshakeRefused, ProtocolError
from dynamo.rpc.frames import Body, encode_frame
from dynamo.rpc.handshake import HelloVerdict, PeerProcess, split_handshake_frame
from dynamo.rpc.messages.base import PROTOCOL_VERSION

# A dialler recognises a permanent refusal by these exact texts, so they must not change.
_REMOVED = "{} has removed {}"
_RESTORED = (
    "{} runs on disks from the past, and may hold deleted values: remove it in the other regions,"
    " and let it join as a new cluster"
)


class RegionHello(msgspec.Struct, frozen=True):
    """How a node identifies itself in the handshake with another region.

    Attributes:
        region: the identity of its region.
        name: the name of its region.
        node: its id.
        wanted: the region that it talks to.
        slot: tells its connections to one region apart.
        can: the highest feature level that its release supports.
        at: the feature level at which its cluster runs.
        own_mark: its region's highest rollback counter (`core/regions/gossip_records.py`), which
            some of its nodes may not have stored yet.
        your_mark: the highest counter that all nodes of the other region are known to have stored.
    """

    region: RegionId
    name: Name
    node: Name
    wanted: RegionId
    slot: Annotated[int, msgspec.Meta(ge=0, le=255)]
    can: int
    at: int
    own_mark: int
    your_mark: int


def peer_name(region: RegionId, node: str, slot: int) -> NodeId:
    """The name of a connection that another region has dialled."""
    return NodeId(f"{region}/{node}/{slot}")


def split_peer_name(peer: NodeId) -> tuple[RegionId, str]:
    """The inverse of `peer_name`."""
    region, node, _ = peer.split("/")
    return RegionId(region), node


class RegionHandshakeParty:
    """This node's part of handshakes with other regions, which it dials as `NAME/SLOT`.

    Attributes:
        node_id: the id of this node.
        answered: by the name dialled, the region and node that have answered last.
        expulsions: the last permanent refusal by each region.
    """

    def __init__(
        self,
        node_id: NodeId,
        gossip_records: RegionGossipRecords,
        program: Callable[[], ReleaseInfo],
        unfit: Callable[[], str],
        *,
        has_tls: bool,
    ) -> None:
        """`unfit` says why this node must not use the link now; "" if it may."""
        self.node_id = node_id
        self.answered: dict[NodeId, tuple[RegionId, str]] = {}
        self.expulsions: dict[RegionId, str] = {}
        self._gossip_records = gossip_records
        self._program = program
        self._unfit = unfit
        self._has_tls = has_tls
        self._rollback_counters_sent: dict[
            NodeId, int
        ] = {}  # in the last hello, by the name dialled

    def why_refused(self, region: RegionId, node: str) -> str:
        """Why this node does not talk to a node of another region now; "" if it does."""
        return self._why_excluded(region, node, "that region") or self._why_paused(region)

    def _why_paused(self, region: RegionId) -> str:
        region_config = self._gossip_records.region_config
        known = region_config.regions[region]
        if known.state == "paused":
            return f"{region_config.name} has paused replication with {known.card.name}"
        return ""

    def _why_excluded(self, region: RegionId, node: str, name: str) -> str:
        region_config = self._gossip_records.region_config
        known = region_config.regions.get(region)
        here = region_config.name or "this cluster"
        if not region_config.me and self._gossip_records.fences.prefixes_fenced_by_restore:
            return (
                "a backup or clone is running at its address; remove it with `dynamo region remove`"
                " here, then add it as a new region"
            )
        if known is None:
            return f"{here} has not added the card for {name}; run `dynamo region add` there"
        if known.state == "removed":
            return _REMOVED.format(here, known.card.name)
        if node in known.gone:
            return f"{node} was removed from {known.card.name}"
        return self._unfit()

    def _check_greeting(self, theirs: RegionHello, proven: str | None) -> str:
        region_config = self._gossip_records.region_config
        counters = self._gossip_records.rollback_counters
        mine = self._program()
        if refusal := self._why_excluded(theirs.region, theirs.node, theirs.name):
            return refusal
        if self._has_tls and f"{theirs.region}/{theirs.node}" not in (proven or "").split():
            return f"{theirs.node} did not present a certificate for {theirs.name}"
        if theirs.wanted != region_config.me:
            return (
                f"the card that {theirs.name} has for {region_config.name} belongs to a different"
                " cluster"
            )
        # The feature levels in use must be equal. It is not enough that the other node supports
        # this level: its peers may be older, or be downgraded.
        if theirs.at != mine.at:
            (low, behind), (high, ahead) = sorted(
                [(mine.at, region_config.name), (theirs.at, theirs.name)]
            )
            return (
                f"{behind} is at feature level {low}, but {ahead} is at level {high}; upgrade the"
                f" nodes in {behind}, then run `dynamo cluster upgrade` there"
            )
        if theirs.your_mark > counters.own:
            return _RESTORED.format(region_config.name)
        if counters.stored.get(theirs.region, 0) > theirs.own_mark:
            return _RESTORED.format(theirs.name)
        # A pause is checked last, so that a restored region learns that it must stop serving.
        return self._why_paused(theirs.region)

    def _frame(self, kind: str | bool, region: RegionId, slot: int) -> bytes:
        region_config = self._gossip_records.region_config
        counters = self._gossip_records.rollback_counters
        program = self._program()
        who = region_config.me, region_config.name, self.node_id, region, slot
        mine = RegionHello(
            *who, program.can, program.at, counters.own, counters.stored.get(region, 0)
        )
        return encode_frame(msgspec.msgpack.encode((PROTOCOL_VERSION, kind, mine)))

    # -- the dialler --

    def certificate_refusal(self, node: str, proven: str | None) -> str:
        """Never refuses: the certificate is checked later, with the node's greeting."""
        return ""

    def encode_hello(self, wanted: NodeId) -> bytes:
        """Encode the hello, the first frame that the dialling node sends."""
        name, slot = wanted.split("/")
        self._rollback_counters_sent[wanted] = self._gossip_records.rollback_counters.own
        return self._frame(
            "region",
            self._gossip_records.region_config.region_named(name) or RegionId(""),
            int(slot),
        )

    def check_answer(self, body: Body, wanted: NodeId, proven: str | None) -> PeerProcess:
        """Check the answer to a hello.

        Raises:
            HandshakeRefused: one end refuses the other.
            ProtocolError: it is no answer.
        """
        _, rest = split_handshake_frame(body, "hello reply")
        if len(rest) > 1 and rest[0] is False:
            raise self._refusal_error(
                wanted, proven, "".join(filter(str.isprintable, str(rest[1])[:500]))
            )
        theirs = _greeting_in(rest, True)
        if theirs.region != self._gossip_records.region_config.region_named(wanted.split("/")[0]):
            raise HandshakeRefused(f"a different cluster is listening at the address of {wanted}")
        if refusal := self._check_greeting(theirs, proven):
            raise self._refusal_error(wanted, proven, refusal)
        self.answered[wanted] = theirs.region, theirs.node
        return PeerProcess(b"", theirs.node, ReleaseInfo(can=theirs.can, at=theirs.at))

    def _refusal_error(self, wanted: NodeId, proven: str | None, reason: str) -> HandshakeRefused:
        """The error for a refused dial.

        Records a permanent refusal if it is provably the region's.
        """
        region_config = self._gossip_records.region_config
        name = wanted.split("/")[0]
        region = region_config.region_named(name) or RegionId("")
        is_proven = any(name.startswith(f"{region}/") for name in (proven or "").split())
        is_for_good = reason in (
            _REMOVED.format(name, region_config.name),
            _RESTORED.format(region_config.name),
        )
        # A starting node may not have learnt the rollback counters yet, and the counter may have
        # risen since the hello was sent. A refusal then proves no rollback.
        is_current = (
            not self._unfit()
            and self._rollback_counters_sent.get(wanted)
            == self._gossip_records.rollback_counters.own
        )
        if is_for_good and is_current and (is_proven or not self._has_tls):
            self.expulsions[region] = reason
        return HandshakeRefused(reason)

    # -- the listener --

    def judge_hello(self, body: Body, proven: str | None) -> HelloVerdict:
        """Decide whether to accept a hello.

        Raises:
            ProtocolError: the frame is not a region's hello.
        """
        version, rest = split_handshake_frame(body, "hello")
        if version != PROTOCOL_VERSION:
            return HelloVerdict(None, f"{self.node_id} uses protocol version {PROTOCOL_VERSION}")
        theirs = _greeting_in(rest, "region")
        if refusal := self._check_greeting(theirs, proven):
            return HelloVerdict(None, refusal)
        process = PeerProcess(b"", theirs.node, ReleaseInfo(can=theirs.can, at=theirs.at))
        return HelloVerdict(peer_name(theirs.region, theirs.node, theirs.slot), "", process=process)

    def last_start_of(self, node: NodeId) -> bytes:
        """Always empty: the process starts of other regions' nodes are not tracked."""
        return b""

    def encode_welcome(self, node: NodeId, statement: MembershipStatement | None) -> bytes:
        """The listener's frame that accepts a dialler."""
        return self._frame(True, split_peer_name(node)[0], 0)


def _greeting_in(parts: list[object], kind: str | bool) -> RegionHello:
    try:
        if len(parts) > 1 and parts[0] == kind:
            return msgspec.convert(parts[1], RegionHello)
    except msgspec.ValidationError as error:
        raise ProtocolError(f"invalid region handshake: {error!s:.100}") from error
    raise ProtocolError(
        "invalid region handshake; check that link_port and rpc_port are not mixed up"
    )
