"""The base class of workloads. CONTRIBUTING.md explains how to add one."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from itertools import count
from types import MappingProxyType

from dynamo.core.cluster.levels import LEVEL_MIN
from dynamo.core.ids import Bucket, Key
from tests.simulation.swarm.engine.guarantees import (
    REQUEST_ROUND_TRIPS,
    TRANSACTION_ROUND_TRIPS,
    Needs,
    Request,
)
from tests.simulation.swarm.engine.part import Part
from tests.simulation.swarm.engine.ports import WAIT_S, ask_http, ask_redis
from tests.simulation.swarm.engine.site import path_of

BUCKET_TYPES = {
    "plain": {"allow_mult": False},
    "siblings": {"allow_mult": True},
    "strict": {"allow_mult": True, "sloppy_quorum": False},
    "consistent": {"consistent": True},
    "grouped": {"group_separator": ":"},
    "grouped-consistent": {"group_separator": ":", "consistent": True},
    "counters": {"datatype": "counter"},
    "sets": {"datatype": "set"},
}
"""The bucket types of every simulated cluster, besides `default` and `redis`."""

FIRST_DATABASE = 2
HTTP_TIMEOUT_S = 10.0
REDIS_TIMEOUT_S = 4.0
BURST_PAUSE_S = 0.03


class KeyStaysUnavailableError(Exception):
    """A request keeps failing in a healthy cluster, so a workload cannot finish its check."""


class Workload(Part):
    """Clients that use one bucket or Redis database, and the rules that their responses must obey.

    Attributes:
        bucket_type: `default`, `redis`, or one of `BUCKET_TYPES`.
        properties: the properties of its bucket or database.
        clients: how many clients call `step` concurrently.
        pause_s: the mean pause between a client's steps. Before a fault begins, clients hardly
            pause, so that the fault interrupts their requests.
        level: the feature level below which the workload does not run.
        lead_s: how long it must run before the first fault begins, if that matters.
        aftermath_s: how long it must run after the faults have ended, if that matters.
        awaits_recovery: whether the cluster must settle after each round.
        shares: maps each bucket that the regions must share for it to the options of `share`.
        tolerates_flushes: whether operators may flush its bucket. See `Site.may_be_flushed`.
        bucket: its own bucket or database.
    """

    bucket_type = "default"
    properties = None
    clients = 3
    pause_s = 1.0
    level = LEVEL_MIN
    lead_s = None
    aftermath_s = 0
    awaits_recovery = True
    shares = MappingProxyType({})
    tolerates_flushes = False

    def __init__(self, site):
        super().__init__(site)
        name = self.name
        if self.bucket_type == "redis":
            name = str(FIRST_DATABASE + len(site.workloads))
        self.bucket = Bucket(self.bucket_type.encode(), name.encode())
        self.new_number = count(1).__next__

    # -- hooks, in addition to those of `Part` -----------------------------------------------------

    async def step(self, client):
        """Send a few requests as client number `client`, and check or record the responses."""
        raise NotImplementedError

    async def prepare_round(self):
        """Prepare keys while the cluster is healthy. The round's faults have no victims yet."""

    async def run(self):
        """Work during one round. `site.round` has its faults and its timing."""
        await asyncio.gather(*map(self._run_client, range(self.clients)))

    async def finish_round(self):
        """Check the round. Its faults have ended, but hints may be pending."""

    def check_dumped(self, states):
        """Check a dump that has just ended, given the state of each `Key` in it."""

    async def before_restore(self, node):
        """Send requests that change nothing to a new cluster, which is about to get a dump."""

    async def check_restored(self, node, dump):
        """Check a new cluster with a restored dump, which has a `began_s` and an `ended_s`."""

    # -- requests ----------------------------------------------------------------------------------

    def any_node(self):
        """A node that serves. Before a fault begins, clients favour the nodes that it will hit."""
        site = self.site
        nodes = site.entry_nodes
        if site.round and site.now_s() < site.round.onset_s and self.rng.random() < 0.5:
            victims = {node for fault in site.round.faults for node in fault.victims}
            nodes = [node for node in nodes if node in victims] or nodes
        return self.rng.choice(nodes)

    def entry(self, key, **fields):
        """An entry of `POST /transactions` for a key in the workload's bucket."""
        return {"type": self.bucket_type, "bucket": self.name, "key": key, **fields}

    async def http(self, method, path, body=b"", *, keys, headers=None, node=None, needs=None):
        """Send an HTTP request, and check it against the guarantee table.

        Args:
            method: the HTTP method.
            path: relative to the workload's bucket, unless it begins with a slash.
            body: bytes, or a document to send as JSON.
            keys: the names of the keys that the request uses.
            headers: further request headers.
            node: the receiving node. The default is any that serves.
            needs: the request's row in the table, if it is not that of the bucket's plain writes.
        """
        node = node or self.any_node()
        is_transaction = path == "/transactions"
        what = f"{method} {path.strip('/').split('/')[0]}"
        if not path.startswith("/"):
            path = f"{path_of(self.bucket)}/{path}"
        path += f"{'&' if '?' in path else '?'}timeout={HTTP_TIMEOUT_S * 1000:.0f}"
        request = self._request(what, node, keys, needs, is_transaction, HTTP_TIMEOUT_S)
        response = await self._send(request, ask_http(node, method, path, headers, body))
        self.site.note(
            f"{method} {path} {body!s:.300} at {node} from {request.began_s:.4f}:"
            f" {response.status} {response.body!s:.200}"
        )
        return response

    async def redis(self, *commands, keys, node=None, needs=None, wait_s=WAIT_S, **terms):
        """Send a pipeline to the workload's database. Most arguments are like those of `http`.

        The client gives up after `wait_s`. `terms` replace attributes of the `Request`.
        """
        node = node or self.any_node()
        what = commands[0][0]
        is_transaction = what == "MULTI" or (len(commands) == 1 and len(keys) > 1)
        request = self._request(what, node, keys, needs, is_transaction, REDIS_TIMEOUT_S)
        if not is_transaction:
            request.round_trips *= len(commands)
        request = replace(request, **terms)
        database = int(self.bucket.bucket)
        replies = await self._send(request, ask_redis(node, database, commands, wait_s=wait_s))
        self.site.note(f"{commands!s:.300} at {node} from {request.began_s:.4f}: {replies!s:.300}")
        return replies

    async def insist(self, request):
        """The response to `request()`, which is repeated until it succeeds. For final reads."""
        for _ in range(10):
            if not (response := await request()).failure:
                return response
            await asyncio.sleep(1)
        raise KeyStaysUnavailableError(response.failure)

    def _request(self, what, node, names, needs, is_transaction, timeout_s):
        if needs is None:
            is_strict = self.bucket_type in ("strict", "consistent", "grouped-consistent", "redis")
            is_sloppy = (self.properties or {}).get("sloppy_quorum", not is_strict)
            needs = Needs.ANY_NODES if is_sloppy else Needs.MAJORITY
        return Request(
            what=f"{self.name} {what}",
            node=node,
            keys=frozenset(Key(*self.bucket, name.encode()) for name in names),
            needs=needs,
            is_transaction=is_transaction,
            timeout_s=timeout_s,
            round_trips=TRANSACTION_ROUND_TRIPS if is_transaction else REQUEST_ROUND_TRIPS,
        )

    async def _send(self, request, exchange):
        is_covered = self.site.world_of(request.node) in self.site.worlds  # not a dump's target
        if is_covered:
            self.site.guarantees.begin(request)
        response = await exchange
        if is_covered:
            self.site.guarantees.end(request, response.failure)
        if response.is_unexpected:
            self.report("rejected", request.what, response.failure)
        self.count(response.outcome.name.lower())
        return response

    async def _run_client(self, client):
        timing = self.site.round
        while not timing.has_ended.is_set():
            if self.site.now_s() < timing.onset_s:
                await asyncio.sleep(self.rng.uniform(0, BURST_PAUSE_S))
            await self.step(client)
            if self.site.now_s() >= timing.onset_s:
                pause_s = self.rng.expovariate(1 / self.pause_s) * timing.slowdown(
                    self.site.now_s()
                )
                with suppress(TimeoutError):
                    async with asyncio.timeout(pause_s):
                        await timing.has_ended.wait()
