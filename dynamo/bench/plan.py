"""All parameters of a benchmark run, with which it can be repeated. Pure."""

from dataclasses import dataclass, field
from enum import StrEnum
from urllib.parse import quote, urlsplit

from dynamo.credentials import Credentials


class BenchRequestKind(StrEnum):
    """The kinds of requests."""

    READ = "read"
    WRITE = "write"


class HeaderProfile(StrEnum):
    """The optional headers that requests carry."""

    BARE = "bare"
    LIBRARY = "library"
    TRACED = "traced"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeAddress:
    """The HTTP address of a node."""

    host: str
    port: int
    scheme: str = "http"

    @classmethod
    def parse(cls, url: str) -> "NodeAddress":
        """Parse `http://host:port` or `https://host:port`.

        Raises:
            ValueError: not such a URL.
        """
        if "@" in url:  # the URL is not repeated, as it may have a password
            raise ValueError(
                "invalid node URL: pass the username and password separately, not in the URL"
            )
        parts = urlsplit(url)
        is_http = parts.scheme in ("http", "https")
        if not is_http or not parts.hostname or not parts.port or parts.path.strip("/"):
            raise ValueError(f"invalid node URL {url!r} (should look like http://127.0.0.1:8098)")
        return cls(host=parts.hostname, port=parts.port, scheme=parts.scheme)

    @property
    def url(self) -> str:
        """The address as a URL, `scheme://host:port`."""
        return f"{self.scheme}://{self}"

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{host}:{self.port}"


@dataclass(frozen=True, slots=True, kw_only=True)
class BenchPlan:
    """All parameters of a run.

    Attributes:
        nodes: the connections are distributed evenly over them.
        rate: requests per second, sent at fixed instants (open loop). None: each connection sends
            the next request when it has its answer (closed loop).
        read_fraction: fraction of reads; the others are writes.
        contexts: read the key before each write, and send the context with the write. Otherwise
            writes are blind, that is, sent without a context.
        n_val: set the bucket's `n_val` to this first; None leaves the bucket unchanged.
        quorums: query parameters (`r`, `pr`, `w`, `pw`, `dw`, `node_confirms`) and their values.
        warmup_s: load before the measured time, in addition to `duration_s`.
        timeout_s: requests without an answer after this time count as failed.
        deadline_s: answers after this time count as late, not as successes; None for no limit.
        preload: write every key once before the run.
        seed: for the order of keys and the bytes of the value.
        direct: use all members of the cluster, and send each request to a primary of its key.
        credentials: for all requests. They are left out of reports.
        headers: the optional headers of each request.
    """

    nodes: tuple[NodeAddress, ...]
    bucket_type: str
    bucket: str
    connections: int
    rate: float | None
    read_fraction: float
    keys: int
    value_bytes: int
    contexts: bool
    n_val: int | None
    quorums: tuple[tuple[str, str], ...]
    duration_s: float
    warmup_s: float
    timeout_s: float
    deadline_s: float | None
    preload: bool
    seed: int
    direct: bool = False
    credentials: Credentials = field(default_factory=Credentials)
    headers: HeaderProfile = HeaderProfile.BARE

    def __post_init__(self) -> None:
        for node in self.nodes:
            self.credentials.require_safe_to_send_to(node.url)

    @property
    def bucket_path(self) -> str:
        """The path of the bucket."""
        bucket = f"/buckets/{quote(self.bucket, safe='')}"
        if self.bucket_type == "default":
            return bucket
        return f"/types/{quote(self.bucket_type, safe='')}{bucket}"
