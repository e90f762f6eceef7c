"""Settings from the environment."""

import shutil
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dynamo import credentials
from dynamo.errors import ConfigError
from dynamo.settings import variables
from dynamo.settings.toml_files import load

SAMPLE = Path(__file__).parents[3] / "config" / "node.toml"


def test_variables_are_equivalent_to_file_settings(tmp_path):
    file = tmp_path / "node.toml"
    file.write_text(
        '[cluster]\nname = "7"\nbucket_defaults = { n_val = 1 }\n'
        '[node]\nnode_id = "1"\ndata_dir = "/d"\nzone = "true"\nhttp_port = 80\nsuspect_phi = 3\n'
        'read_repair = false\nseeds = ["a@h:1", "b@[::1]:2"]\nhttp_names = ["x"]\n'
        'peer_addresses = { a = "p:3" }\nlog_format = "json"\n'
    )
    environment = {
        "DYNAMO_CLUSTER_NAME": "7",
        "DYNAMO_CLUSTER_BUCKET_DEFAULTS": "{ n_val = 1 }",
        "DYNAMO_NODE_ID": "1",
        "DYNAMO_DATA_DIR": "/d",
        "DYNAMO_ZONE": "true",
        "DYNAMO_HTTP_PORT": "80",
        "DYNAMO_SUSPECT_PHI": "3",
        "DYNAMO_READ_REPAIR": "false",
        "DYNAMO_SEEDS": "a@h:1, b@[::1]:2",
        "DYNAMO_HTTP_NAMES": '["x"]',
        "DYNAMO_PEER_ADDRESSES": '{ a = "p:3" }',
        "DYNAMO_LOG_FORMAT": "json",
        "DYNAMO_RPC_PORT": "",
    }
    assert load(SAMPLE, environment) == load(file)


@pytest.mark.parametrize(
    ("variable", "text"),
    [
        ("DYNAMO_HTTP_PORT", "10.0.0.1:8098"),
        ("DYNAMO_HTTP_PORT", "1\nrpc_port = 2"),
        ("DYNAMO_SEEDS", "n1"),
        ("DYNAMO_CLUSTER_PARTITIONS", "100"),
        ("DYNAMO_CLUSTER_BUCKET_DEFAULTS", "{ nval = 1 }"),
    ],
)
def test_invalid_value_error_names_only_its_variable(variable, text):
    with pytest.raises(ConfigError) as refused:
        load(SAMPLE, {variable: text, "DYNAMO_CLUSTER_NAME": "shop"})
    [note] = refused.value.__notes__
    assert variable in note


@example("DYNAMO_HTTP_PORT", "\udcff")
@given(st.sampled_from(sorted(variables.VARIABLES)), st.text(st.characters(), max_size=8))
def test_arbitrary_text_raises_only_config_error(variable, text):
    with suppress(ConfigError):
        load(SAMPLE, {variable: text})


def test_only_unknown_variables_are_reported():
    of_clients = [text for name, text in vars(credentials).items() if name.endswith("_VARIABLE")]
    names = ["DYNAMO_SEED", "DYNAMO_ZONE", "DYNAMO_NODES", "HOME", *of_clients]
    [refusal] = variables.misspelled_variables(dict.fromkeys(names, "x"))
    assert "DYNAMO_SEEDS" in refusal


@pytest.mark.parametrize(
    ("name", "meant"),
    [
        ("DYNAMO_LOGIN", "DYNAMO_LOGINS"),
        ("dynamo_logins", "DYNAMO_LOGINS"),
        ("DYNAMO-LOGINS ", "DYNAMO_LOGINS"),
        ("DYNAMOLOGINS", "DYNAMO_LOGINS"),
        ("DYNMAO_LOGINS", "DYNAMO_LOGINS"),
        ("DYNAMO_NODE_LOGINS", "DYNAMO_LOGINS"),
        ("DYNAMO_CLUSTER_LOGINS", "DYNAMO_LOGINS"),
        ("DYNAMO_CERT_DIR", "DYNAMO_CERTS_DIR"),
        ("DYNAMO_PARTITIONS", "DYNAMO_CLUSTER_PARTITIONS"),
    ],
)
def test_near_miss_is_refused_and_withheld_from_local_clusters(name, meant):
    [refusal] = variables.misspelled_variables({name: "x"})
    assert f"did you mean {meant}?" in refusal
    assert variables.without_setting_variables({name: "x"}) == {}


@pytest.mark.parametrize("service", ["DYNAMO", "DYNAMO_PEERS", "DYNAMO_REDIS", "DYNAMO_HTTP"])
def test_variables_of_kubernetes_and_other_programs_are_not_refused(service):
    suffixes = ["SERVICE_HOST", "SERVICE_PORT", "SERVICE_PORT_HTTP", "PORT_8098_TCP_PORT"]
    environment = {f"{service}_{suffix}": "1" for suffix in suffixes}
    environment |= {f"{service}_PORT": "tcp://10.0.0.1:8098", "DYNAMO_LOGIN": ""}
    others = ["DYNAMODB_HTTP_PORT", "DYNAMO_NAME", "DYNAMO_TABLE", "DYNAMO_REDIS_URLS", "DYNAMO"]
    assert list(variables.misspelled_variables(environment | dict.fromkeys(others, "x"))) == []


@pytest.mark.parametrize(
    "form",
    [
        '"{}"',
        "'{}'",
        "\u201c{}\u201d",
        "{} ",
        " {}",
        "{}\r",
        "\ufeff{}",
        "{} # ssd",
        "~/{}",
        "$A/{}",
    ],
)
def test_data_dir_with_stray_characters_is_rejected_unless_in_use(tmp_path, form):
    file = shutil.copy(SAMPLE, tmp_path / "node.toml")
    environment = {"DYNAMO_DATA_DIR": form.format("data")}
    literal = tmp_path / form.format("data")
    with pytest.raises(ConfigError, match="DYNAMO_DATA_DIR"):
        load(file, environment)
    (literal / "engine").mkdir(parents=True)
    assert load(file, environment).node.data_dir == literal
    assert len([*variables.variable_warnings(environment)]) == 1


@pytest.mark.parametrize(
    ("variable", "text", "warnings"),
    [
        ("DYNAMO_ZONE", '"a"', 1),
        ("DYNAMO_ADVERTISE_HOST", "$(POD_IP)", 1),
        ("DYNAMO_HTTP_NAMES", '"a,b"', 1),
        ("DYNAMO_SEEDS", " ", 1),
        ("DYNAMO_SEEDS", "a@h:1,\n b@h:2\n", 0),
        ("DYNAMO_SEEDS", "[]", 0),
        ("DYNAMO_HTTP_PORT", "80 ", 0),
        ("DYNAMO_DATA_DIR", "/mnt/Tom's disk", 0),
    ],
)
def test_stray_characters_warn_only_if_they_change_value(variable, text, warnings):
    load(SAMPLE, {variable: text})
    assert len([*variables.variable_warnings({variable: text})]) == warnings


def test_kubernetes_service_links_are_ignored_with_warning():
    links = {f"DYNAMO_{name}_PORT": "tcp://10.0.0.1:6379" for name in ("REDIS", "HTTP", "RPC")}
    assert load(SAMPLE, links) == load(SAMPLE)
    assert len([*variables.variable_warnings(links)]) == 3


def test_unrelated_variable_gets_no_suggestion():
    [warning] = variables.variable_warnings({"DYNAMO_N": "5"})
    assert warning.endswith("DYNAMO_N")
