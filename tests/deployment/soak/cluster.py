"""The faults of the soak test, and its measurements of the nodes."""

import json
import ssl
import time
from base64 import b64encode
from contextlib import closing, contextmanager
from http.client import HTTPException, HTTPSConnection
from itertools import cycle, permutations, product

from tests.benchmarks.figures import tell
from tests.deployment.guide import FRONTS
from tests.deployment.hosts import entered, run, until

ADDRESSES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
PORTS = (8098, 8099)
NODES = list(product(ADDRESSES, PORTS))
RESOURCES = ("memory_own_bytes", "open_files", "event_loop_tasks", "watches", "staged_bytes")
SLOW_ENDS = ADDRESSES[:2]
"""The machines that the slow link connects. They never restart, so a leak adds up."""
SLOW_BYTES_PER_SECOND = 600_000
"""Four pairs of nodes share this speed. It is enough for the small values only."""


class Cluster:
    """The manual's three machines, with two nodes each."""

    def __init__(self, machines):
        self._machines = machines
        self._front = machines[FRONTS["front"]]
        self._tls = ssl.create_default_context(cadata=self._front.do("cat shop/ca.pem"))
        login = self._front.do("cat shop/logins/admin.login").strip()
        self._headers = {"Authorization": f"Basic {b64encode(login.encode()).decode()}"}

    def faults(self):
        """Endless faults. Only the last machine restarts, so a leak adds up on the other two."""
        for address in cycle(ADDRESSES):
            others = [other for other in ADDRESSES if other != address]
            yield self._partitioned(address, others)
            yield self._frozen(address)
            yield self._stopped(ADDRESSES[-1], is_crash=True)
            yield self._partitioned(address, others[:1])
            yield self._stopped(ADDRESSES[-1], is_crash=False)

    @contextmanager
    def slow_link(self):
        """Limit the speed between two machines. Their other links, as to the front, stay fast."""
        for source, target in permutations(SLOW_ENDS):
            self._control_traffic(
                source,
                "qdisc add dev eth0 root handle 1: htb",
                "class add dev eth0 parent 1: classid 1:1 htb rate 1gbit quantum 65536",
                f"qdisc add dev eth0 parent 1:1 tbf rate {SLOW_BYTES_PER_SECOND}bps"
                " burst 16kb latency 200ms",
                f"filter add dev eth0 parent 1: protocol ip u32 match ip dst {target} flowid 1:1",
            )
        yield
        for source in SLOW_ENDS:
            self._control_traffic(source, "qdisc delete dev eth0 root")

    def _control_traffic(self, address, *commands):
        namespace = self._machines[address].namespace
        run("tc", "-n", namespace, "-batch", "-", input="\n".join(commands) + "\n")

    def measure_slow_link(self, duration_s):
        """The highest value of each metric of slow links, for the machines at both ends."""
        highest = dict.fromkeys(product(SLOW_ENDS, ("slow_links_full", "staged_bytes")), 0)
        until_s = time.monotonic() + duration_s
        while time.monotonic() < until_s:
            time.sleep(1)
            for node in product(SLOW_ENDS, PORTS):
                statistics = self.read_statistics(node)
                for (address, metric), value in highest.items():
                    if address == node[0]:
                        highest[address, metric] = max(value, statistics.get(metric, 0))
        return highest

    @contextmanager
    def _partitioned(self, address, others):
        links = [*product([address], others), *product(others, [address])]
        for source, target in links:
            self._machines[source].drop_packets_to(target)
        yield
        for source, target in links:
            self._machines[source].deliver_packets_to(target)

    @contextmanager
    def _frozen(self, address):
        pid = self._machines[address].find_listener(PORTS[0])
        self._machines[address].do(f"kill -STOP {pid}")
        yield
        self._machines[address].do(f"kill -CONT {pid}")

    @contextmanager
    def _stopped(self, address, *, is_crash):
        machine = self._machines[address]
        if is_crash:
            machine.do("systemctl kill --signal=KILL dynamo")
        machine.do("systemctl stop dynamo")
        yield
        machine.do("systemctl start dynamo")

    def read_statistics(self, node):
        """The node's `/stats`, which are empty if it does not respond."""
        connection = HTTPSConnection(*node, context=self._tls, timeout=3)
        with entered(self._front.namespace), closing(connection):
            try:
                connection.request("GET", "/stats", headers=self._headers)
                with connection.getresponse() as response:
                    return json.load(response) if response.status == 200 else {}
            except (OSError, HTTPException):
                return {}

    def is_connected(self):
        peer_lists = (self.read_statistics(node).get("connected_nodes", []) for node in NODES)
        return all(len(peers) == len(NODES) - 1 for peers in peer_lists)

    def measure_idle_resources(self):
        """Each node's lowest use of each resource in half a minute, once handoff has ended."""
        until(lambda: all(self.read_statistics(node).get("hints_held") == 0 for node in NODES))
        lowest = {}
        cpu_s = self._read_cpu_times()
        for _ in range(6):
            time.sleep(5)
            for address, port in NODES:
                machine = self._machines[address]
                files = machine.do(f"ls /proc/{machine.find_listener(port)}/fd").split()
                used = self.read_statistics((address, port)) | {"open_files": len(files)}
                for resource in RESOURCES:
                    subject = (f"{address}:{port}", resource)
                    lowest[subject] = min(used[resource], lowest.get(subject, used[resource]))
        used_s = [now - then for now, then in zip(self._read_cpu_times(), cpu_s, strict=True)]
        tell(f"CPU seconds of the idle nodes, which release memory only if this is low: {used_s}")
        return lowest

    def _read_cpu_times(self):
        return [self.read_statistics(node)["cpu_seconds_total"] for node in NODES]
