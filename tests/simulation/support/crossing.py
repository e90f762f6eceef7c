"""Crosses a feature with every bucket property, node setting and cluster setting.

The names come from the product's definitions. Each needs values in `VALUES` or a reason in
`EXPLAINED`. A feature registers with a module called `crossed.py` next to its test, which defines:

* `FEATURE`, a `Feature` with its own further exclusions;
* `combinations_of(seed)`, which returns the combinations that its test uses for a seed.

`harness/test_crossing.py` finds these modules, and checks that nothing is left out.
"""

from dataclasses import dataclass, field, fields, replace
from pathlib import Path

from dynamo.core.buckets.eviction import EvictionPolicy
from dynamo.core.buckets.ignored_properties import RIAK_ONLY
from dynamo.core.buckets.property_rules import DATATYPES, known_property_names, type_creation_errors
from dynamo.core.ids import NodeId
from dynamo.errors import ConfigError
from dynamo.settings.schema import ClusterConfig, NodeConfig

PROPERTIES = known_property_names()
NODE_SETTINGS = frozenset(setting.name for setting in fields(NodeConfig))
CLUSTER_SETTINGS = frozenset(setting.name for setting in fields(ClusterConfig))
ENTRIES = PROPERTIES | NODE_SETTINGS | CLUSTER_SETTINGS

MIB = 2**20

VALUES = {
    # Bucket properties
    "allow_mult": (False, True),
    "basic_quorum": (True,),
    "compression": (False, True),
    "consistent": (True,),
    "datatype": tuple(sorted(DATATYPES)),
    "dvv_enabled": (False,),
    "dw": (0, "one", "quorum", "all"),
    "eviction": tuple(policy.value for policy in EvictionPolicy),
    "hll_precision": (4, 16),
    "last_write_wins": (True,),
    "n_val": (1, 2, 3),
    "node_confirms": ("one", "quorum"),
    "notfound_ok": (False,),
    "pr": ("one", "quorum", "all"),
    "pw": ("one", "quorum", "all"),
    "r": ("one", "all"),
    "rw": ("one", "quorum", "all"),
    "sloppy_quorum": (False,),
    "ttl_jitter": (0.1, 0.5),
    "ttl_s": (20_000, 1_000_000),
    "w": ("one", "all"),
    "write_once": (True,),
    # Cluster settings
    "partitions": (8, 16, 32),
    "quorum_unit": ("node",),
    "stragglers_s_max": (3.0, 30.0),
    # Node settings
    "anti_entropy": (False,),
    "anti_entropy_interval_s": (1.0, 15.0),
    "clock_offset_s": (-0.3, 0.3),
    "durability": ("os",),
    "fair_admission": (False,),
    "foreground_p99_ms_max": (10.0, 1000.0),
    "foreground_p99_ms_min": (1.0, 50.0),
    "gossip_interval_s": (0.25, 1.0),
    "handoff_interval_s": (0.5, 5.0),
    "heartbeat_interval_s": (0.25, 1.0),
    "hedge_delay_s": (0.0, 0.02, 0.5),
    "hint_age_s_max": (1.0, 10.0),
    "hinted_handoff": (False,),
    "hints_before_reads": (False,),
    "hints_bytes_max": (MIB,),
    "link_bytes_per_s_max": (100_000,),
    "link_queue_keys_max": (1, 10),
    "logins": ("trial",),
    "machine": ("shared",),
    "object_bytes_max": (MIB, 8 * MIB),
    "primary_grace_s": (0.0, 0.3),
    "queue_s_max": (0.05, 2.0),
    "queued_bytes_max": (8 * MIB, 256 * MIB),
    "read_repair": (False,),
    "refill_bytes_per_s_min": (0, 100_000),
    "replica_timeout_s": (1.0, 4.0),
    "request_timeout_s": (5.0, 120.0),
    "requests_in_flight_max": (64,),
    "siblings_bytes_max": (MIB, 8 * MIB),
    "siblings_max": (3, 10),
    "suspect_phi": (4.0, 12.0),
    "tombstone_collection": (False,),
    "wave_bytes_max": (1, MIB),
    "weight": (0, 2),
    "zone": ("other",),
}
"""The values to draw. An entry that is not drawn keeps its default."""

EXPLAINED = {
    **dict.fromkeys(
        ("independent_keys", "linearizable_reads"),
        "It affects only Redis commands, which `swarm/ordering` runs with both values.",
    ),
    "group_separator": "It affects only keys that contain it, which the swarm's workloads write.",
    **dict.fromkeys(RIAK_ONLY, "It is stored for Riak's clients, and the store never reads it."),
    **dict.fromkeys(("active", "claimant"), "The store sets it when a bucket type is created."),
    **dict.fromkeys(
        ("bucket_defaults", "bucket_types", "type_defaults"),
        "It only holds bucket properties, which are drawn individually.",
    ),
    **dict.fromkeys(("name", "node_id"), "It is only an identifier."),
    **dict.fromkeys(
        (
            *("advertise_host", "http_host", "http_port", "link_port", "peer_addresses", "seeds"),
            *("redis_advertise_host", "redis_advertise_port", "redis_port", "rpc_host", "rpc_port"),
        ),
        "It is only an address.",
    ),
    **dict.fromkeys(
        ("allow_conversion", "allow_network_file_system", "allow_open_access"),
        "It only lets a process start.",
    ),
    "http_names": "It admits or rejects a request before it is routed.",
    "http_origins": "It admits or rejects a request, and changes only its response's headers.",
    **dict.fromkeys(
        ("certs_dir", "http_cert", "http_key", "peer_tls"),
        "TLS wraps real sockets, below the streams that features use and simulations replace.",
    ),
    **dict.fromkeys(("log_format", "log_level"), "It only configures the process's log output."),
    "data_dir": "It is only a path.",
    "join": "It only decides whether an operator must admit a new node.",
    "map_bytes_max": "Only LMDB reads it. To a feature, reaching it is the same as a full disk.",
}
"""Why an entry is drawn for no feature."""

_PREREQUISITES = {"last_write_wins": {"dvv_enabled": False}}

_NODES_AFFECTED = {"clock_offset_s": 1, "weight": 1, "machine": 2, "zone": 2}
"""Settings that matter only if nodes differ, with the number of nodes that receive them."""

_ANY_NODE = NodeConfig(node_id=NodeId("any"), data_dir=Path("any"))


@dataclass(frozen=True)
class Combination:
    """The values of the drawn entries, by name."""

    values: dict = field(default_factory=dict)

    @property
    def properties(self):
        return self._among(PROPERTIES)

    @property
    def node_settings(self):
        return self._among(NODE_SETTINGS)

    @property
    def cluster_settings(self):
        return self._among(CLUSTER_SETTINGS)

    def _among(self, names):
        return {name: value for name, value in self.values.items() if name in names}

    def is_valid(self):
        """Whether the product accepts the settings, and a bucket type with the properties."""
        try:
            replace(_ANY_NODE, **self.node_settings)
            ClusterConfig(**self.cluster_settings)
        except ConfigError:
            return False
        if "datatype" in self.values and self.values.get("last_write_wins"):
            return False  # the type can be created, but it rejects every update
        return not type_creation_errors(self.properties)

    def world_options(self, options):
        """Add the settings that all nodes share to `WorldOptions`. Also call `configure`."""
        return replace(
            options,
            partitions=self.values.get("partitions", options.partitions),
            cluster=replace(options.cluster, **self.cluster_settings),
            settings=replace(
                options.settings, **self._among(NODE_SETTINGS - _NODES_AFFECTED.keys())
            ),
        )

    def configure(self, world):
        """Give the last nodes of a world the settings in which they differ, before they start."""
        for name, value in self._among(_NODES_AFFECTED).items():
            for node in world.names[-_NODES_AFFECTED[name] :]:
                if name == "clock_offset_s":  # a simulated node is given its clock
                    world.machines[node].skew_ms += round(1000 * value)
                else:
                    world.machines[node].settings[name] = value


@dataclass(frozen=True, kw_only=True)
class Feature:
    """What the randomized test of one feature draws.

    Attributes:
        excluded: the reason for each further entry that it does not draw.
        values: replaces the values of some entries, for example to suit the test's duration.
    """

    excluded: dict = field(default_factory=dict)
    values: dict = field(default_factory=dict)

    @property
    def drawn(self):
        """The values of each entry that is drawn."""
        values = VALUES | self.values
        return {name: values[name] for name in sorted(values) if name not in self.excluded}

    def draw(self, rng, fixed=(), *, among=ENTRIES, probability=0.25, accepts=lambda _: True):
        """Draw a valid combination.

        Args:
            rng: a seeded generator.
            fixed: values that the combination must contain.
            among: the entries to consider, such as `PROPERTIES`.
            probability: of drawing each entry. A value that would be invalid is left out.
            accepts: a further condition, which receives each candidate `Combination`.
        """
        combination = Combination(dict(fixed))
        drawn = self.drawn
        for name in rng.sample(list(drawn), len(drawn)):
            if name not in among or rng.random() >= probability:
                continue
            added = {name: rng.choice(drawn[name])} | _PREREQUISITES.get(name, {})
            candidate = Combination(added | combination.values)
            if candidate.is_valid() and accepts(candidate):
                combination = candidate
        return combination
