"""Decides whether a node that dials an empty node belongs to the cluster of that node's seeds.

An empty node has no cluster identity, and members keep dialling the address of a stopped peer. The
empty node may be that peer with a lost disk, or a node of another cluster that reuses the address.
Only its seeds tell these cases apart, and they may all be down.

The empty node therefore rejects an unknown caller, dials it back, and reads its member records
without adopting them. If the caller's cluster has a member at the address of one of the seeds, its
next attempt is accepted.

If that cluster has never had a member with the ID of another seed, it is unrelated. In every other
case, it may be this node's own cluster, whose seeds have moved. The node must not found a cluster
alone while such a cluster is calling (`possible_member`).
"""

import asyncio
import logging
import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from typing import Final

from dynamo.core.cluster.gossip_records import (
    MEMBER,
    PIECE_GOSSIP_RECORDS_MAX,
    GossipRecord,
    decode_gossip_record,
)
from dynamo.core.cluster.membership import decode_member, member_gossip_record_name
from dynamo.core.cluster.peer_admission import MembershipStatement
from dynamo.core.cluster.placement import NAME, decode_placement
from dynamo.core.ids import Address, NodeId
from dynamo.errors import DynamoError
from dynamo.node.context import NodeContext
from dynamo.rpc.handshake import ClusterHandshakeParty
from dynamo.rpc.instances import PeerProcessRegistry
from dynamo.rpc.messages.membership import GossipExchange
from dynamo.rpc.peers import Peers
from dynamo.rpc.wire import Wire
from dynamo.settings.toml_files import parse_address

log = logging.getLogger(__name__)

CHECKS_AT_ONCE: Final = 4

CHECK_S_MAX: Final = 10.0

PAUSE_S: Final = 2.0
"""How long after a failed check the same caller is not checked again."""

CALLING_S: Final = 10.0
"""A cluster counts as calling for this long after a call. Members redial about once a second."""

ADVICE_DELAY_S: Final = 10.0
"""How long a cluster is rejected before the operator is advised to change the seeds.

A node with correct seeds also rejects its first callers, until it has checked them.
"""

CLUSTERS_MAX: Final = 16
"""How many calling clusters are remembered."""


@dataclass(slots=True)
class _CallingCluster:
    """A cluster whose members have been rejected."""

    caller: str = ""  # the latest, written as a seed
    called_s: float = -math.inf
    calling_since_s: float = math.inf
    is_advised: bool = False
    is_unrelated: bool = False


@dataclass(frozen=True, slots=True)
class _OneClusterGate:
    """Accepts only the cluster that is being checked, and changes nothing in this node."""

    born_ms: int

    def membership_statement(self, peer: NodeId) -> MembershipStatement:
        return MembershipStatement()

    def why_unverified(
        self, peer: NodeId, theirs: MembershipStatement, address: str, *, is_answer: bool
    ) -> str:
        return ""

    def why_refused(self, peer: NodeId, theirs: MembershipStatement, *, is_answer: bool) -> str:
        if theirs.born_ms != self.born_ms:
            return f"the {peer} that responded is not the one that called"
        return ""


class SeedCheck:
    """Finds out which callers belong to the cluster of this node's seeds."""

    def __init__(self, ctx: NodeContext, wire: Wire, peers: Callable[[], Peers]) -> None:
        """`peers` returns the node's own connections, whose identity and limits a check uses."""
        self._ctx = ctx
        self._wire = wire
        self._peers = peers
        self._other_seeds = [seed for seed in ctx.config.seeds if seed.node_id != ctx.me]
        self._confirmed_born_ms: int | None = None
        self._checking: set[tuple[NodeId, str]] = set()
        self._calling: dict[int, _CallingCluster] = {}  # by founding time, the latest caller last

    def admits(self, caller: NodeId, address: str, born_ms: int) -> bool:
        """Whether a caller's cluster is known to be that of the seeds. If not, starts a check.

        A node without other seeds admits every caller, because nothing else can identify its
        cluster after it has lost its disk.
        """
        if not self._other_seeds or born_ms == self._confirmed_born_ms:
            return True
        if any(
            seed.node_id in ("", caller) and str(seed.address) == address
            for seed in self._other_seeds
        ):
            return True
        cluster = self._calling.pop(born_ms, None) or _CallingCluster()
        cluster.caller = f"{caller}@{address}"
        self._record_call(cluster)
        self._calling[born_ms] = cluster
        if len(self._calling) > CLUSTERS_MAX:
            del self._calling[next(iter(self._calling))]
        if (caller, address) not in self._checking and len(self._checking) < CHECKS_AT_ONCE:
            self._checking.add((caller, address))
            self._ctx.tasks.spawn(self._check(caller, address, born_ms), "seed check")
        return False

    def _record_call(self, cluster: _CallingCluster) -> None:
        now_s = self._ctx.clock_s()
        if now_s - cluster.called_s >= CALLING_S:
            cluster.calling_since_s = now_s
        cluster.called_s = now_s
        if not cluster.is_advised and now_s - cluster.calling_since_s >= ADVICE_DELAY_S:
            cluster.is_advised = True
            # The rejection itself is logged only once a minute.
            log.warning(
                "rejecting a cluster in which this empty node has not found any of its seeds; if"
                " it should join that cluster, add the caller to [node] seeds",
                extra={"caller": cluster.caller},
            )

    def why_rejected(self, born_ms: int) -> str:
        """Why the latest caller from a cluster was not admitted, and the remedy if one is due."""
        me = self._ctx.me
        cluster = self._calling[born_ms]
        caller = cluster.caller.partition("@")[0]
        if not cluster.is_advised:
            return (
                f"{me} is empty, and is still checking whether {caller} belongs to its cluster;"
                " this is normal while a node with a new disk starts"
            )
        return (
            f"{me} is empty, and has not found any of its seeds in the cluster of {caller}; if it"
            f" should join that cluster, add {cluster.caller} to [node] seeds on {me}"
        )

    def seed_to_add(self) -> str | None:
        """A `possible_member` whose cluster has been rejected for so long that advice is due."""
        caller = self.possible_member()
        advised = {cluster.caller for cluster in self._calling.values() if cluster.is_advised}
        return caller if caller in advised else None

    def possible_member(self) -> str | None:
        """A recently rejected caller that may belong to this node's cluster, written as a seed."""
        for cluster in self._calling.values():
            if not cluster.is_unrelated and self._ctx.clock_s() - cluster.called_s < CALLING_S:
                return cluster.caller
        return None

    async def _check(self, caller: NodeId, address: str, born_ms: int) -> None:
        try:
            try:
                async with asyncio.timeout(CHECK_S_MAX):
                    members = await self._fetch_members(caller, parse_address(address), born_ms)
                    if born_ms in self._calling:
                        self._calling[born_ms].is_unrelated = not members
                    if await self._include_a_seed(members):
                        self._confirmed_born_ms = born_ms
                        return
            except (DynamoError, TimeoutError, ValueError) as error:
                log.debug("seed check failed", extra={"peer": caller, "reason": str(error)})
            await asyncio.sleep(PAUSE_S)
        finally:
            self._checking.discard((caller, address))

    async def _fetch_members(
        self, caller: NodeId, address: Address, born_ms: int
    ) -> dict[NodeId, Address]:
        """The addresses that the caller knows for the members that could be seeds.

        The connection is separate from the node's own, so the caller does not become a peer.
        """
        own = self._peers()
        assert isinstance(own.identity, ClusterHandshakeParty)
        peers = Peers(
            self._wire,
            replace(own.identity, gate=_OneClusterGate(born_ms)),
            PeerProcessRegistry(silence_s=math.inf),
            resolve=lambda _node: None,
            rng=self._ctx.rng,
            limits=own.limits,
        )
        try:
            address = self._ctx.config.peer_addresses.get(caller, address)
            peers.add_connection(await peers.connect_to(caller, address))
            candidates = {seed.node_id for seed in self._other_seeds if seed.node_id}
            if any(not seed.node_id for seed in self._other_seeds):
                for gossip_record in await _fetch_gossip_records(peers, caller, [NAME]):
                    candidates.update(decode_placement(gossip_record).members)
            gossip_records = await _fetch_gossip_records(
                peers, caller, map(member_gossip_record_name, sorted(candidates))
            )
        finally:
            await peers.close()
        records = [
            decode_member(gossip_record)
            for gossip_record in gossip_records
            if gossip_record.name[:1] == MEMBER
        ]
        return {record.node_id: record.rpc for record in records}

    async def _include_a_seed(self, members: dict[NodeId, Address]) -> bool:
        """Whether a member is at the address of a seed. Different names can refer to one host."""
        addresses = sorted({*members.values(), *(seed.address for seed in self._other_seeds)})
        resolved = await asyncio.gather(*map(self._resolve, addresses))
        aliases = dict(zip(addresses, resolved, strict=True))
        matches = [
            (seed, node)
            for seed in self._other_seeds
            for node, address in members.items()
            if seed.node_id in ("", node) and not aliases[seed.address].isdisjoint(aliases[address])
        ]
        # Every caller lists this node's own address, so that counts only if it is the only seed.
        if any(node != self._ctx.me for _, node in matches):
            return True
        return {seed for seed, _ in matches} == set(self._other_seeds)

    async def _resolve(self, address: Address) -> set[Address]:
        try:
            hosts = await self._wire.resolve(address.host)
        except OSError:
            hosts = []
        return {address, *(Address(host, address.port) for host in hosts)}


async def _fetch_gossip_records(
    peers: Peers, node: NodeId, names: Iterable[bytes]
) -> list[GossipRecord]:
    """Request records from a node without sending it any. The node omits those that it lacks."""
    wanted = list(names)
    gossip_records: list[GossipRecord] = []
    for first in range(0, len(wanted), PIECE_GOSSIP_RECORDS_MAX):
        request = GossipExchange([], wanted[first : first + PIECE_GOSSIP_RECORDS_MAX])
        reply = await peers.call(node, request, CHECK_S_MAX)
        gossip_records.extend(map(decode_gossip_record, reply.gossip_records))
    return gossip_records
