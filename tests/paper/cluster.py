"""A simulated five-node cluster that tests use through HTTP, with a transcript of its messages.

Nodes have the paper's letters. A, B and C are the primaries of every key, and D and E are the
stand-ins, in that order. Latencies are constant. Hinted handoff and anti-entropy are disabled, so
that only requests change the replicas.
"""

import asyncio
import inspect
from dataclasses import replace
from functools import partial, wraps
from itertools import product
from unittest.mock import patch

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions, until
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import encode_key
from dynamo.errors import DynamoError, NotReady
from dynamo.node.peers.dispatch import RequestDispatcher
from dynamo.rpc.messages import replicas
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support.asking import key_of, seen_in
from tests.simulation.support.copies import copies_by_node
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.conditions.http_ports import HttpPorts, path_of
from tests.support.http_client import PLAIN

READS = (replicas.ReplicaGet, replicas.ReplicaGets)
WRITES = (replicas.ReplicaPut, replicas.ReplicaPuts, replicas.HintPuts)
FORWARDS = (replicas.ForwardPut,)
RELAYS = (replicas.RelayPut,)

SIBLINGS = "siblings/k"
"""A key whose bucket has `allow_mult`. The default key, `k`, has the default policy."""

LATEST = "latest/k"
"""A key whose bucket shows only the newest value."""

BUCKET_TYPES = {
    "siblings": {"allow_mult": True},
    "latest": {"allow_mult": False},
    "consistent": {"consistent": True},
}
OPTIONS = WorldOptions(
    nodes=5,
    seeds=5,
    partitions=8,
    commit_s=(0.002, 0.002),
    weather=LatencyProfile(base_s=(0.0004, 0.0004), jitter_s=0, spike_share=0, split_share=0),
    cluster=ClusterConfig(bucket_types=BUCKET_TYPES),
    settings=replace(WorldOptions().settings, anti_entropy=False, hinted_handoff=False),
)


def on_cluster(scenario, *, options=OPTIONS, prepare=None):
    """Turn a coroutine function into a test. Its first argument is a new `Cluster`.

    `prepare` is called with the world before the nodes start.
    """

    @wraps(scenario)
    def test(**parameters):
        async def run(world):
            if prepare is not None:
                prepare(world)
            cluster = Cluster(world)
            with cluster.intercept_messages():
                await cluster.start()
                await scenario(cluster, **parameters)

        in_world(1, options, run)

    _, *parameters = inspect.signature(scenario).parameters.values()
    test.__signature__ = inspect.Signature(parameters)
    return pytest.mark.simulation(test)


class Cluster:
    """Sends requests and injects faults. A string such as "BC" names several nodes."""

    def __init__(self, world):
        self.world = world
        self.names = {}
        self.transcript = []
        self._letters = {}
        self._labels = {}
        self._rejections = {}
        self._ports = HttpPorts(world)

    async def start(self):
        await self.world.start_all()
        self._ring_view = self.world.node("n1").view
        self.names = dict(zip("ABCDE", self._preference_list(key_of("k")), strict=True))
        self._letters = {name: letter for letter, name in self.names.items()}

    def _preference_list(self, key):
        preference = self._ring_view.preference_list(encode_key(key), 3)
        return [*preference.primaries, *preference.stand_ins]

    def _find_key(self, label):
        keys = (key_of(f"{label}{number}") for number in range(1000))
        key = next(key for key in keys if self._preference_list(key) == list(self.names.values()))
        self._labels[encode_key(key)] = label
        return key

    # -- requests ----------------------------------------------------------------------------------

    async def request(self, node, method, key, body=b"", headers=None, **query):
        parameters = "&".join(f"{name}={str(value).lower()}" for name, value in query.items())
        path = f"{path_of(self._find_key(key))}?{parameters}"
        self.transcript.append(f"client -> {node}  {method} {key}")
        headers = {**PLAIN, **(headers or {})}
        reply = await self._ports.ask(self.names[node], method, path, headers, body)
        self.transcript.append(f"{node} -> client  {reply.status}")
        return reply

    def put(self, node, value, key="k", **options):
        return self.request(node, "PUT", key, value.encode(), **options)

    def get(self, node, key="k", **options):
        return self.request(node, "GET", key, **options)

    def delete(self, node, key="k", **options):
        return self.request(node, "DELETE", key, **options)

    async def store_only_on(self, nodes, value, key="k"):
        """Write a value that all other nodes miss."""
        self.reject(set(self.names) - set(nodes), WRITES, NotReady)
        assert (await self.put(nodes[0], value, key, w=len(nodes), dw=1)).status == 204
        await asyncio.sleep(0.02)
        self.stop_rejecting()
        self.transcript.clear()

    def stored(self, key="k"):
        """The live values in each running node's own copy of a key. Hints are not included."""
        return {
            self._letters[name]: set(seen_in(decode_siblings(copy)).values)
            for name, (copy, _) in copies_by_node(self.world, self._find_key(key)).items()
            if copy
        }

    # -- faults ------------------------------------------------------------------------------------

    async def crash(self, nodes):
        """Kill nodes, and wait until the others have noticed."""
        for node in nodes:
            self.world.crash(self.names[node])
        await self._wait_until_unreachable(nodes, self.world.running_nodes())

    async def partition(self, side, other_side):
        """Cut the links between two sides, and wait until the first side has noticed."""
        for link in self._links(side, other_side):
            self.world.network.cut(*link, Cut.REFUSE)
        observers = [self.world.node(self.names[node]) for node in side]
        await self._wait_until_unreachable(other_side, observers)

    async def _wait_until_unreachable(self, nodes, observers):
        names = {self.names[node] for node in nodes}
        views = [observer.view for observer in observers]
        await until(lambda: all(names.isdisjoint(view.reachable) for view in views), within_s=10)

    def delay(self, side, other_side, delay_s):
        """Set the one-way latency between two sides."""
        for link in self._links(side, other_side):
            self.world.network.link(*link).base_s = delay_s

    def pause(self, nodes, for_s):
        for node in nodes:
            self.world.pause(self.names[node])
            self.world.loop.call_later(for_s, self.world.resume, self.names[node])

    def stall_disks(self, nodes, for_s):
        for node in nodes:
            self.world.machines[self.names[node]].stall_s = lambda: for_s

    def reject(self, nodes, message_types, error_type):
        """Fail these messages to the nodes, instead of delivering them."""
        self._rejections.update(dict.fromkeys(product(nodes, message_types), error_type))

    def stop_rejecting(self):
        self._rejections.clear()

    def _links(self, side, other_side):
        for near, far in product(side, other_side):
            yield self.names[near], self.names[far]
            yield self.names[far], self.names[near]

    # -- messages ----------------------------------------------------------------------------------

    def intercept_messages(self):
        """Record at the dispatchers, which see every message, unlike a receipt."""
        initialize = RequestDispatcher.__init__

        def initialize_and_intercept(dispatcher, view, *arguments, **options):
            initialize(dispatcher, view, *arguments, **options)
            dispatcher.send = partial(self._send, dispatcher.send, view.me)

        return patch.object(RequestDispatcher, "__init__", initialize_and_intercept)

    def _send(self, send, sender, receiver, message, timeout_s, on_reply, *lane, **options):
        if not isinstance(message, READS + WRITES + FORWARDS + RELAYS):
            send(receiver, message, timeout_s, on_reply, *lane, **options)
            return
        source = self._letters[sender]
        target = self._letters[receiver]
        request_text, success_text = self._describe(message)

        def record_reply(node, reply):
            has_failed = isinstance(reply, DynamoError | replicas.PutsFailed)
            text = "failed" if has_failed else success_text
            self.transcript.append(f"{target} -> {source}  {text}")
            on_reply(node, reply)

        self.transcript.append(f"{source} -> {target}  {request_text}")
        if error_type := self._rejections.get((target, type(message))):
            self.world.loop.call_later(0.001, record_reply, receiver, error_type("injected"))
        else:
            send(receiver, message, timeout_s, record_reply, *lane, **options)

    def _describe(self, message):
        """The transcript's words for a message, and for its successful reply."""
        keys = message.keys if hasattr(message, "keys") else [message.key]
        labels = " and ".join(self._labels[key] for key in keys)
        if primary := getattr(message, "stands_in_for", ""):
            labels += f", hint for {self._letters[primary]}"
        if isinstance(message, READS):
            part = "clock" if message.version_only in (True, [True] * len(keys)) else "value"
            return f"read {part} of {labels}", part
        if isinstance(message, WRITES):
            return f"write {labels}", "stored"
        verb = "forward" if isinstance(message, FORWARDS) else "relay"
        return f"{verb} {labels}", "done"


def context_of(reply):
    """The header with which a write replaces the versions in this response."""
    return {"X-Riak-Vclock": reply.headers["x-riak-vclock"]}
