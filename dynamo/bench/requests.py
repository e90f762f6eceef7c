"""The bytes of requests, joined from prepared pieces. Pure.

The load generator often shares a machine with the nodes, so it must use little CPU: a request costs
only a few concatenations.
"""

from random import Random

from dynamo.bench.plan import BenchPlan, BenchRequestKind, HeaderProfile, NodeAddress

# The quorum parameters of each operation.
_PARAMETERS = {
    BenchRequestKind.READ: ("r", "pr", "node_confirms"),
    BenchRequestKind.WRITE: ("w", "pw", "dw", "node_confirms"),
}

_LIBRARY_LINES = (
    "User-Agent: dynamo-bench\r\nAccept-Encoding: gzip, deflate\r\nAccept: */*\r\n"
    "Connection: keep-alive\r\n"
)


class BenchRequestEncoder:
    """The requests of a run to one node. All writes have the same value."""

    def __init__(self, plan: BenchPlan, node: NodeAddress) -> None:
        value = Random(plan.seed).randbytes(plan.value_bytes)
        login = "".join(f"{name}: {text}\r\n" for name, text in plan.credentials.headers.items())
        host = f" HTTP/1.1\r\nHost: {node}\r\n{login}"
        if plan.headers != HeaderProfile.BARE:
            host += _LIBRARY_LINES
        self._is_traced = plan.headers == HeaderProfile.TRACED
        self._trace_number = 0
        about_value = (
            f"Content-Type: application/octet-stream\r\nContent-Length: {len(value)}\r\n\r\n"
        )
        self._read = f"GET {plan.bucket_path}/keys/".encode()
        self._read_end = f"{_query(plan, BenchRequestKind.READ)}{host}\r\n".encode()
        self._write = f"PUT {plan.bucket_path}/keys/".encode()
        write_line = f"{_query(plan, BenchRequestKind.WRITE)}{host}"
        self._write_end = f"{write_line}{about_value}".encode() + value
        self._context = f"{write_line}X-Riak-Vclock: ".encode()
        self._context_end = f"\r\n{about_value}".encode() + value

    def read(self, key: bytes) -> bytes:
        """A GET of `key`."""
        request = self._read + key + self._read_end
        return self._add_trace(request) if self._is_traced else request

    def write(self, key: bytes) -> bytes:
        """A PUT of `key` without a causal context."""
        request = self._write + key + self._write_end
        return self._add_trace(request) if self._is_traced else request

    def write_with_context(self, key: bytes, context: bytes) -> bytes:
        """A PUT of `key` that replaces the versions seen by the read that gave `context`."""
        request = b"%b%b%b%b%b" % (self._write, key, self._context, context, self._context_end)
        return self._add_trace(request) if self._is_traced else request

    def _add_trace(self, request: bytes) -> bytes:
        self._trace_number += 1
        line = b"\r\ntraceparent: 00-%032x-%016x-01\r\n" % (self._trace_number, self._trace_number)
        return request.replace(b"\r\n", line, 1)


def key_names(count: int) -> list[bytes]:
    """The names of a run's keys, all of one length and without characters that need quoting."""
    return [b"key%08d" % number for number in range(count)]


def _query(plan: BenchPlan, operation: BenchRequestKind) -> str:
    pairs = [f"{name}={text}" for name, text in plan.quorums if name in _PARAMETERS[operation]]
    return f"?{'&'.join(pairs)}" if pairs else ""
