"""Settings that load, but deserve a warning."""

from pathlib import Path

import pytest

from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_rules import DEFAULTS
from dynamo.settings.advice import warnings_about_cluster_size, warnings_about_settings
from dynamo.settings.schema import with_safe_timeout
from dynamo.settings.toml_files import load

SAMPLES = Path(__file__).parents[3] / "config"


def loaded(tmp_path, text):
    path = tmp_path / "node.toml"
    data_dir = "" if "data_dir" in text else 'data_dir = "data"\n'
    path.write_text(f'[node]\nnode_id = "n1"\n{data_dir}{text}')
    return load(path)


@pytest.mark.parametrize(
    ("text", "setting"),
    [
        ("replica_timeout_s = 20.0", "stragglers_s_max"),
        ("[cluster]\nstragglers_s_max = 1.0", "replica_timeout_s"),
        ("[cluster]\nbucket_defaults = { w = 4 }", "bucket_defaults] w"),
        ("[cluster.bucket_types.t]\nn_val = 1\npr = 2", "bucket_types.t] pr"),
        ('[cluster.bucket_types.".."]', "bucket_types '..'"),
        ('[cluster.bucket_types.t]\nactive = "true"', "active"),
        ('[cluster.bucket_types.t]\nclaimant = "n2"', "claimant"),
        ('http_names = ["*.test"]', "http_names"),
        ('data_dir = "~/data"', "data_dir"),
        ('advertise_host = "10.0.0.1"', "rpc_host"),
        ('seeds = ["n2@db-2.test:9098"]', "rpc_host"),
        ('rpc_host = "::"\nadvertise_host = "::1"\nseeds = ["n2@10.0.0.2:9098"]', "advertise_host"),
        ('seeds = ["n2@localhost:9099", "n2@localhost:9100"]', "seeds"),
        ('seeds = ["n1@127.0.0.1:8098"]', "rpc_port"),
    ],
)
def test_questionable_setting_warns_once(tmp_path, text, setting):
    settings = loaded(tmp_path, text)
    (sentence,) = warnings_about_settings(settings.cluster, settings.node)
    assert setting in sentence


@pytest.mark.parametrize("sample", ["node", "three-nodes/n1", "three-nodes/n3"])
def test_sample_files_produce_no_warnings(sample):
    settings = load(SAMPLES / f"{sample}.toml")
    assert list(warnings_about_settings(settings.cluster, settings.node)) == []


@pytest.mark.parametrize(
    ("text", "used_s", "stragglers"),
    [("replica_timeout_s = 20.0", 10, "10"), ("[cluster]\nstragglers_s_max = 1.0", 1, "1")],
)
def test_long_timeout_is_capped_without_changing_fingerprint(tmp_path, text, used_s, stragglers):
    settings = loaded(tmp_path, text)
    assert with_safe_timeout(settings.node, settings.cluster).replica_timeout_s == used_s
    assert settings.cluster.fingerprint() == (
        f"partitions=256 hash=mmh3_x64_128 format=2 stragglers_s_max={stragglers}"
    )


@pytest.mark.parametrize(
    ("nodes", "given", "warnings"),
    [(1, {}, 1), (2, {}, 0), (1, {"n_val": 1}, 0), (2, {"pw": "all"}, 1), (1, {"w": 4}, 0)],
)
def test_undersized_cluster_warns(nodes, given, warnings):
    defaults = Properties.from_checked({**DEFAULTS, **given}, rw_is_set=False)
    assert len(list(warnings_about_cluster_size(nodes, defaults))) == warnings
