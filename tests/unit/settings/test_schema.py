"""Settings and the relations between them."""

import dataclasses
from pathlib import Path
from typing import Any

import pytest

from dynamo.core.ids import Address, NodeId
from dynamo.errors import ConfigError
from dynamo.settings.schema import ClusterConfig, NodeConfig


def node(**settings: Any) -> NodeConfig:
    return dataclasses.replace(NodeConfig(node_id=NodeId("n1"), data_dir=Path("data")), **settings)


@pytest.mark.parametrize("partitions", [8, 256, 65536])
def test_partitions_accepts_power_of_two(partitions: int) -> None:
    assert ClusterConfig(partitions=partitions).partitions == partitions


@pytest.mark.parametrize("partitions", [9, 255, 257, 65535])
def test_partitions_must_be_a_power_of_two(partitions: int) -> None:
    with pytest.raises(ConfigError, match=f"partitions is {partitions}"):
        ClusterConfig(partitions=partitions)


@pytest.mark.parametrize("name", ["default", "any", "", "x" * 65, "ü" * 33])
def test_invalid_bucket_type_name_is_rejected(name: str) -> None:
    with pytest.raises(ConfigError, match="bucket_types"):
        ClusterConfig(bucket_types={name: {}})


def test_bucket_type_name_limit_is_in_bytes() -> None:
    assert ClusterConfig(bucket_types={"ü" * 32: {}}).bucket_types


def test_fingerprint_depends_on_partitions() -> None:
    assert ClusterConfig().fingerprint() != ClusterConfig(partitions=128).fingerprint()


def test_fingerprint_ignores_cluster_name() -> None:
    assert ClusterConfig(name="one").fingerprint() == ClusterConfig(name="two").fingerprint()


def test_fingerprint_depends_on_bucket_types() -> None:
    clusters = [
        ClusterConfig(),
        ClusterConfig(bucket_types={"t": {}}),
        ClusterConfig(bucket_types={"t": {"n_val": 5}}),
        ClusterConfig(bucket_types={"u": {"n_val": 5}}),
        ClusterConfig(bucket_defaults={"n_val": 5}),
        ClusterConfig(bucket_types={"t": {"n_val": 5}}, bucket_defaults={"n_val": 5}),
        ClusterConfig(type_defaults={"n_val": 5}),
    ]
    assert len({cluster.fingerprint() for cluster in clusters}) == len(clusters)
    assert max(len(cluster.fingerprint()) for cluster in clusters) < 100


def test_fingerprint_normalizes_bucket_types() -> None:
    one = ClusterConfig(bucket_types={"a": {"n_val": 2, "allow_mult": "TRUE"}, "b": {}})
    other = ClusterConfig(bucket_types={"b": {}, "a": {"allow_mult": True, "n_val": 2}})
    assert one.fingerprint() == other.fingerprint()


def test_types_inherit_type_defaults() -> None:
    types = {"one": {"n_val": 1}, "other": {"r": 1}}
    cluster = ClusterConfig(bucket_types=types, type_defaults={"n_val": 5})
    assert cluster.types == {"one": {"n_val": 1}, "other": {"n_val": 5, "r": 1}}
    with pytest.raises(ConfigError, match="claimant"):
        ClusterConfig(type_defaults={"claimant": "n1"})


@pytest.mark.parametrize("setting", ["rpc_host", "http_host"])
@pytest.mark.parametrize("host", ["0.0.0.0", "::"])
def test_a_wildcard_host_requires_advertise_host(setting: str, host: str) -> None:
    with pytest.raises(ConfigError, match="advertise_host"):
        node(**{setting: host})
    with pytest.raises(ConfigError, match="advertise_host"):
        node(**{setting: host}, advertise_host=host)
    node(**{setting: host}, advertise_host="10.0.0.1")


def test_redis_advertise_requires_port_and_dialable_host() -> None:
    with pytest.raises(ConfigError, match="require redis_port"):
        node(redis_advertise_port=7000)
    with pytest.raises(ConfigError, match="redis_advertise_host"):
        node(redis_port=6379, redis_advertise_host="0.0.0.0")


def test_advertise_host_applies_to_rpc_and_http() -> None:
    config = node(rpc_host="0.0.0.0", http_host="127.0.0.1", advertise_host="10.0.0.1")
    assert config.rpc_address == Address("0.0.0.0", 9098)
    assert config.advertised_rpc == Address("10.0.0.1", 9098)
    assert config.http_address == Address("127.0.0.1", 8098)
    assert config.advertised_http == Address("10.0.0.1", 8098)


def test_advertise_host_defaults_to_listen_hosts() -> None:
    config = node(rpc_host="10.0.0.2")
    assert config.advertised_rpc == Address("10.0.0.2", 9098)
    assert config.advertised_http == Address("127.0.0.1", 8098)


def test_equal_ports_require_different_hosts() -> None:
    with pytest.raises(ConfigError, match="rpc_port"):
        node(rpc_port=8098)
    with pytest.raises(ConfigError, match="rpc_port"):
        node(rpc_port=8098, rpc_host="0.0.0.0", advertise_host="10.0.0.2")
    node(rpc_port=8098, rpc_host="10.0.0.2")


def test_replica_timeout_cannot_exceed_request_timeout() -> None:
    node(replica_timeout_s=5.0, request_timeout_s=5.0)
    with pytest.raises(ConfigError, match="replica_timeout_s"):
        node(replica_timeout_s=5.1, request_timeout_s=5.0)


def test_object_limit_cannot_exceed_queue_limit() -> None:
    node(object_bytes_max=2**21, queued_bytes_max=2**21)
    with pytest.raises(ConfigError, match="queued_bytes_max"):
        node(object_bytes_max=2**21, queued_bytes_max=2**21 - 1)


@pytest.mark.parametrize("config", [ClusterConfig, NodeConfig])
def test_every_setting_is_documented(config: type[ClusterConfig] | type[NodeConfig]) -> None:
    explained = config.__doc__ or ""
    assert [f.name for f in dataclasses.fields(config) if f"  {f.name}: " not in explained] == []
