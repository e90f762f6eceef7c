"""Describes valid settings with which a node would not do what its operator expects."""

from collections.abc import Iterator, Mapping
from typing import Final, cast

from dynamo.core.buckets.bucket_types import check_type_name
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_rules import DEFAULTS, coerce_properties
from dynamo.core.cluster.levels import LEVEL_MIN
from dynamo.errors import BadRequest
from dynamo.settings.schema import LEVEL_APPROVED_BY_TRUE, ClusterConfig, NodeConfig, is_loopback

_QUORUMS: Final = ("r", "w", "rw", "pr", "pw", "dw", "node_confirms")

_CHANGES_OF_LEVEL_14: Final = (
    "Redis commands on several keys of an ordered database, such as MULTI, MSET and DEL, will be"
    " transactions, which need more CPU time. If a database does not need"
    " atomicity, set its property independent_keys.",
    "The bucket `transactions` of the type `redis` will be reserved, so any objects in it can no"
    " longer be read or dumped. Move them to another bucket first, with release 0.14.0 or earlier.",
)


def warnings_about_settings(cluster: ClusterConfig, node: NodeConfig) -> Iterator[str]:
    """A warning for each questionable setting, with cause and remedy."""
    if node.replica_timeout_s > cluster.stragglers_s_max:
        yield (
            f"[node] replica_timeout_s is {node.replica_timeout_s:g}, but is capped at [cluster]"
            f" stragglers_s_max ({cluster.stragglers_s_max:g}), the maximum age of a message;"
            " lower replica_timeout_s, or raise stragglers_s_max on all nodes"
        )
    if "~" in node.data_dir.parts:
        yield describe_unexpanded_home(node)
    if any("*" in name for name in node.http_names):
        yield "[node] http_names does not support the wildcard *; list each name in full"
    yield from _warnings_about_addresses(node)
    yield from _warnings_about_quorums(cluster)
    yield from _warnings_about_types(cluster)


def describe_unexpanded_home(node: NodeConfig) -> str:
    """The sentence for a `data_dir` that contains a directory named `~`."""
    return (
        f"[node] data_dir is {node.data_dir}, but ~ is not expanded; use the full path of the"
        " home directory"
    )


def refusals_of_open_ports(node: NodeConfig) -> Iterator[str]:
    """A sentence for each port that other machines could use without proving who they are."""
    if node.allow_open_access:
        return
    allow = f"or, on a network that you trust, {describe_how_to_allow('allow_open_access')}"
    if node.has_open_client_port:
        yield (
            f"anyone who can reach {node.http_address} could read and delete all data; under"
            f' [node], set logins = "required" or http_host = "127.0.0.1", {allow}'
        )
    if node.has_open_peer_port:
        yield (
            f"anyone who can reach {node.rpc_address} could impersonate a node; run `dynamo cert"
            f' create`, and set certs_dir and peer_tls = "require" under [node], {allow}'
        )


def describe_how_to_allow(setting: str, value: object = "true") -> str:
    """How to enable a setting that accepts a risk. Releases that lack it ignore the variable."""
    return (
        f"set the environment variable DYNAMO_{setting.upper()}={value}, or {setting} = {value}"
        " under [node]"
    )


def is_conversion_allowed(config: NodeConfig, level: int) -> bool:
    """Whether the operator has approved the conversion of data at `level` to `LEVEL_MIN`."""
    if config.allow_conversion is True:
        # In the settings file of data at level 13, it may be left over from the conversion to 13.
        return level < 13 and LEVEL_MIN == LEVEL_APPROVED_BY_TRUE
    return config.allow_conversion == LEVEL_MIN


def refusal_to_convert(cluster: ClusterConfig, config: NodeConfig, level: int) -> str:
    """Why data at a `level` below `LEVEL_MIN` needs `allow_conversion`: what would change.

    A change is omitted only if the level or the settings rule it out, because the store may be in
    use.
    """
    changes = _changes_of_level_13(cluster) if level < 13 else []
    changes += _CHANGES_OF_LEVEL_14
    listed = "".join(f"  - {change}\n" for change in changes)
    return (
        f"{config.data_dir} holds data below feature level {LEVEL_MIN}, and was left unchanged."
        f" Converting it cannot be undone, and has these effects:\n{listed}"
        "  Follow the steps in docs/operate/upgrades.md#open-older-data, which begin with a backup."
        f" To accept the effects, {describe_how_to_allow('allow_conversion', LEVEL_MIN)}"
    )


def _changes_of_level_13(cluster: ClusterConfig) -> list[str]:
    changes = []
    if "allow_mult" not in cluster.bucket_defaults:
        changes.append(
            "Buckets without a type, on which allow_mult was never set, will keep concurrent writes"
            " as siblings instead of showing only the newest, so a read can return status 300."
            " Siblings from an earlier allow_mult=true are shown again, and a write without a"
            " context first reads the key's version. To keep the old policy, set allow_mult = false"
            " under [cluster.bucket_defaults] on every node."
        )
    if cluster.quorum_unit != "node":
        changes.append(
            "If a machine runs several nodes, quorums will count machines instead of nodes, so"
            " requests with R or W of 2 will need two machines. To keep counting nodes, set"
            ' quorum_unit = "node" under [cluster].'
        )
    changes.append(
        "If a bucket is replicated between regions, its conditional writes will be rejected until"
        " you repeat `dynamo region share` with --claims."
    )
    return changes


def _warnings_about_quorums(cluster: ClusterConfig) -> Iterator[str]:
    tables = {"bucket_defaults": cluster.bucket_defaults, "type_defaults": cluster.type_defaults}
    tables |= {f"bucket_types.{name}": given for name, given in cluster.types.items()}
    for title, given in tables.items():
        properties = {**DEFAULTS, **coerce_properties(given)[0]}
        n_val = cast("int", properties["n_val"])
        for name, count in find_quorums_above(n_val, properties).items():
            yield (
                f"[cluster.{title}] {name} is {count}, but n_val is {n_val}, so requests that"
                f" use this default will be rejected; lower {name} or raise n_val"
            )


def find_quorums_above(n_val: int, properties: Mapping[str, object]) -> dict[str, int]:
    """The numeric quorums among a bucket's properties that exceed `n_val`."""
    counts = {name: properties.get(name) for name in _QUORUMS}
    return {
        name: count for name, count in counts.items() if isinstance(count, int) and count > n_val
    }


def _warnings_about_types(cluster: ClusterConfig) -> Iterator[str]:
    """Warn about definitions that the API would reject, but that endanger no data."""
    for name, given in cluster.types.items():
        where = f"[cluster] bucket_types {name!r}"
        try:
            check_type_name(name.encode())
        except BadRequest as error:
            yield f"{where}: {error}; choose a different name"
        if "claimant" in given:
            yield f"{where}: claimant is set automatically; remove it"
        if not isinstance(given.get("active", True), bool):
            yield f"{where}: active is not a boolean, so the type is inactive; use true or false"


def _warnings_about_addresses(node: NodeConfig) -> Iterator[str]:
    hosts = [node.advertised_rpc.host, *(seed.address.host for seed in node.seeds)]
    remote = [host for host in hosts if not is_loopback(host)]
    if remote and is_loopback(node.rpc_host):
        yield (
            f"[node] rpc_host is {node.rpc_host}, which other machines cannot reach, but seeds or"
            f" advertise_host refers to {remote[0]}; set rpc_host to this machine's address"
        )
    elif remote and node.advertise_host and is_loopback(node.advertise_host):
        yield (
            f"[node] advertise_host is {node.advertise_host}, which other machines cannot reach,"
            f" but seeds includes {remote[0]}; set advertise_host to this machine's address"
        )
    used = node.named_seeds
    for seed, address in node.seeds:
        if seed and address != used[seed]:
            yield (
                f"[node] seeds lists {seed} at both {address} and {used[seed]}, and only the last"
                " address is used; give each seed its own node_id"
            )
    if node.node_id in used and used[node.node_id].port != node.rpc_port:
        yield (
            f"[node] seeds lists this node at {used[node.node_id]}, but rpc_port is"
            f" {node.rpc_port}; each entry must match its node's node_id and rpc_port"
        )


def warnings_about_cluster_size(nodes: int, defaults: Properties) -> Iterator[str]:
    """A sentence if a cluster has too few nodes for a write with the default properties."""
    try:
        quorum = defaults.write_quorum()
    except BadRequest:  # it is above n_val, and no number of nodes helps
        return
    if nodes < (needed := max(quorum.required_acks, quorum.pw)):
        yield (
            f"writes will fail until more nodes join: they require {needed} nodes (n_val is"
            f" {quorum.n}), but the cluster has {nodes}; start more nodes with this one in [node]"
            f" seeds, or set [cluster] bucket_defaults and type_defaults to {{ n_val = {nodes} }}"
        )
