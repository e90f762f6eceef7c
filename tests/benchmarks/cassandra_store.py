"""A Cassandra cluster, and its CQL requests, as `socket_load.py` needs them.

The frames are those of version 4 of its native protocol. Node N listens on 127.0.0.N.
"""

import ctypes
import json
import re
import shutil
import signal
import socket
import struct
import subprocess
import tempfile
import time
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from chaos.clusters.local.cache import cache_directory
from dynamo.bench.schedule import PlannedRequest
from tests.benchmarks.figures import tell
from tests.benchmarks.socket_load import (
    LOAD_TRIES_MAX,
    REPLY_S_MAX,
    Clients,
    Refused,
    WrongReply,
    receive,
    value_of,
)

VERSION = "5.0.9"

_POM = f"""<project><modelVersion>4.0.0</modelVersion>
<groupId>benchmark</groupId><artifactId>benchmark</artifactId><version>1</version>
<dependencies><dependency><groupId>org.apache.cassandra</groupId>
<artifactId>cassandra-all</artifactId><version>{VERSION}</version></dependency></dependencies>
</project>"""

_LOGBACK = """<configuration><appender name="out" class="ch.qos.logback.core.ConsoleAppender">
<encoder><pattern>%d %level %m%n</pattern></encoder></appender>
<root level="ERROR"><appender-ref ref="out"/></root></configuration>"""

_OPENED = (
    *(f"java.base/java.{name}" for name in ("io", "math", "net", "nio", "util")),
    *(f"java.base/java.lang{name}" for name in ("", ".module", ".reflect")),
    *(f"java.base/java.util.concurrent{name}" for name in ("", ".atomic")),
    *(f"java.base/jdk.internal.{name}" for name in ("loader", "math", "misc", "module")),
    *(f"java.base/jdk.internal.{name}" for name in ("ref", "reflect")),
    "java.base/sun.nio.ch",
    "java.management.rmi/com.sun.jmx.remote.internal.rmi",
    "java.rmi/sun.rmi.registry",
    "java.rmi/sun.rmi.server",
    "jdk.management/com.sun.management.internal",
)

_SCHEMA = (
    b"CREATE KEYSPACE IF NOT EXISTS b"
    b" WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}",
    b"CREATE TABLE IF NOT EXISTS b.t (k blob PRIMARY KEY, v blob)",
)
_SELECT, _INSERT = b"SELECT v FROM b.t WHERE k = ?", b"INSERT INTO b.t (k, v) VALUES (?, ?)"

_HEADER = struct.Struct(">BBhBi")  # version, flags, stream, opcode, length of the body
_ERROR, _STARTUP, _QUERY, _PREPARE, _EXECUTE = 0, 1, 7, 9, 10
_QUORUM, _ALL = 4, 5
_WITH_VALUES_WITHOUT_METADATA = 3
_VOID = _ONE_ROW = struct.pack(">i", 1)

_READINESS_KEYS = 32  # enough for every node to be a replica of at least one
_LOAD_CLIENTS = 48
_LOAD_BATCH_KEYS = 100_000
_START_S_MAX = 300
_COMPACTIONS_S_MAX = 900
_PR_SET_PDEATHSIG = 1


def fetch_jars():
    """The directory of Cassandra's jars, which Maven fills at the first call."""
    jars = cache_directory() / f"cassandra-{VERSION}"
    for program in ("java",) if jars.exists() else ("java", "mvn"):
        if not shutil.which(program):
            raise SystemExit(
                f"{program} is not on PATH. Install Java 17 and Maven;"
                " on Debian: apt-get install openjdk-17-jre-headless maven"
            )
    if not jars.exists():
        jars.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=jars.parent) as project:
            Path(project, "pom.xml").write_text(_POM)
            command = ("mvn", "-q", "-B", "dependency:copy-dependencies", "-DoutputDirectory=jars")
            if subprocess.run(command, cwd=project, timeout=1800).returncode:
                raise SystemExit("Maven could not fetch Cassandra. It needs Maven Central.")
            Path(project, "jars").rename(jars)
    return jars


def _frame(opcode, body):
    return _HEADER.pack(4, 0, 0, opcode, len(body)) + body


def _sized(data):
    return struct.pack(">i", len(data)) + data


def _body(received):
    """The body of a reply; None while it is incomplete."""
    if len(received) < _HEADER.size:
        return None
    *_, opcode, length = _HEADER.unpack_from(received)
    body = received[_HEADER.size :]
    if len(body) < length:
        return None
    if opcode == _ERROR:
        raise Refused(body[6:200].decode(errors="replace"))
    return body


def _ask(link, frame):
    link.sendall(frame)
    received = b""
    while (body := _body(received)) is None:
        received += receive(link)
    return body


def _host(node):
    return f"127.0.0.{node + 1}"


class CassandraStore:
    """Uses prepared statements at QUORUM, on a table with the default options."""

    name = "Cassandra"
    finishes_writes_at_rest = False

    def __init__(self, jars, directory, base_port, nodes):
        self.nodes = range(nodes)
        self._jars = jars
        self._directory = directory
        self._cql_port, self._peer_port, *self._jmx_ports = range(base_port, base_port + 2 + nodes)
        self._processes = {}
        self._statement_ids = {}
        opened = (f"--add-opens={name}=ALL-UNNAMED" for name in _OPENED)
        logback = f"-Dlogback.configurationFile={directory}/logback.xml"
        self._java = ("java", *opened, logback, "-cp", f"{jars}/*")

    @property
    def pids(self):
        return [process.pid for process in self._processes.values()]

    def connect(self, node):
        with ExitStack() as on_error:
            address = _host(node), self._cql_port
            link = on_error.enter_context(socket.create_connection(address, REPLY_S_MAX))
            _ask(link, _frame(_STARTUP, b"\0\1\0\x0bCQL_VERSION\0\x053.0.0"))
            on_error.pop_all()
        return link

    def encode(self, request, consistency=_QUORUM):
        is_write, key = request
        options = struct.pack(">hBh", consistency, _WITH_VALUES_WITHOUT_METADATA, 1 + is_write)
        values = _sized(b"k%d" % key) + (_sized(value_of(key)) if is_write else b"")
        return _frame(_EXECUTE, self._statement_ids[is_write] + options + values)

    def is_answered(self, request, received):
        if (body := _body(received)) is None:
            return False
        # Warnings and metadata come first.
        end = _VOID if request.is_write else _ONE_ROW + _sized(value_of(request.key))
        if not body.endswith(end):
            raise WrongReply(f"{request}: {bytes(received)!r}")
        return True

    def load(self, keys):
        """Write each key, again if that fails. Single requests also warm the compiler up."""
        for first in range(0, keys, _LOAD_BATCH_KEYS):
            end = min(keys, first + _LOAD_BATCH_KEYS)
            requests = [PlannedRequest(True, key) for key in range(first, end)]
            for pause_s in range(LOAD_TRIES_MAX):
                time.sleep(pause_s)
                with Clients(self, _LOAD_CLIENTS, self.nodes) as clients:
                    failures = clients.run(requests).failures
                if not (requests := [request for request, _ in failures]):
                    break
            else:
                raise SystemExit(f"{self.name} keeps refusing writes: {failures[0][1]!r}")
            tell(f"{self.name}: {end:,} keys loaded")

    def flush(self):
        """Write the memtables to data files, and wait until no compaction is left."""
        for node in self.nodes:
            self._nodetool(node, "flush", "b")
        for node in self.nodes:
            self._retry(partial(self._require_compacted, node), _COMPACTIONS_S_MAX, pause_s=5)

    def compact(self):
        """Merge the data files of each node into one."""
        for node in self.nodes:
            self._nodetool(node, "compact", "b")
        self.flush()

    def restart(self, node):
        self._processes[node].wait(_START_S_MAX)
        self._spawn(node)
        self._wait_for_all()

    def data_files(self):
        return [path for path in self._directory.glob("*/data/b/t-*/*") if path.is_file()]

    def start(self):
        self._directory.mkdir(exist_ok=True)
        (self._directory / "logback.xml").write_text(_LOGBACK)
        for node in self.nodes:
            self._spawn(node)
            self._retry(partial(self.connect, node), _START_S_MAX).close()
        self._wait_for_all()

    def kill(self):
        for process in self._processes.values():
            process.kill()
        for process in self._processes.values():
            process.wait()

    def _wait_for_all(self):
        for node in self.nodes:
            self._retry(partial(self._prepare, node), _START_S_MAX)

    def _spawn(self, node):
        home = self._directory / f"n{node + 1}"
        home.mkdir(exist_ok=True)
        seeds = {
            "class_name": "org.apache.cassandra.locator.SimpleSeedProvider",
            "parameters": [{"seeds": f"{_host(0)}:{self._peer_port}"}],
        }
        settings = {
            "cluster_name": "benchmark",
            "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
            "endpoint_snitch": "SimpleSnitch",
            "num_tokens": 16,
            "auto_bootstrap": False,
            "seed_provider": [seeds],
            "listen_address": _host(node),
            "rpc_address": _host(node),
            "storage_port": self._peer_port,
            "native_transport_port": self._cql_port,
            "commitlog_sync": "batch",
            # Cold JVMs on few cores miss the default timeouts.
            "write_request_timeout": "20s",
            "read_request_timeout": "20s",
        }
        (home / "cassandra.yaml").write_text(json.dumps(settings))
        command = (
            *self._java,
            *("-Xms2g", "-Xmx2g", "-XX:+UseG1GC", "-XX:+AlwaysPreTouch"),
            "-XX:+PerfDisableSharedMem",
            f"-javaagent:{next(self._jars.glob('jamm-*.jar'))}",
            "-Dio.netty.tryReflectionSetAccessible=true",
            f"-Dcassandra.config={(home / 'cassandra.yaml').as_uri()}",
            f"-Dcassandra.storagedir={home}",
            f"-Dcassandra.jmx.local.port={self._jmx_ports[node]}",
            "-Dcassandra.skip_wait_for_gossip_to_settle=0",  # `_prepare` waits for all nodes
            "-Dcassandra-foreground=yes",
            "org.apache.cassandra.service.CassandraDaemon",
        )
        # The kernel ends the node even if this process is killed.
        end_with_parent = partial(ctypes.CDLL(None).prctl, _PR_SET_PDEATHSIG, signal.SIGKILL)
        self._processes[node] = subprocess.Popen(
            command, cwd=home, stdout=2, preexec_fn=end_with_parent
        )

    def _prepare(self, node):
        """Fails until the node has the table and reaches all other nodes."""
        with self.connect(node) as link:
            for statement in _SCHEMA if node == 0 else ():
                _ask(link, _frame(_QUERY, _sized(statement) + struct.pack(">hB", _QUORUM, 0)))
            for is_write, statement in ((False, _SELECT), (True, _INSERT)):
                # After the kind of result comes the id with its length, the same on all nodes.
                self._statement_ids[is_write] = _ask(link, _frame(_PREPARE, _sized(statement)))[
                    4:22
                ]
            for key in range(_READINESS_KEYS):
                _ask(link, self.encode(PlannedRequest(True, key), _ALL))

    def _nodetool(self, node, *words):
        tool = ("org.apache.cassandra.tools.NodeTool", "-h", "127.0.0.1")
        command = (*self._java, *tool, "-p", str(self._jmx_ports[node]), *words)
        return subprocess.check_output(command, text=True, timeout=_COMPACTIONS_S_MAX)

    def _require_compacted(self, node):
        pending = re.search(r"pending tasks\W+(\d+)", self._nodetool(node, "compactionstats"))
        if int(pending[1]):
            raise Refused(f"{pending[1]} compactions are pending")

    def _retry(self, action, within_s, pause_s=0.5):
        deadline_s = time.monotonic() + within_s
        while True:
            try:
                return action()
            except (OSError, Refused):
                if any(process.poll() is not None for process in self._processes.values()):
                    raise SystemExit(
                        "A node of Cassandra exited; its errors are above."
                        " It needs Java 17, and 3 GB of memory for each node."
                    ) from None
                if time.monotonic() > deadline_s:
                    raise
            time.sleep(pause_s)


@contextmanager
def cassandra_cluster(jars, directory, base_port, nodes):
    """Runs the nodes on `nodes + 2` ports from `base_port`."""
    store = CassandraStore(jars, directory, base_port, nodes)
    try:
        store.start()
        yield store
    finally:
        store.kill()
