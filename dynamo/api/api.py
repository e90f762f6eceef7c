"""The interface of a node to its front ends (HTTP, Redis), which only parse and render.

A rule enforced here holds for every protocol, and the simulation can test it without a front end.
"""

import asyncio
import secrets
from collections.abc import Callable
from typing import Final

from dynamo.api.admin import AdminReports
from dynamo.api.admission import BEAT_S, AdmissionControl
from dynamo.api.buckets import BucketService
from dynamo.api.bulk import BulkRequests
from dynamo.api.client_source import ClientSource
from dynamo.api.cluster import ClusterService
from dynamo.api.datatypes import DatatypeService
from dynamo.api.fairness.gate import AdmissionGate
from dynamo.api.fairness.scheduler import FairScheduler
from dynamo.api.fairness.statistics import AdmissionStatistics
from dynamo.api.freezes import FreezeGuard
from dynamo.api.keys import MultiKeyRunner
from dynamo.api.logins import LoginChecker
from dynamo.api.memory.answers import AnswerMemoryReservation
from dynamo.api.memory.budget import MemoryBudget
from dynamo.api.objects import ObjectService
from dynamo.api.password_checks import PasswordChecker
from dynamo.api.queries import QueryService
from dynamo.api.ranges import RangeReader
from dynamo.api.readiness import ReadinessCheck
from dynamo.api.retries import RetryService
from dynamo.api.saturation import SaturationMeter
from dynamo.api.transactions import TransactionService
from dynamo.api.users import UserAdmin
from dynamo.core.reports.traffic_rankings import ClientProtocol
from dynamo.node.feature import Feature
from dynamo.node.node import ClientServer as ClientServer
from dynamo.node.node import Node
from dynamo.node.work_budget import WorkShare as WorkShare
from dynamo.process.ticks import time_to_next_tick_s
from dynamo.tls.certificates import NodeCertificates

_IDLE_TICK_S: Final = 0.5

_ON_LOOPBACK = frozenset({"localhost", "127.0.0.1", "::1", "0.0.0.0", "::"})
"""A node that listens on one of these hosts is reached through the loopback interface."""


class OpenStreams:
    """The responses that stay open, which are watches. Without that feature there are none.

    Attributes:
        streams_max: the limit on their number. A front end lowers it if it has few connections.
    """

    streams_max = 0

    @property
    def stream_count(self) -> int:
        """The number of open streams."""
        return 0

    def set_stopping(self, *, is_stopping: bool) -> None:
        """End all streams and refuse new ones, or accept them again."""


class ApiFeature(Feature):
    """A feature with services for its front ends.

    Attributes:
        streams: its responses that stay open, if it has any. Only one feature may have them.
    """

    streams: OpenStreams | None = None

    def __init__(self, node: Node) -> None:
        """Build its parts and hooks."""

    def add_services(self, api: "Api", node: Node) -> None:
        """Add its services to `api.installed`."""


class Api:
    """The interface of one node for all its front ends.

    Attributes:
        objects: reads and writes.
        bulk: the same for several keys of a bucket.
        transactions: atomic writes of several objects in consistent buckets.
        datatypes: reads and updates of counters, sets, maps and the like.
        buckets: bucket properties, bucket types, and listings of keys and buckets.
        keys: runs the single-key requests that make up a multi-key request.
        queries: finds keys by their names or their secondary index terms.
        ranges: reads the keys that a query finds, with their values.
        cluster: changes of the members and of the feature level.
        admin: reports for operators.
        readiness: whether load balancers should send clients here.
        users: changes users and their grants.
        logins: decides who may make a request.
        admission: how many requests may be in flight, at all front ends together.
        gate: shares that capacity fairly between workloads.
        freezes: identifies the writes that waited while this process was frozen.
        memory: limits the memory of large requests in flight.
        work_budget: limits the long computations of each event loop iteration.
        streams: the responses that stay open.
        features: the node's optional features.
        installed: the parts and services of those features.
        config: the node's settings.
        cluster_name: as in the settings.
        tls: returns the TLS context for the `Listener` of each front end; None without TLS.
        random_bits: the node's source of randomness.
        why_not_serving: why the node rejects requests for data; "" if it accepts them.
        wall_ms: the node's wall clock.
        cluster_ms: the cluster time, against which expiry and deadlines are checked.
        stopwatch_s: the node's precise clock, for latencies.
    """

    def __init__(
        self,
        node: Node,
        *,
        local_password: str = "",
        certificates: NodeCertificates | None = None,
        secret_bytes: Callable[[int], bytes] = secrets.token_bytes,
        cpu_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """Serve a node.

        Args:
            node: the node to serve.
            local_password: the password of the user `local-admin`; "" if there is none.
            certificates: for TLS.
            secret_bytes: draws passwords and salts. The node's randomness is not secret.
            cpu_s: the CPU time of the process. A simulated node uses none.
        """
        self._node = node
        self.config = config = node.config
        self.cluster_name = node.cluster.name
        self.tls = (lambda: certificates.contexts.for_clients) if certificates else None
        self.random_bits = node.rng.getrandbits
        self.why_not_serving = node.why_not_serving
        self.wall_ms = node.wall_ms
        self.cluster_ms = node.cluster_ms
        self.stopwatch_s = node.stopwatch_s
        self.work_budget = node.ctx.work_budget
        self.buckets = BucketService(node)
        self.queries = QueryService(node, self.buckets)
        self.admission = AdmissionControl(
            in_flight_max=config.requests_in_flight_max, queue_s_max=config.queue_s_max
        )
        self._saturation = SaturationMeter(cpu_s)
        node.statistics.add(self._saturation.metrics())
        self.freezes = FreezeGuard(
            node.stopwatch_s, cpu_s, node.cluster.stragglers_s_max, node.ctx.freezes
        )
        node.statistics.add(self.freezes.metrics())
        scheduler = FairScheduler(self.admission, is_fair=config.fair_admission)
        admission_statistics = AdmissionStatistics(scheduler, node.traffic)
        node.statistics.add(admission_statistics.metrics())
        self.gate = AdmissionGate(scheduler, self.freezes, admission_statistics)
        grace_s = min(config.primary_grace_s, config.replica_timeout_s)
        self.keys = keys = MultiKeyRunner(self.gate, node.stopwatch_s, grace_s, self.work_budget)
        self.memory = MemoryBudget.for_settings(config)
        node.statistics.add(self.memory.metrics())
        self.objects = ObjectService(node, self.buckets, self.memory)
        self.retries = RetryService(node, self.buckets)
        self.bulk = BulkRequests(self.objects, self.buckets, keys)
        self.transactions = TransactionService(node, self.buckets, self.gate)
        self.ranges = RangeReader(self.queries, self.bulk)
        self.datatypes = DatatypeService(node, self.buckets, self.objects)
        self.run_with_request_id = node.request_log.run_with_request_id
        self.cluster = ClusterService(node)
        self.admin = AdminReports(node, self.buckets, certificates)
        self._passwords = PasswordChecker(secret_bytes)
        self.users = UserAdmin(node, self._passwords, secret_bytes)
        self.logins = LoginChecker(
            config.logins, node.view.users, self._passwords, local_password.encode()
        )
        node.statistics.add(self.logins.metrics())
        self.readiness = ReadinessCheck(node, self.admin)
        self.streams = OpenStreams()
        self.features = [feature for feature in node.features if isinstance(feature, ApiFeature)]
        self.installed = node.installed
        self._tick_timer: asyncio.TimerHandle | None = None
        for feature in self.features:
            feature.add_services(self, node)
            self.streams = feature.streams or self.streams
        node.traffic.read_watch_count = lambda: self.streams.stream_count

    @property
    def epoch(self) -> int:
        """The epoch of the node's placement."""
        return self._node.view.ring.epoch

    @property
    def level(self) -> int:
        """The cluster's feature level, as this node knows it."""
        return self._node.view.level

    def count_server_error(self) -> None:
        """Count a request that failed through no fault of its client."""
        self._node.ctx.counters.server_errors += 1

    def new_answer_memory(self) -> AnswerMemoryReservation:
        """A new, empty memory reservation that counts against the budget for responses."""
        return AnswerMemoryReservation(self.memory.buffers)

    def own_http_address(self) -> tuple[frozenset[str], int]:
        """The host names under which clients reach this node without a proxy, and its HTTP port."""
        config = self._node.config
        hosts = {self._node.view.me, config.http_host, config.advertised_http.host}
        if config.http_host in _ON_LOOPBACK:
            hosts |= _ON_LOOPBACK
        return frozenset(map(str.lower, hosts)), config.http_port

    def new_client_source(self, protocol: ClientProtocol, host: str) -> ClientSource:
        """Represent a new connection from this IP address in the Traffic report."""
        return ClientSource(self._node.traffic, self.logins, protocol, host)

    def start(self) -> None:
        """Start measuring the lag of the event loop, for admission control and monitoring."""
        self._stop_ticks()
        loop = asyncio.get_running_loop()
        self.gate.scheduler.resume(loop.time())
        self._tick_timer = loop.call_later(BEAT_S, self._on_tick, loop.time())

    def stop(self) -> None:
        """Stop measuring lag and hashing passwords."""
        self._passwords.close()
        self._stop_ticks()

    def _stop_ticks(self) -> None:
        self.admission.on_request = None
        if self._tick_timer is not None:
            self._tick_timer.cancel()

    def _on_tick(self, since_s: float) -> None:
        now_s = asyncio.get_running_loop().time()
        self.start()
        self.admission.update_limit(now_s - since_s, self._node.count_stalled_requests())
        self.gate.on_beat(now_s, now_s - since_s - BEAT_S)
        self._saturation.record_timer(since_s + BEAT_S, now_s, self.gate.scheduler.longest_wait_s)
        self._node.statistics.last_minute.take_sample(now_s)
        if self.admission.is_idle:
            self.gate.scheduler.forget_workloads()
            self._stop_ticks()
            self._schedule_idle_tick()

    def _schedule_idle_tick(self) -> None:
        """Take samples at a slow rate until the next client request."""
        loop = asyncio.get_running_loop()
        self.admission.on_request = self.start
        delay_s = time_to_next_tick_s(_IDLE_TICK_S)
        self._tick_timer = loop.call_later(delay_s, self._on_idle_tick, loop.time() + delay_s)

    def _on_idle_tick(self, due_s: float) -> None:
        now_s = asyncio.get_running_loop().time()
        self._schedule_idle_tick()
        # A node without clients of its own can still be saturated by requests from its peers.
        self._saturation.record_timer(due_s, now_s)
        self._node.statistics.last_minute.take_sample(now_s)
