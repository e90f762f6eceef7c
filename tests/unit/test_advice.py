"""Settings that load, but deserve a warning."""

from pathlib import Path

import pytest

from dynamo.advice import about_settings
from dynamo.config import with_safe_timeout
from dynamo.settings import load

SAMPLES = Path(__file__).parents[2] / "config"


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
        ("object_bytes_max = 65_000_000", "object_bytes_max"),
        ('data_dir = "~/data"', "data_dir"),
        ('advertise_host = "10.0.0.1"', "rpc_host"),
        ('seeds = ["n2@db-2.test:9098"]', "rpc_host"),
        ('rpc_host = "::"\nadvertise_host = "::1"\nseeds = ["n2@10.0.0.2:9098"]', "advertise_host"),
        ('seeds = ["n2@localhost:9099", "n2@localhost:9100"]', "seeds"),
        ('seeds = ["n1@127.0.0.1:8098"]', "rpc_port"),
    ],
)
def test_a_doubtful_setting_gets_one_warning_that_names_it(tmp_path, text, setting):
    settings = loaded(tmp_path, text)
    (sentence,) = about_settings(settings.cluster, settings.node)
    assert setting in sentence


@pytest.mark.parametrize("sample", ["node", "three-nodes/n1", "three-nodes/n3"])
def test_the_samples_get_none(sample):
    settings = load(SAMPLES / f"{sample}.toml")
    assert list(about_settings(settings.cluster, settings.node)) == []


@pytest.mark.parametrize(
    ("text", "used_s", "stragglers"),
    [("replica_timeout_s = 20.0", 10, "10"), ("[cluster]\nstragglers_s_max = 1.0", 1, "1")],
)
def test_a_long_timeout_is_cut_and_the_fingerprint_stays(tmp_path, text, used_s, stragglers):
    settings = loaded(tmp_path, text)
    assert with_safe_timeout(settings.node, settings.cluster).replica_timeout_s == used_s
    assert settings.cluster.fingerprint() == (
        f"partitions=256 hash=mmh3_x64_128 format=2 stragglers_s_max={stragglers}"
    )
