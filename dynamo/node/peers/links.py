"""A node's connections to its peers.

heartbeats, gossip            background messages, independent of client requests
    |
peers -- network -- server    each node sends its requests on connections that it dialled
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence

from dynamo.core.cluster.failure_detector import FailureDetector, PeerStatus
from dynamo.core.cluster.levels import ReleaseInfo
from dynamo.core.cluster.lineage import Lineage
from dynamo.core.ids import Address, NodeId
from dynamo.core.support.metrics import CounterMetric, Gauge, Metric
from dynamo.node.calls import DONE
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gate import MembershipGate
from dynamo.node.membership.gossip import Gossip
from dynamo.node.membership.heartbeats import Heartbeats
from dynamo.node.part import Handlers, HandlerTable, Job, Part, immediate_handler
from dynamo.node.peers.seed_discovery import SeedDiscovery
from dynamo.rpc.caller import PeersLimits
from dynamo.rpc.handshake import HANDSHAKE_S_MAX, ClusterHandshakeParty
from dynamo.rpc.instances import PeerProcessRegistry
from dynamo.rpc.link import REDIAL_S_MAX, REDIALS_AT_ONCE
from dynamo.rpc.messages.membership import GossipCompare, GossipExchange, GossipOffer, Heartbeat
from dynamo.rpc.peers import Peers
from dynamo.rpc.server import RpcServer, ServerLimits
from dynamo.rpc.wire import Wire

PAUSE_S = 1.0
"""How long a peer may be silent before it is suspected: a busy machine or interpreter can pause."""

TLS_S_MAX = 3.0
"""The extra time that a dial with TLS may take."""

HEARTBEATS_MISSED_MAX = 4
"""After a process has missed more heartbeats than this, another one may take over its node id."""


class PeerLinks(Part):
    """A node's connections to its peers.

    Attributes:
        seeds: the seeds in the settings that have a node ID, with their addresses.
        discovery: identifies the other seeds.
        instances: tracks which process is using each peer's node id.
        peers: sends requests to other nodes.
        server: receives requests from other nodes.
        served: the handlers for those requests.
        detector: estimates how likely it is that each node is down.
        heartbeats: tracks which nodes are reachable.
        gossip: exchanges gossip records.
    """

    def __init__(
        self,
        ctx: NodeContext,
        view: ClusterView,
        gate: MembershipGate,
        wire: Wire,
        lineage: Lineage,
        program: Callable[[], ReleaseInfo],
    ) -> None:
        self.served: HandlerTable = {}
        self._view = view
        self._clock_s = ctx.clock_s
        self._config = ctx.config
        self._dials: Counter[NodeId] = Counter()
        self.seeds = ctx.config.named_seeds
        identity = ClusterHandshakeParty(
            node_id=view.me,
            cluster=ctx.cluster.name,
            cluster_fingerprint=ctx.cluster.fingerprint(),
            lineage=lineage,
            address=str(ctx.config.advertised_rpc),
            record_of=view.membership.get,
            gate=gate,
            program=program,
            requires_tls=ctx.config.requires_peer_tls,
        )
        self.instances = PeerProcessRegistry(silence_s=self._silence_s(1))
        self._gate = gate
        gate.on_change.append(self.disconnect_refused_peers)
        self.peers = Peers(
            wire,
            identity,
            self.instances,
            resolve=self._resolve,
            rng=ctx.rng,
            limits=PeersLimits(
                frame_bytes_max=ctx.frame_bytes_max,
                dial_timeout_s=HANDSHAKE_S_MAX + (TLS_S_MAX if ctx.config.dials_with_tls else 0),
            ),
        )
        if len(self.seeds) <= REDIALS_AT_ONCE:
            # If the only seed has lost its disk, it founds a new cluster unless it is dialled soon.
            self.peers.urgent = self.seeds.keys()
        self.discovery = SeedDiscovery(ctx.config, view, wire, self.peers, self.update_connections)
        self.server = RpcServer(
            wire,
            identity,
            self.instances,
            self.served,
            limits=ServerLimits(frame_bytes_max=ctx.frame_bytes_max),
        )
        self.server.on_hello = self.peers.on_hello
        self.detector = FailureDetector(
            expected_s=ctx.config.heartbeat_interval_s,
            suspect_phi=ctx.config.suspect_phi,
            pause_s=PAUSE_S,
        )
        self.heartbeats = Heartbeats(
            ctx, view, self.peers, self.detector, lambda: self.server.callers
        )
        self.peers.on_connected = self._on_connected
        self.peers.on_lost = self.heartbeats.on_disconnected
        self.peers.on_answer = self.detector.on_sign_of_life
        self.peers.on_failure = self.heartbeats.probe_until_answered
        self.gossip = Gossip(ctx, view, self.peers, candidates=self._wanted_peers)
        self.heartbeats.on_peer_status.append(
            lambda node, status: self.gossip.on_peer_status(node, is_up=status is PeerStatus.UP)
        )

    def handlers(self) -> Handlers:
        return {
            Heartbeat: immediate_handler(lambda _: DONE),
            GossipOffer: immediate_handler(self.gossip.on_offer),
            GossipCompare: immediate_handler(self.gossip.on_compare),
            GossipExchange: lambda request, incoming: incoming.respond(
                self.gossip.on_exchange(request, incoming.node)
            ),
        }

    def jobs(self) -> Mapping[str, Job]:
        return {**self.heartbeats.jobs(), **self.gossip.jobs(), **self.discovery.jobs()}

    def metrics(self) -> Sequence[Metric]:
        peers = self.peers
        server = self.server
        return [
            Gauge(
                "ring_num_partitions",
                "number of ring partitions",
                lambda: self._view.ring.partitions,
            ),
            Gauge(
                "peers_connected",
                "peers to which this node is connected",
                lambda: len(peers.connected_peers),
            ),
            Gauge(
                "unprotected",
                "1 if other machines can reach a port that requires neither credentials nor a"
                " certificate",
                lambda: int(self._config.has_open_client_port or self._config.has_open_peer_port),
            ),
            CounterMetric("peer_dials", "attempts to connect to peers", lambda: peers.dials),
            Gauge(
                "duplicate_nodes",
                "node IDs in use by two processes",
                lambda: len(self.instances.duplicate_nodes(self._clock_s())),
            ),
            CounterMetric(
                "opinions_changed",
                "peer status changes (up, suspect or down) in the failure detector",
                lambda: self.heartbeats.changes,
            ),
            CounterMetric(
                "requests_from_peers", "requests received from peers", lambda: server.requests_in
            ),
            CounterMetric(
                "requests_to_peers", "requests sent to peers", lambda: peers.requests_out
            ),
            CounterMetric(
                "replies_late",
                "replies received after their request timed out",
                lambda: peers.replies_late,
            ),
            CounterMetric(
                "peer_bytes_in",
                "bytes received from peers",
                lambda: peers.bytes_in + server.bytes_in,
            ),
            CounterMetric(
                "peer_bytes_out", "bytes sent to peers", lambda: peers.bytes_out + server.bytes_out
            ),
        ]

    async def listen(self) -> None:
        """Start accepting connections from other nodes.

        Raises:
            OSError: the address cannot be used.
        """
        await self.server.start(self._config.rpc_address)

    def have_peers_connected_back(self) -> bool:
        """Whether every reachable peer has also connected back and sent this node a request."""
        return self._view.reachable - {self._view.me} <= self.server.callers

    def disconnect_refused_peers(self) -> None:
        """End the connections that the gate would no longer accept."""
        self.instances.disconnect_unwanted(
            lambda peer: self._gate.must_disconnect(peer.node, peer.process.statement)
        )

    def update_connections(self) -> None:
        """Connect to all wanted nodes, and close the connections to others."""
        self.peers.keep_connected_to(self._wanted_peers())
        turn_intervals = self.heartbeats.intervals_per_rotation
        self.instances.silence_s = self._silence_s(turn_intervals)
        # Redial less often as heartbeats become less frequent. Otherwise redials from a large
        # cluster would keep an overloaded node overloaded.
        skipped_s = (turn_intervals - 1) * self._config.heartbeat_interval_s
        self.peers.silent_redial_s_max = max(REDIAL_S_MAX, skipped_s)

    def _silence_s(self, turn_intervals: int) -> float:
        intervals = turn_intervals - 1 + HEARTBEATS_MISSED_MAX
        return PAUSE_S + intervals * self._config.heartbeat_interval_s

    async def close(self) -> None:
        """Close all connections."""
        await self.server.drain()
        await self.peers.close()
        await self.server.close()

    def _wanted_peers(self) -> list[NodeId]:
        """The nodes to be connected to: members, and seeds that are not known to be removed."""
        membership = self._view.membership
        seeds = self.seeds | self.discovery.seeds
        strangers = {seed for seed in seeds if membership.get(seed) is None}
        return sorted((self._view.peers() | strangers) - {self._view.me})

    def _resolve(self, node: NodeId) -> Address | None:
        """The address to dial: the one in the settings, or else the last known one.

        For a seed, dials alternate between its last known address and its seed address. This lets a
        cluster re-form even if every node changed its address while it was down.
        """
        overridden = self._config.peer_addresses.get(node)
        if overridden is not None:
            return overridden
        record = self._view.membership.get(node)
        known = [record.rpc] if record is not None else []
        seed = self.seeds.get(node) or self.discovery.seeds.get(node)
        if seed is not None and seed not in known:
            known.append(seed)
        self._dials[node] += 1
        return known[self._dials[node] % len(known)] if known else None

    def _on_connected(self, node: NodeId) -> None:
        self.heartbeats.on_connected(node)
        # Send a heartbeat immediately: a starting peer waits for a first request from this node.
        self.peers.send(node, Heartbeat(), HANDSHAKE_S_MAX, lambda _node, _reply: None)
