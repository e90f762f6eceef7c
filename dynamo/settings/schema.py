"""All settings, with meanings, units, limits and defaults.

`ClusterConfig` must be equal on all nodes and is compared in every handshake. `NodeConfig` may
differ between nodes and change at every start. `toml_files.py` reads both from TOML files and uses
the limits and descriptions in the annotations here for its error messages. The constructors check
relations between settings, so no invalid combination can be created.
"""

import hashlib
import ipaddress
import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Annotated, Final, Literal, NamedTuple

import msgspec

from dynamo.core.buckets.property_rules import coerce_properties
from dynamo.core.cluster.ring import PARTITIONS_MAX
from dynamo.core.ids import BUCKET_TYPE_BYTES_MAX, Address, NodeId
from dynamo.core.rebalancing.waves import WAVE_BYTES_MAX
from dynamo.core.values import STATE_BYTES_MAX
from dynamo.errors import ConfigError

HASH_NAME: Final = "mmh3_x64_128"
"""The hash that places keys on the ring."""

FORMAT: Final = 2
"""Rises when old nodes cannot read the new form of keys, values, clocks or tokens."""

PARTITIONS_MIN: Final = 8

LEVEL_APPROVED_BY_TRUE: Final = 14
"""What `true` means for `allow_conversion`: the level at which the procedure of 0.15.0 ends.

It must not rise with `LEVEL_MIN`.
"""

BUCKET_SETTINGS: Final = "bucket_types"
"""The name of the digest of bucket types and defaults in a fingerprint."""

MAP_BYTES_UNLIMITED: Final = 2**46
"""The highest `map_bytes_max`, which stands for the size of the disk."""

MAP_BYTES_MIN_UNLIMITED: Final = 64 * 2**30
"""The least address space that a store without a limit takes."""

WILDCARD_HOSTS: Final = frozenset({"0.0.0.0", "::"})
"""Hosts that a node can listen on, but nobody can connect to."""

Durability = Literal["fsync", "os"]
Join = Literal["auto", "ask"]
Logins = Literal["off", "trial", "required"]
PeerTls = Literal["accept", "offer", "require"]
LogLevel = Literal["debug", "info", "warning", "error"]
LogFormat = Literal["text", "json"]

# Error messages continue with these descriptions: "... but must be ...".
_NAME = msgspec.Meta(
    pattern=r"\A[a-z0-9][a-z0-9._-]{0,63}\Z",
    description="1 to 64 characters from a-z 0-9 . _ -, starting with a letter or digit",
)
_Name = Annotated[str, _NAME]
_NodeId = Annotated[NodeId, _NAME]
_Zone = Annotated[str, msgspec.Meta(max_length=64, description="a string of up to 64 characters")]
_Host = Annotated[
    str,
    msgspec.Meta(
        pattern=r"\A[^\s/@]{1,253}\Z", description="a host name or address without a port"
    ),
]
_AdvertiseHost = Annotated[
    str,
    msgspec.Meta(
        pattern=r"\A[^\s/@]{0,253}\Z", description='a host name or address without a port, or ""'
    ),
]
_HostNames = Annotated[
    tuple[Annotated[str, msgspec.Meta(pattern=r"\A[^\s/@:]{1,253}\Z")], ...],
    msgspec.Meta(description="a list of host names without ports"),
]
# An origin must be spelled exactly as browsers send it, or it would match no request.
_ORIGIN = (
    r"\A(?!http:.*:80\Z|https:.*:443\Z)"
    r"[a-z][a-z0-9+.-]*://([a-z0-9._-]+|\[[0-9a-f:]+\])(:[1-9][0-9]{0,4})?\Z"
)
_Origins = Annotated[
    tuple[Annotated[str, msgspec.Meta(pattern=_ORIGIN)], ...],
    msgspec.Meta(
        description='a list of lowercase origins such as "http://localhost:5173", without'
        " wildcards, trailing slashes or default ports"
    ),
]
_Port = Annotated[int, msgspec.Meta(ge=1, le=65535, description="a port from 1 to 65535")]
_OptionalPort = Annotated[
    int, msgspec.Meta(ge=0, le=65535, description="a port from 1 to 65535, or 0 for none")
]
_Weight = Annotated[int, msgspec.Meta(ge=0, le=1000, description="an integer from 0 to 1000")]
_Bytes = Annotated[
    int,
    msgspec.Meta(
        ge=2**20, le=2**46, description="an integer number of bytes, from 1 MiB (1048576) to 64 TiB"
    ),
]
_ByteRate = Annotated[
    int,
    msgspec.Meta(
        ge=0, le=2**40, description="an integer number of bytes per second, from 0 to 1 TiB"
    ),
]
_WaveBytes = Annotated[
    int,
    msgspec.Meta(ge=1, le=2**46, description="an integer number of bytes, from 1 byte to 64 TiB"),
]
_StateBytes = Annotated[
    int,
    msgspec.Meta(
        ge=2**20,
        le=STATE_BYTES_MAX,
        description=f"an integer number of bytes, from 1 MiB (1048576) to {STATE_BYTES_MAX}",
    ),
]
_Rate = Annotated[
    int, msgspec.Meta(ge=0, le=2**46, description="an integer number of bytes, or 0 for no limit")
]
_Count = Annotated[
    int, msgspec.Meta(ge=1, le=1_000_000, description="an integer from 1 to 1000000")
]
_Seconds = Annotated[
    float, msgspec.Meta(ge=0.01, le=3600, description="a number of seconds from 0.01 to 3600")
]
_OptionalSeconds = Annotated[
    float, msgspec.Meta(ge=0, le=3600, description="a number of seconds from 0.01 to 3600, or 0")
]
_Age = Annotated[
    float,
    msgspec.Meta(
        ge=1, le=10 * 365 * 86400, description="a number of seconds from 1 to 315360000 (ten years)"
    ),
]
_ClockOffset = Annotated[
    float,
    msgspec.Meta(ge=-86_400, le=86_400, description="a number of seconds from -86400 to 86400"),
]
_Milliseconds = Annotated[
    float, msgspec.Meta(ge=1, le=60_000, description="a number of milliseconds from 1 to 60000")
]
_Switch = Annotated[bool, msgspec.Meta(description="true or false")]
_Consent = Annotated[bool | int, msgspec.Meta(description="a feature level, or false")]
_Phi = Annotated[float, msgspec.Meta(ge=0.1, le=100, description="a number from 0.1 to 100")]
_Partitions = Annotated[
    int,
    msgspec.Meta(
        ge=PARTITIONS_MIN,
        le=PARTITIONS_MAX,
        description=f"a power of two from {PARTITIONS_MIN} to {PARTITIONS_MAX}",
    ),
]
_Properties = Annotated[
    Mapping[str, object], msgspec.Meta(description="a table of bucket properties")
]
_BucketTypes = Annotated[
    Mapping[str, Mapping[str, object]],
    msgspec.Meta(description="a table that maps bucket type names to tables of properties"),
]


class Seed(NamedTuple):
    """A node that others ask about the cluster when they join; written `n1@10.0.0.1:9098`.

    `node_id` is empty for a seed that is given only by its address.
    """

    node_id: NodeId
    address: Address


_Seeds = Annotated[
    tuple[Seed, ...], msgspec.Meta(description='a list of "id@host:port" or "host:port"')
]
_Addresses = Annotated[
    Mapping[NodeId, Address], msgspec.Meta(description='a table of id = "host:port"')
]
_DataDir = Annotated[Path, msgspec.Meta(description="the path of a directory")]
_QuorumUnit = Annotated[Literal["node", "machine"], msgspec.Meta(description='"node" or "machine"')]
_Durability = Annotated[Durability, msgspec.Meta(description='"fsync" or "os"')]
_Join = Annotated[Join, msgspec.Meta(description='"auto" or "ask"')]
_Logins = Annotated[Logins, msgspec.Meta(description='"off", "trial" or "required"')]
_PeerTls = Annotated[PeerTls, msgspec.Meta(description='"accept", "offer" or "require"')]
_OptionalPath = Annotated[str, msgspec.Meta(pattern=r"^[^\x00]*$", description='a path, or ""')]
_LogLevel = Annotated[LogLevel, msgspec.Meta(description='"debug", "info", "warning" or "error"')]
_LogFormat = Annotated[LogFormat, msgspec.Meta(description='"text" or "json"')]


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterConfig:
    """The settings that must be equal on all nodes of a cluster.

    Attributes:
        name: Cluster name. Nodes with a different cluster name are rejected.
        partitions: Number of ring partitions: equal ranges of the key space that are the unit of
            placement and transfer (Dynamo paper, section 6.2). It cannot be changed later. Choose
            about 50 per expected node.
        bucket_types: Bucket types by name, each with the properties that differ from Riak's
            defaults. Their buckets are served at `/types/NAME/buckets/...`.
        bucket_defaults: Properties of untyped buckets that differ from Riak's defaults. In a
            running cluster, use `dynamo bucket-type update default`, which takes precedence.
        type_defaults: Default properties for all bucket types. A type created at run time keeps the
            defaults that were in effect when it was created.
        stragglers_s_max: Time in seconds after which a delayed message between nodes can no longer
            take effect. It does not limit how late a client's request can arrive, so clients must
            reset the connection of a write that they abandon. Set it to several times
            `replica_timeout_s`: if a replica fails a write after this time, no stand-in is used and
            no hint is stored. Tombstones are kept for at least six times this long.
            Despite its name, this setting is unrelated to the slow nodes (stragglers) that hedging
            routes around.
        quorum_unit: What R, W and DW count: distinct machines, or with `node`, nodes even if they
            share a machine. `node` takes effect if any node has it when the cluster is created or
            upgraded. Later, use `dynamo cluster change --quorum-unit`, which takes precedence.
    """

    name: _Name = "dynamo"
    partitions: _Partitions = 256
    bucket_types: _BucketTypes = field(default_factory=dict)
    bucket_defaults: _Properties = field(default_factory=dict)
    type_defaults: _Properties = field(default_factory=dict)
    stragglers_s_max: _Seconds = 10.0
    quorum_unit: _QuorumUnit = "machine"

    def __post_init__(self) -> None:
        if self.partitions & (self.partitions - 1):
            raise ConfigError(
                f"[cluster] partitions is {self.partitions}, but must be a power of two"
                f" from {PARTITIONS_MIN} to {PARTITIONS_MAX}"
            )
        if own := sorted({"active", "claimant"} & self.type_defaults.keys()):
            raise ConfigError(
                f"[cluster] type_defaults must not contain {own[0]}, which is set per bucket type"
            )
        for name in self.bucket_types:
            if name in ("default", "any"):
                raise ConfigError(
                    f"[cluster] bucket_types must not contain {name!r}: that name is reserved"
                    + ("; set bucket_defaults instead" if name == "default" else "")
                )
            if not 0 < len(name.encode()) <= BUCKET_TYPE_BYTES_MAX:
                raise ConfigError(
                    f"[cluster] bucket_types contains {name!r:.80}, but bucket type names must be"
                    f" between 1 and {BUCKET_TYPE_BYTES_MAX} bytes long"
                )

    @property
    def types(self) -> Mapping[str, Mapping[str, object]]:
        """The properties of each bucket type, including `type_defaults`."""
        return {name: {**self.type_defaults, **own} for name, own in self.bucket_types.items()}

    def fingerprint(self) -> str:
        """The values that must be equal on all nodes, as text that a refusal can show."""
        return (
            f"partitions={self.partitions} hash={HASH_NAME} format={FORMAT}"
            f" stragglers_s_max={self.stragglers_s_max:g}{self._bucket_settings()}"
        )

    def _bucket_settings(self) -> str:
        """A short digest of the bucket types and defaults; "" if none are set."""
        if not (self.bucket_types or self.bucket_defaults or self.type_defaults):
            return ""
        given = [
            {name: coerce_properties(properties)[0] for name, properties in self.types.items()},
            coerce_properties(self.bucket_defaults)[0],
        ]
        if self.type_defaults:
            given.append(coerce_properties(self.type_defaults)[0])
        text = json.dumps(given, sort_keys=True, default=str)
        return f" {BUCKET_SETTINGS}={hashlib.blake2b(text.encode(), digest_size=4).hexdigest()}"


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """The settings of one node.

    Attributes:
        node_id: Node ID, which must be unique within the cluster. It cannot be changed later.
        data_dir: Data directory. A relative path is resolved against the directory of the settings
            file.
        http_host: Address to listen on for client connections.
        http_port: Port to listen on for HTTP clients.
        http_names: Additional host names that clients may use. IP addresses, `localhost`,
            `http_host` and `advertise_host` are always accepted. Requests for other names are
            rejected to prevent DNS rebinding attacks from web pages, unless the node requires
            logins and listens on an address other than loopback.
        http_origins: Origins that may make cross-origin (CORS) requests for buckets and keys. They
            cannot access `/admin`.
        redis_port: Port on `http_host` to listen on for Redis clients. 0 disables the Redis
            interface.
        redis_advertise_host: Host that Sentinel replies give to Redis clients for this node. If
            empty, `advertise_host` or `http_host` is used. Set it if the node is behind NAT.
        redis_advertise_port: Port that Sentinel replies give to Redis clients for this node. If 0,
            `redis_port` is used.
        rpc_host: Address to listen on for connections from other nodes.
        rpc_port: Port to listen on for connections from other nodes.
        link_port: Port on `rpc_host` to listen on for connections from other regions. 0 disables
            it. Requires `certs_dir` unless `rpc_host` is a loopback address.
        link_queue_keys_max: Maximum number of written keys queued in memory for each remote region.
            Keys that do not fit are replicated later by anti-entropy.
        link_bytes_per_s_max: Maximum rate, in bytes per second, at which this node sends initial
            sync and catch-up data to other regions. New writes are not throttled.
        advertise_host: Host that other nodes and clients use to reach this node. If empty,
            `rpc_host` and `http_host` are used. Required if either is a wildcard address such as
            0.0.0.0.
        seeds: Nodes to contact when joining the cluster. Use the same short list on all nodes,
            including the seeds themselves. The seed with the lowest ID creates the cluster, and
            admits other nodes once a second seed responds. List at least two, because a single seed
            that loses its disk may create a second cluster. A node without seeds creates its own
            cluster. A seed without an ID, such as `db.example:9098`, refers to the nodes at all
            addresses of that name, and can only be used to join an existing cluster.
        peer_addresses: Addresses to use for specific nodes instead of the addresses that they
            advertise.
        zone: Failure domain of this node, such as a rack or room. A key's replicas are placed in
            different zones where possible. Applies when the node joins; to change it later, use
            `dynamo cluster change --zone`.
        machine: Name of the machine, if several nodes share it. Such nodes fail together, so they
            are assigned different keys. Set automatically by `dynamo serve --processes`.
        weight: This node's share of the data, relative to other nodes. 0 makes it a gateway, which
            serves clients but stores no partitions. Applies when the node joins; to change it
            later, use `dynamo cluster change --weight`.
        join: How a new node joins the cluster. With "auto", it is admitted automatically. With
            "ask", it waits for `dynamo cluster change`, for example so that it can replace another
            node.
        logins: Client authentication mode. With "off", requests without credentials may do anything
            except manage users, and credentials that are sent are checked and their grants apply.
            With "trial", unauthorized requests are counted and logged, but still served. With
            "required", they are rejected.
        allow_open_access: Lets the node listen on an address other than loopback without
            authentication, so that anyone who can reach it can read and delete all data. Otherwise,
            such an `http_host` requires `logins = "required"`, and such an `rpc_host` requires
            `certs_dir` and `peer_tls = "require"`.
        certs_dir: This node's directory from `dynamo cert create`. A relative path is resolved
            against the directory of the settings file. Enables mutual authentication between nodes,
            and lets the client ports accept TLS as well as plaintext connections.
        peer_tls: TLS mode for connections between nodes, if `certs_dir` is set. "require" allows
            only TLS. "offer" uses TLS for outgoing connections, and "accept" uses plaintext; both
            accept incoming connections with or without TLS.
        http_cert: PEM file with the certificate chain to present to clients instead of the node's
            own certificate. A relative path is resolved as for `certs_dir`.
        http_key: PEM file with the private key for `http_cert`. Not needed if `http_cert` includes
            the key.
        durability: When a write is considered durable. With "fsync", it must have been flushed to
            disk. With "os", it must have been passed to the operating system, so it survives a
            process crash but not a machine crash or power failure.
        allow_network_file_system: Lets the node start with its data on a network file system such
            as NFS, which can corrupt the store.
        allow_conversion: Set it to 14 to let the node convert older data to feature level 14,
            which changes some behaviour and cannot be undone. Otherwise, a node with such data
            lists the changes and does not start. The number never approves a conversion to another
            level.
        map_bytes_max: Maximum size of the store, in bytes. By default, only the size of the disk
            limits it.
        queued_bytes_max: Maximum total size of the writes queued for the disk, in bytes. Further
            writes are rejected, but a write of any size is accepted while at least half of the
            queue is free, and large writes do not count against small ones. It also scales the
            memory for large requests. Must be at least `object_bytes_max`.
        heartbeat_interval_s: Interval between heartbeats to each peer, in seconds.
        gossip_interval_s: Interval between exchanges of cluster metadata with a random peer, in
            seconds.
        suspect_phi: Threshold of the phi accrual failure detector. A peer is suspected when the
            probability of such a long gap between its heartbeats falls below 10 to the power of
            minus this value.
        replica_timeout_s: Time in seconds that a request waits for a replica before treating it as
            failed. Must not exceed `request_timeout_s`, and is capped at `stragglers_s_max`.
        hedge_delay_s: Time in seconds after which a request routes around a replica that is much
            slower than the others. It is capped at `replica_timeout_s`. 0 disables hedging, except
            that a slow read still asks the key's remaining primaries.
        primary_grace_s: Time in seconds for which requests that could lose data wait for a
            majority of their primaries, before hedging may rely on stand-ins. It is capped at
            `replica_timeout_s`. 0 disables the wait.
        request_timeout_s: Timeout in seconds for client requests that do not specify their own.
        object_bytes_max: Maximum size of an object, including its metadata, in bytes.
        siblings_max: Maximum number of siblings per key. A write that would exceed it is rejected.
        siblings_bytes_max: Maximum total size of a key's siblings, in bytes. A write that would
            exceed it is rejected. Concurrent writes can still exceed the limit, in which case nodes
            transfer the key in parts of this size.
        requests_in_flight_max: Maximum number of concurrent client requests. Further requests are
            rejected, unless their workload has less than its share of this number.
        queue_s_max: Target for the maximum queueing delay of a client request, in seconds. Once the
            node has been overloaded for twice this long, it rejects requests that would wait
            longer.
        fair_admission: Shares the node fairly between workloads, by delaying or rejecting only the
            requests of those that cause the load. If disabled, requests start as they arrive, and
            an overloaded node rejects whichever arrives next.
        hinted_handoff: Enables the delivery of hints. Hints are stored even if delivery is
            disabled.
        hints_before_reads: Delivers a key's pending hints before the key is read, so that stale
            reads end with a network partition. If disabled, reads can be stale until handoff has
            finished, as in the Dynamo paper. Requires `hinted_handoff`.
        handoff_interval_s: Interval between checks for hints whose target has become reachable, in
            seconds.
        hints_bytes_max: Maximum total size of stored hints, in bytes. Further hints are rejected.
            At 75% of this limit, the node drops the oldest hints, but only those whose data is on
            all other primaries of the key.
        hint_age_s_max: Age in seconds at which an undelivered hint is dropped, provided that its
            data is on all other primaries of the key. The node must also have been running for this
            long, in case its clock was wrong earlier.
        read_repair: Enables read repair, which updates the stale replicas that a read finds.
        anti_entropy: Enables anti-entropy, which compares replicas in the background and repairs
            differences. Disabling it also disables rebuilds: a node that has lost its disk counts
            towards read quorums while empty, so even strict reads can miss acknowledged writes.
        anti_entropy_interval_s: Interval between anti-entropy exchanges with a peer, in seconds.
        tombstone_collection: Enables the collection of tombstones that have reached all replicas.
        foreground_p99_ms_min: Background work is never throttled while the p99 latency of client
            requests is below this value, in milliseconds. Increase it to speed up rebalancing and
            repair.
        foreground_p99_ms_max: Background work is throttled while the p99 latency of client requests
            exceeds this value, in milliseconds, or exceeds 1.5 times the latency without background
            work (2.5 times during a rebalance).
        refill_bytes_per_s_min: Rate, in bytes per second, at which this node may send or receive
            lost replicas regardless of client latency. Applies when a node is rebuilt or a dead
            node is replaced. 0 always gives client requests priority.
        wave_bytes_max: Amount of data that a node copies in one wave of a rebalance, in bytes. A
            wave includes at least four partitions regardless of this limit. The value on the node
            that proposes the wave applies.
        clock_offset_s: Offset added to this node's wall clock, in seconds, to simulate clock skew
            in experiments. Timeouts and intervals are not affected.
        log_level: Minimum severity of logged messages.
        log_format: Log format: "text", or "json" for one JSON object per line.
    """

    node_id: _NodeId
    data_dir: _DataDir
    http_host: _Host = "127.0.0.1"
    http_port: _Port = 8098
    http_names: _HostNames = ()
    http_origins: _Origins = ()
    redis_port: _OptionalPort = 0
    redis_advertise_host: _AdvertiseHost = ""
    redis_advertise_port: _OptionalPort = 0
    rpc_host: _Host = "127.0.0.1"
    rpc_port: _Port = 9098
    link_port: _OptionalPort = 0
    link_queue_keys_max: _Count = 100_000
    link_bytes_per_s_max: _Rate = 0
    advertise_host: _AdvertiseHost = ""
    seeds: _Seeds = ()
    peer_addresses: _Addresses = field(default_factory=dict)
    zone: _Zone = ""
    machine: _Zone = ""
    weight: _Weight = 1
    join: _Join = "auto"
    logins: _Logins = "off"
    allow_open_access: _Switch = False
    certs_dir: _OptionalPath = ""
    peer_tls: _PeerTls = "require"
    http_cert: _OptionalPath = ""
    http_key: _OptionalPath = ""
    durability: _Durability = "fsync"
    allow_network_file_system: _Switch = False
    allow_conversion: _Consent = False
    map_bytes_max: _Bytes = MAP_BYTES_UNLIMITED
    queued_bytes_max: _Bytes = 64 * 2**20
    heartbeat_interval_s: _Seconds = 0.5
    gossip_interval_s: _Seconds = 0.5
    suspect_phi: _Phi = 8.0
    replica_timeout_s: _Seconds = 2.0
    hedge_delay_s: _OptionalSeconds = 0.1
    primary_grace_s: _OptionalSeconds = 1.0
    request_timeout_s: _Seconds = 60.0
    object_bytes_max: _Bytes = 50 * 2**20
    siblings_max: _Count = 100
    siblings_bytes_max: _StateBytes = 60 * 2**20
    requests_in_flight_max: _Count = 4096
    queue_s_max: _Seconds = 0.35
    fair_admission: _Switch = True
    hinted_handoff: _Switch = True
    hints_before_reads: _Switch = True
    handoff_interval_s: _Seconds = 2.0
    hints_bytes_max: _Bytes = 2**30
    hint_age_s_max: _Age = 7 * 86400.0
    read_repair: _Switch = True
    anti_entropy: _Switch = True
    anti_entropy_interval_s: _Seconds = 5.0
    tombstone_collection: _Switch = True
    foreground_p99_ms_min: _Milliseconds = 3.0
    foreground_p99_ms_max: _Milliseconds = 100.0
    refill_bytes_per_s_min: _ByteRate = 32 * 2**20
    wave_bytes_max: _WaveBytes = WAVE_BYTES_MAX
    clock_offset_s: _ClockOffset = 0.0
    log_level: _LogLevel = "info"
    log_format: _LogFormat = "text"

    def __post_init__(self) -> None:
        for name in ("http_host", "rpc_host", "advertise_host", "redis_advertise_host"):
            if not _is_host(host := getattr(self, name)):
                raise ConfigError(
                    f"[node] {name} is {host!r}, but must be a host name or address without a port"
                    " or brackets; set ports with http_port and rpc_port"
                )
        has_wildcard = not WILDCARD_HOSTS.isdisjoint((self.rpc_host, self.http_host))
        if has_wildcard and not self.advertise_host:
            raise ConfigError(
                "[node] advertise_host is required when rpc_host or http_host is a wildcard; set"
                " it to an address that other machines can reach"
            )
        for name in ("advertise_host", "redis_advertise_host"):
            if (host := getattr(self, name)) in WILDCARD_HOSTS:
                raise ConfigError(
                    f"[node] {name} is {host!r}, but must be an address that other machines can"
                    " reach"
                )
        if (self.redis_advertise_host or self.redis_advertise_port) and not self.redis_port:
            raise ConfigError(
                "[node] redis_advertise_host and redis_advertise_port require redis_port"
            )
        if self.rpc_port == self.http_port and (has_wildcard or self.rpc_host == self.http_host):
            raise ConfigError(f"[node] rpc_port is {self.rpc_port}, but must differ from http_port")
        if self.redis_port and self.redis_port in (self.http_port, self.rpc_port):
            raise ConfigError(
                f"[node] redis_port is {self.redis_port}, but must differ from the other ports"
            )
        if self.link_port and self.link_port in (self.http_port, self.rpc_port, self.redis_port):
            raise ConfigError(
                f"[node] link_port is {self.link_port}, but must differ from the other ports"
            )
        if 0 < self.hedge_delay_s < 0.01:
            raise ConfigError(
                f"[node] hedge_delay_s is {self.hedge_delay_s:g}, but must be at least 0.01,"
                " or 0 to disable hedging"
            )
        if self.replica_timeout_s > self.request_timeout_s:
            raise ConfigError(
                f"[node] replica_timeout_s is {self.replica_timeout_s:g}, but must be"
                f" at most request_timeout_s ({self.request_timeout_s:g})"
            )
        if self.queued_bytes_max < self.object_bytes_max:
            raise ConfigError(
                f"[node] queued_bytes_max is {self.queued_bytes_max}, but must be"
                f" at least object_bytes_max ({self.object_bytes_max})"
            )
        self._check_locks()

    def _check_locks(self) -> None:
        if self.peer_tls != "require" and not self.certs_dir:
            raise ConfigError(f"[node] peer_tls is {self.peer_tls!r}, which requires certs_dir")
        if self.http_key and not self.http_cert:
            raise ConfigError("[node] http_key requires http_cert")
        if self.logins == "required" and self.has_open_peer_port:
            raise ConfigError(
                '[node] logins = "required" also requires certs_dir and peer_tls = "require";'
                f" otherwise anyone who can reach {self.rpc_address} could impersonate a node and"
                " create a user"
            )

    @property
    def requires_peer_tls(self) -> bool:
        """Whether only nodes with a certificate are accepted."""
        return bool(self.certs_dir) and self.peer_tls == "require"

    @property
    def dials_with_tls(self) -> bool:
        """Whether its own connections to other nodes use TLS."""
        return bool(self.certs_dir) and self.peer_tls != "accept"

    @property
    def has_open_peer_port(self) -> bool:
        """Whether other machines may connect as nodes without a certificate."""
        return not (self.requires_peer_tls or is_loopback(self.rpc_host))

    @property
    def has_open_client_port(self) -> bool:
        """Whether other machines may make requests without a login."""
        return not (self.logins == "required" or is_loopback(self.http_host))

    @property
    def http_address(self) -> Address:
        """The address on which the node listens for clients."""
        return Address(self.http_host, self.http_port)

    @property
    def redis_address(self) -> Address:
        """The address on which the node listens for Redis clients, if it has a `redis_port`."""
        return Address(self.http_host, self.redis_port)

    @property
    def rpc_address(self) -> Address:
        """The address on which the node listens for other nodes."""
        return Address(self.rpc_host, self.rpc_port)

    @property
    def link_address(self) -> Address:
        """The address on which the node listens for other regions, if it has a `link_port`."""
        return Address(self.rpc_host, self.link_port)

    @property
    def advertised_http(self) -> Address:
        """The address that the node advertises to clients."""
        return Address(self.advertise_host or self.http_host, self.http_port)

    @property
    def advertised_redis(self) -> Address | None:
        """The address that Sentinels name to Redis clients; None without a `redis_port`."""
        host = self.redis_advertise_host or self.advertised_http.host
        return (
            Address(host, self.redis_advertise_port or self.redis_port) if self.redis_port else None
        )

    @property
    def named_seeds(self) -> dict[NodeId, Address]:
        """The addresses of the seeds that have a node ID."""
        return {seed.node_id: seed.address for seed in self.seeds if seed.node_id}

    @property
    def advertised_rpc(self) -> Address:
        """The address that the node advertises to other nodes."""
        return Address(self.advertise_host or self.rpc_host, self.rpc_port)


def with_safe_timeout(node: NodeConfig, cluster: ClusterConfig) -> NodeConfig:
    """The settings that a node runs with: `replica_timeout_s` is at most `stragglers_s_max`.

    A message has no effect after its timeout, and `node/tombstones/collector.py` relies on that
    bound. The timeout gives way, because the bound must stay equal on all nodes.
    """
    return replace(node, replica_timeout_s=min(node.replica_timeout_s, cluster.stragglers_s_max))


def is_loopback(host: str) -> bool:
    """Whether only this machine can reach a host."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _is_host(text: str) -> bool:
    try:
        if ":" in text:
            ipaddress.IPv6Address(text)
        else:
            text.encode("idna")
    except ValueError:
        return False
    return text.isprintable()
