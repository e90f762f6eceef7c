"""How a node joins its cluster, and remains the same member after a restart (Dynamo 4.8).

A node that has its member record on disk republishes it with a higher incarnation. A new node
contacts its seeds and announces that it is joining. As soon as it knows the cluster, it serves
requests as a coordinator for keys that other nodes hold. The other nodes then move partitions to it
(`placement/rebalance_driver.py`).

A node starts serving only after it has received all gossip records from another node, if any is
reachable, because it would use the wrong bucket properties if some gossip records were missing. It
keeps retrying for as long as any node responds.

While there is no placement, only the seed with the lowest id may create one, and all other nodes
wait for it. This ensures that only one node can found a cluster, even during a network partition.
That seed may also be a member that has lost its disk. It therefore does not found a cluster while
nodes that may be its former peers are calling, unless another seed shows that the cluster is new.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Set

from dynamo.core.cluster.membership import MemberState, member_gossip_record_name
from dynamo.core.ids import NodeId
from dynamo.core.reports import startup_waits
from dynamo.core.reports.members import StartupWait
from dynamo.errors import DynamoError, StartupError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gossip import Gossip
from dynamo.node.membership.own_record import OwnMemberRecord
from dynamo.rpc.link import REDIAL_S_MAX, REDIALS_AT_ONCE
from dynamo.rpc.peers import Peers

log = logging.getLogger(__name__)

FOUNDER_WAIT_S = 3.0
"""How long a node waits for the other seeds before it founds a cluster.

The wait is multiplied by the number of groups of `REDIALS_AT_ONCE` seeds that it has to dial.
"""

DIALLED_S_MAX = 1.25 * REDIAL_S_MAX
"""How long the only seed waits to be dialled by an existing cluster, before it founds a new one."""

QUIET_S = 0.25
"""A new cluster's first placement is created once no new node has appeared for this long."""

CONTACT_S = 2.0
"""How long a starting node waits for unresponsive peers before it serves anyway."""

CHECK_S = 0.05

NO_PEER_S = 2.0
"""A joining node stops waiting for a gossip exchange after this long without any connection.

Redialling a peer that is up takes less time.
"""

LOG_PAUSE_S = 10.0

PUSH_PEERS_MAX = 16


class ClusterJoiner:
    """Makes this node a member of its cluster."""

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        peers: Peers,
        gossip: Gossip,
        own: OwnMemberRecord,
        *,
        seeds: frozenset[NodeId],
        callers: Callable[[], Set[NodeId]],
        may_have_moved: Callable[[NodeId], bool],
        possible_member: Callable[[], str | None],
        seed_to_add: Callable[[], str | None],
        discovered_seeds: Callable[[], Set[NodeId]],
        found: Callable[[], Awaitable[None]],
    ) -> None:
        """Prepare to join.

        `callers` returns the nodes that have a connection to or from this one, and `found` tries to
        create the first placement of a cluster. If `may_have_moved` is true for a peer, an
        unrelated node may be responding in its place. `possible_member` returns a rejected caller
        that may belong to this node's cluster, `seed_to_add` the same once it is clear that the
        seeds must change, and `discovered_seeds` the nodes that were found at the seeds without an
        ID.
        """
        self._callers = callers
        self._may_have_moved = may_have_moved
        self._possible_member = possible_member
        self._seed_to_add = seed_to_add
        self._seed_addresses = [str(seed.address) for seed in ctx.config.seeds]
        self._discovered_seeds = discovered_seeds
        self._view = view
        self._own = own
        self._gossip = gossip
        self._peers = peers
        self._clock_s = ctx.clock_s
        self._seeds = seeds
        self._is_founder = view.me == min(seeds) if seeds else not ctx.config.seeds
        self._seed_group_count = max(1, math.ceil(len(seeds) / REDIALS_AT_ONCE))
        self._found = found
        self._exchange_error = ""

    async def join(self) -> None:
        """Wait until this node knows the cluster, and the cluster knows it.

        Raises:
            StartupError: the other nodes reject this node's settings, version, name or data.
        """
        is_new = self._own.current_record.state is MemberState.JOINING
        await self._until_founded()
        await self._push_own_record()
        if is_new:
            await self._exchange_again()
        await self._contact_all()
        while self._peers.name_taken_refusals():
            await self._pause()
        self._check_accepted()
        self._own.has_joined = True

    def startup_wait(self) -> StartupWait | None:
        """Whom this node is waiting for before it can join; None if it is waiting for nobody."""
        if self._own.has_joined:
            return None
        me = self._view.me
        if self._view.ring.placement is not None:
            awaited = self._informed_peers()
        elif caller := self._seed_to_add():
            return startup_waits.wait_for_own_cluster(me, caller)
        elif caller := self._possible_member():
            awaited = {NodeId(caller.partition("@")[0])}
        elif self._is_founder:
            unheard = self._seeds - {me} - self._gossip.synced_peers
            awaited = unheard | (self._callers() - self._view.peers())
        elif self._seeds:
            silent = self._seeds - {me}.union(self._peers.connected_peers)
            return startup_waits.wait_for_founder(me, min(self._seeds), silent)
        else:
            return startup_waits.wait_for_running_cluster(me, self._seed_addresses)
        return startup_waits.wait_for_metadata(me, awaited) if awaited else None

    async def _until_founded(self) -> None:
        """Wait until the cluster has a placement, or found it by creating the first one."""
        started_s = quiet_since_s = self._clock_s()
        known: Set[NodeId] = frozenset()
        warn_at_s = math.inf
        while not self._knows_cluster():
            await self._ask_seeds()
            self._check_accepted()
            there = self._view.peers()
            if there != known:
                known = there
                quiet_since_s = self._clock_s()
            if caller := self._caller_that_prevents_founding():
                # Most callers are verified and accepted before the first warning is due.
                warn_at_s = min(warn_at_s, self._clock_s() + LOG_PAUSE_S)
                if self._clock_s() >= warn_at_s:
                    warn_at_s = math.inf
                    log.warning(
                        "not creating a cluster, because this empty node may be a member of one"
                        " that is calling it; to rejoin that cluster, add the caller to [node]"
                        " seeds, and to create a new one, start another seed node",
                        extra={"caller": caller},
                    )
            elif self._may_found(self._clock_s() - started_s):
                is_complete = known == self._seeds - {self._view.me} <= self._peers.connected_peers
                if is_complete or self._clock_s() - quiet_since_s >= QUIET_S:
                    await self._found()
            # A check visits every seed, and the waiting nodes may share the founder's CPU.
            await self._pause(CHECK_S * self._seed_group_count)

    def _knows_cluster(self) -> bool:
        """Whether this node knows a placement, and the record of another member if there is one."""
        placement = self._view.ring.placement
        if placement is None:
            return False
        others = placement.members.keys() - {self._view.me}
        return not others or any(map(self._view.membership.get, others))

    def _check_accepted(self) -> None:
        """Stop if every responding node rejects this one, as it would form a separate cluster.

        Raises:
            StartupError: all of them reject it.
        """
        self._check_name()
        refusals = [
            refusal
            for node, refusal in self._peers.incompatible_peers().items()
            if not self._may_have_moved(node)
        ]
        if refusals and not self._peers.connected_peers:
            raise StartupError("; ".join(dict.fromkeys(refusals)))

    async def _pause(self, pause_s: float = CHECK_S) -> None:
        """Wait a moment before the next check.

        Raises:
            StartupError: this node is rejected because of its name or its data.
        """
        self._check_name()
        await asyncio.sleep(pause_s)

    def _check_name(self) -> None:
        self._own.check_record_and_refusals()
        if self._own.removed:
            raise StartupError(
                "the node was removed from the cluster; to rejoin, set a new [node] node_id and"
                " use an empty data_dir"
            )
        if self._own.gate.why_node_refused:
            raise StartupError(self._own.gate.why_node_refused)

    def _caller_that_prevents_founding(self) -> str | None:
        """A caller that may belong to this founder's cluster, as long as no other seed responds.

        A seed that responds at its configured address either knows the cluster, or is new too.
        """
        seeds = (self._seeds | self._discovered_seeds()) - {self._view.me}
        if not self._is_founder or not seeds.isdisjoint(self._peers.connected_peers):
            return None
        return self._possible_member()

    def _may_found(self, waited_s: float) -> bool:
        """Whether this node may create the first placement now."""
        if self._peers.name_taken_refusals() or self._view.membership.partition_holders():
            return False
        if not self._is_founder:
            return False
        # If this node has lost its disk, the members of its cluster will dial it. Wait for them.
        if self._seeds == {self._view.me} and waited_s < DIALLED_S_MAX:
            return False
        if not self._callers() <= self._view.peers():
            return False
        # Wait for the seeds that have not gossiped with this node. One may still be starting. One
        # that is connected is never skipped: it may be in a cluster that this node has forgotten.
        unheard = self._seeds - {self._view.me} - self._gossip.synced_peers
        wait_s = FOUNDER_WAIT_S * self._seed_group_count
        return not unheard or (
            waited_s >= wait_s and unheard.isdisjoint(self._peers.connected_peers)
        )

    async def _ask_seeds(self) -> None:
        """Exchange records with every connected seed, since a network partition may separate them.

        With more than `REDIALS_AT_ONCE` seeds, stop at the first full member: asking each in turn
        slows the joins of a large cluster.
        """
        for node in sorted(self._seeds - {self._view.me} - self._gossip.synced_peers):
            is_informed = (
                self._knows_cluster() and self._gossip.synced_peers & self._other_holders()
            )
            if is_informed and self._seed_group_count > 1:
                return
            if node in self._peers.connected_peers:
                await self._ask(node)
        if not self._has_all_gossip_records():
            await self._ask_one_of(self._informed_peers())

    def _has_all_gossip_records(self) -> bool:
        """Whether a full gossip exchange has succeeded, so that this node knows all metadata.

        While a member that holds partitions is connected, only an exchange with one counts.
        """
        synced = self._gossip.synced_peers
        holders = self._other_holders()
        return bool(synced & holders) or (
            bool(synced) and holders.isdisjoint(self._peers.connected_peers)
        )

    def _informed_peers(self) -> Set[NodeId]:
        """The connected peers to gossip with: full members if any, as joining nodes know less."""
        there = self._view.peers() & self._peers.connected_peers
        return there & self._other_holders() or there

    def _other_holders(self) -> set[NodeId]:
        return {record.node_id for record in self._view.membership.partition_holders()} - {
            self._view.me
        }

    async def _ask_one_of(self, nodes: Set[NodeId]) -> bool:
        for node in sorted(nodes):
            if await self._ask(node):
                return True
        return False

    async def _ask(self, node: NodeId) -> bool:
        """Exchange gossip records with a node. Returns whether the exchange was complete."""
        try:
            await self._gossip.exchange(node)
        except DynamoError as error:
            log.debug("metadata exchange failed", extra={"peer": node, "reason": str(error)})
            self._exchange_error = str(error)
            return False
        return True

    async def _exchange_again(self) -> None:
        """Gossip once more with a node that has received this node's member record.

        The first exchange may miss a bucket type that is activated at the same moment: the
        activating node asks all nodes that it knows, and did not know this one yet. A node with
        this node's record either tells the activating node about it, or already has the type.
        """
        knowing = frozenset(self._gossip.synced_peers)
        if knowing:
            await self._exchange_with_one_of(lambda: knowing)

    async def _exchange_with_one_of(self, nodes: Callable[[], Set[NodeId]]) -> None:
        """Retry until a gossip exchange with one of `nodes` is complete.

        Gives up if none of them is connected for `NO_PEER_S`.
        """
        no_peer_s = 0.0
        logged_s = -math.inf
        while no_peer_s < NO_PEER_S:
            connected = nodes() & self._peers.connected_peers
            if await self._ask_one_of(connected):
                return
            if connected and self._clock_s() - logged_s >= LOG_PAUSE_S:
                logged_s = self._clock_s()
                log.warning(
                    "not serving yet: waiting to receive the complete cluster metadata from a peer",
                    extra={"peers": " ".join(sorted(connected)), "reason": self._exchange_error},
                )
            no_peer_s = 0.0 if connected else no_peer_s + CHECK_S
            await self._pause()

    async def _contact_all(self) -> None:
        """Dial all other nodes once, and exchange gossip records with one that responds.

        Without this, the node would use stand-ins for healthy peers that it has not dialled yet.
        After a downtime it would also serve with an outdated ring.
        """
        if await self._dial_all() and not self._has_all_gossip_records():
            await self._exchange_with_one_of(self._informed_peers)
            await self._dial_all()  # the exchange may have revealed new nodes

    async def _dial_all(self) -> bool:
        """Dial all others and exchange records with one. Returns whether any node was connected."""
        met = False
        for _ in range(round(CONTACT_S / CHECK_S)):
            peers = self._view.peers()
            connected = peers & self._peers.connected_peers
            met = met or bool(connected)
            if not self._has_all_gossip_records():
                await self._ask_one_of(self._informed_peers())
            tried = all(
                node in connected or self._peers.has_finished_a_dial(node) for node in peers
            )
            if tried and (self._has_all_gossip_records() or not met):
                break
            await self._pause()
        return met

    async def _push_own_record(self) -> None:
        gossip_record = self._view.gossip_records.get(member_gossip_record_name(self._view.me))
        assert gossip_record is not None, "announce comes first"
        await self._gossip.push(gossip_record, peers_max=PUSH_PEERS_MAX)
