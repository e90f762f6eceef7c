"""Settings files: the samples are valid, and every mistake gives a helpful message."""

import dataclasses
import tomllib
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.buckets.property_rules import coerce_properties, known_property_names
from dynamo.core.ids import Address, NodeId
from dynamo.errors import ConfigError
from dynamo.settings.schema import ClusterConfig, NodeConfig, Seed
from dynamo.settings.toml_files import (
    Settings,
    load,
    load_shared,
    parse_address,
    write,
    write_shared,
)

SAMPLES = Path(__file__).parents[3] / "config"

MINIMAL = '[node]\nnode_id = "n1"\ndata_dir = "data"\n'

Write = Callable[[str], Path]


@pytest.fixture
def file(tmp_path: Path) -> Write:
    def write_text(text: str) -> Path:
        path = tmp_path / "node.toml"
        path.write_text(text)
        return path

    return write_text


def refusal(path: Path) -> str:
    """The error for a file that must not load, without the path at its start."""
    with pytest.raises(ConfigError) as caught:
        load(path)
    text = str(caught.value)
    assert text.startswith(f"{path}: ")
    assert "\n" not in text
    return text.removeprefix(f"{path}: ")


# -- samples -------------------------------------------------------------------------------------


def test_node_sample_matches_defaults() -> None:
    settings = load(SAMPLES / "node.toml")
    assert settings.cluster == ClusterConfig()
    assert settings.node == NodeConfig(node_id=NodeId("n1"), data_dir=SAMPLES / "data")


def test_node_sample_lists_every_setting() -> None:
    tables = tomllib.loads((SAMPLES / "node.toml").read_text())
    assert set(tables["cluster"]) == {f.name for f in dataclasses.fields(ClusterConfig)}
    assert set(tables["node"]) == {f.name for f in dataclasses.fields(NodeConfig)}


def test_cluster_sample_loads() -> None:
    settings = load_shared(SAMPLES / "cluster.toml")
    assert settings.cluster.bucket_defaults == {"r": "quorum", "w": "quorum"}
    examples = {"fast-reads", "fast-writes", "strict", "carts", "sessions"}
    assert set(settings.cluster.bucket_types) == examples


def test_cluster_sample_allows_an_origin_once_uncommented(file: Write) -> None:
    assert load_shared(SAMPLES / "cluster.toml").node.http_origins == ()
    text = (SAMPLES / "cluster.toml").read_text().replace("# http_origins", "http_origins")
    assert load_shared(file(text)).node.http_origins == ("http://localhost:5173",)


def test_shared_file_overrides_only_the_defaults_that_it_names(file: Write) -> None:
    defaults = load_shared(file("[cluster]\npartitions = 64\nbucket_defaults = {r = 3, w = 3}"))
    cluster = load_shared(file("[cluster.bucket_defaults]\nr = 1"), defaults).cluster
    assert (cluster.partitions, cluster.bucket_defaults) == (64, {"r": 1, "w": 3})
    assert load_shared(file("[cluster]\npartitions = 256"), defaults).cluster.partitions == 256


def test_three_node_samples_form_one_cluster() -> None:
    nodes = [load(SAMPLES / "three-nodes" / f"n{i}.toml") for i in (1, 2, 3)]
    assert len({settings.cluster.name for settings in nodes}) == 1
    assert len({settings.node.seeds for settings in nodes}) == 1
    at_home = {Seed(node.node.node_id, node.node.advertised_rpc) for node in nodes}
    assert set(nodes[0].node.seeds) == at_home


def test_every_sample_is_loaded_by_a_test() -> None:
    samples = {str(path.relative_to(SAMPLES)) for path in SAMPLES.rglob("*.toml")}
    three = {f"three-nodes/n{i}.toml" for i in (1, 2, 3)}
    assert samples == {"node.toml", "cluster.toml"} | three


# -- what a file says ----------------------------------------------------------------------------


def test_only_node_id_and_data_dir_are_required(file: Write) -> None:
    settings = load(file(MINIMAL))
    assert settings.cluster == ClusterConfig()
    assert settings.node.node_id == "n1"


def test_data_dir_is_relative_to_file(file: Write, tmp_path: Path) -> None:
    assert load(file(MINIMAL)).node.data_dir == tmp_path / "data"


def test_absolute_data_dir_is_unchanged(file: Write) -> None:
    path = file('[node]\nnode_id = "n1"\ndata_dir = "/var/lib/dynamo"\n')
    assert load(path).node.data_dir == Path("/var/lib/dynamo")


def test_seeds_and_peer_addresses_are_parsed(file: Write) -> None:
    node = load(
        file(
            MINIMAL
            + 'seeds = ["n2@db.example:9098", "n3@[::1]:9098"]\n'
            + 'peer_addresses = { n2 = "127.0.0.1:20102" }\n'
        )
    ).node
    assert node.seeds == (
        Seed(NodeId("n2"), Address("db.example", 9098)),
        Seed(NodeId("n3"), Address("::1", 9098)),
    )
    assert node.peer_addresses == {"n2": Address("127.0.0.1", 20102)}


def test_integer_seconds_are_converted_to_float(file: Write) -> None:
    node = load(file(MINIMAL + "request_timeout_s = 5")).node
    assert (node.request_timeout_s, type(node.request_timeout_s)) == (5.0, float)


def test_bucket_types_are_loaded_unchanged(file: Write) -> None:
    cluster = load(file(MINIMAL + '[cluster.bucket_types.t]\nn_val = 5\nw = "all"')).cluster
    assert cluster.bucket_types == {"t": {"n_val": 5, "w": "all"}}


# -- mistakes ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "line",
    [
        "http_port = 99999",
        "http_port = 65536",
        "http_port = 0",
        'http_port = "8098"',
        "http_port = true",
        "http_port = 80.5",
        "weight = -1",
        "suspect_phi = nan",
        "gossip_interval_s = inf",
        "heartbeat_interval_s = 0",
        "clock_offset_s = 86401",
        'durability = "none"',
        'log_level = "INFO"',
        "log_format = 1979-05-27",
        'http_host = "a b"',
        'http_host = ""',
        'http_host = "h\\n"',
        'http_host = "a..b"',
        'http_host = "a\\u0000b"',
        'rpc_host = "127.0.0.1:9098"',
        'rpc_host = "[::1]"',
        'advertise_host = "10.0.0.1:9098"',
        'advertise_host = "[::1]:9098"',
        "zone = 3",
        "seeds = 3",
        "seeds = [3]",
        'seeds = ["n2"]',
        'seeds = ["N@h:1"]',
        'seeds = [["n2", ["h", 1]]]',
        'peer_addresses = ["h:1"]',
        'peer_addresses = {n2 = "h"}',
        'peer_addresses = {"N" = "h:1"}',
        "map_bytes_max = 1_000",
        "siblings_max = -1",
    ],
)
def test_invalid_node_value_error_names_setting(file, line) -> None:
    assert f"[node] {line.split(' = ')[0]} " in refusal(file(MINIMAL + line))


@pytest.mark.parametrize(
    "line",
    [
        "partitions = 100",
        "partitions = 4",
        "partitions = 131072",
        'name = "A"',
        "bucket_types = 3",
        "bucket_types.t = 3",
        "bucket_defaults = []",
        "bucket_types.default = {}",
    ],
)
def test_invalid_cluster_value_error_names_setting(file, line) -> None:
    assert f"[cluster] {line.split(' = ')[0].split('.')[0]} " in refusal(
        file(f"{MINIMAL}[cluster]\n{line}")
    )


def test_data_dir_rejects_null_character(file) -> None:
    assert "[node] data_dir " in refusal(file(MINIMAL.replace('"data"', r'"a\u0000b"')))


def test_contradiction_error_names_both_settings(file) -> None:
    message = refusal(file(MINIMAL + "replica_timeout_s = 61"))
    assert "replica_timeout_s" in message
    assert "request_timeout_s" in message


@pytest.mark.parametrize("node_id", ["N1", "", "-a", "x" * 65, "a b", "n1\\n"])
def test_invalid_node_id_is_rejected(file, node_id) -> None:
    assert "node_id" in refusal(file(f'[node]\nnode_id = "{node_id}"\ndata_dir = "data"\n'))


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("", "node_id"),
        ('[node]\nnode_id = "n1"', "data_dir"),
        ('[node]\nnode_id = "n1"\ndata_dir = ""', "data_dir"),
        ("node = 3", "[node]"),
    ],
)
def test_missing_setting_is_reported(file, text, name) -> None:
    assert name in refusal(file(text))


@pytest.mark.parametrize(
    ("text", "unknown", "nearest"),
    [
        (MINIMAL + "htpp_port = 1", "htpp_port", "http_port in [node]?"),
        (MINIMAL + "partitions = 8", "partitions", "partitions to [cluster]"),
        (
            MINIMAL + "[cluster]\nn_val = 1",
            "n_val",
            "[cluster.bucket_defaults] or in a bucket type",
        ),
        ("[cluster]\nn = 5", "n", "n_val in [cluster.bucket_defaults]?"),
        ("replication_factor = 5", "replication_factor", "n_val in [cluster.bucket_defaults]?"),
        ("[node]\nW = 1", "W", " w in [cluster.bucket_defaults]?"),
        ("[cluster.bucket_defaults]\nread_quorum = 1", "read_quorum", " r?"),
        ("[cluster.bucket_defaults]\npartitions = 8", "partitions", "partitions to [cluster]"),
        ("[cluster]\ncolour = 1", "colour", "`dynamo config cluster` print"),
        ("[nodes]\nx = 1", "nodes", "[node]?"),
        ('node_id = "n1"', "node_id", "node_id to [node]"),
    ],
)
def test_unknown_setting_suggests_closest_match(file, text, unknown, nearest) -> None:
    message = refusal(file(text))
    assert f'"{unknown}"' in message
    assert message.endswith(nearest)


def test_toml_syntax_error_includes_line_number(file) -> None:
    assert "line 2" in refusal(file("[node]\nnode_id = n1\n"))


def test_non_utf8_file_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_bytes(b"[node]\n\xff")
    message = refusal(path)
    assert "UTF-8" in message
    assert "line 2" in message


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"])
def test_editor_encodings_and_crlf_are_accepted(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / "node.toml"
    path.write_bytes('[node]\r\nnode_id = "n1"\r\ndata_dir = "Büro"\r\n'.encode(encoding))
    assert load(path).node.data_dir == tmp_path / "Büro"


@pytest.mark.parametrize(
    ("line", "name"),
    [("node_id =\u00a0'n1'", "NO-BREAK SPACE"), ("node_id = “n1”", "LEFT DOUBLE QUOTATION MARK")],
)
def test_lookalike_character_is_reported(file: Write, line: str, name: str) -> None:
    message = refusal(file(f"[node]\n{line}\n"))
    assert "line 2" in message
    assert name in message


def test_deeply_nested_file_is_rejected(file) -> None:
    assert refusal(file("a = " + "[" * 100_000))


def test_missing_file_or_directory_path_is_rejected(tmp_path) -> None:
    assert refusal(tmp_path / "none.toml")
    assert refusal(tmp_path)


def test_long_value_is_truncated_in_error(file: Write) -> None:
    message = refusal(file(MINIMAL + f'http_port = "{"x" * 1000}"'))
    assert len(message) < 200


# -- shared settings -----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "line",
    [
        'node_id = "n1"',
        'data_dir = "d"',
        "http_port = 1",
        "rpc_port = 1",
        "seeds = []",
        "peer_addresses = {}",
    ],
)
def test_per_node_settings_cannot_be_shared(file: Write, line: str) -> None:
    path = file(f"[node]\n{line}")
    name = line.split(" ", maxsplit=1)[0]
    with pytest.raises(ConfigError, match=rf"\[node\] {name} "):
        load_shared(path)


def test_shared_settings_may_be_empty(file: Write) -> None:
    assert load_shared(file("")).cluster == ClusterConfig()


def test_shared_settings_are_validated(file: Write) -> None:
    path = file("[node]\nweight = -1")
    with pytest.raises(ConfigError, match=r"\[node\] weight is -1"):
        load_shared(path)


# -- addresses, and writing ----------------------------------------------------------------------


@pytest.mark.parametrize(
    "text",
    ["", ":1", "h", "h:", "h:0", "h:65536", "h:-1", "h:1x", "::1:9", "[::1]", "[::1]:", "h:\u0661"],
)
def test_parse_address_rejects_invalid_input(text: str) -> None:
    with pytest.raises(ValueError):
        parse_address(text)


@given(st.sampled_from(["h", "10.0.0.1", "::1"]), st.integers(1, 65535))
def test_address_round_trips(host: str, port: int) -> None:
    assert parse_address(str(Address(host, port))) == Address(host, port)


texts = st.text(st.characters(codec="utf-8"), max_size=20)
numbers = st.integers(-(2**63), 2**63 - 1) | st.floats(allow_nan=False)
values = st.recursive(
    st.booleans() | numbers | texts | st.dates() | st.datetimes(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(texts, inner, max_size=3),
    max_leaves=5,
)


@given(
    # Properties with any value.
    properties=st.dictionaries(st.sampled_from(["backend", "linkfun", "chash_keyfun"]), values),
    zone=texts,
    interval_s=st.floats(0.01, 3600),
    seeds=st.lists(st.sampled_from(["n2", "a.b_c-d"]), max_size=2),
)
def test_settings_round_trip(
    tmp_path_factory: pytest.TempPathFactory,
    properties: dict[str, object],
    zone: str,
    interval_s: float,
    seeds: list[str],
) -> None:
    path = tmp_path_factory.getbasetemp() / "written.toml"
    addresses = {NodeId(seed): Address("::1", 1 + i) for i, seed in enumerate(seeds)}
    settings = Settings(
        cluster=ClusterConfig(bucket_types={"t": properties}, bucket_defaults=properties),
        node=NodeConfig(
            node_id=NodeId("n1"),
            data_dir=path.parent / "a \"b'\\",
            zone=zone,
            heartbeat_interval_s=interval_s,
            seeds=tuple(Seed(node_id, address) for node_id, address in addresses.items()),
            peer_addresses=addresses,
        ),
    )
    write(settings, path)
    assert load(path) == settings


def test_write_omits_defaults(tmp_path):
    node = NodeConfig(node_id=NodeId("n1"), data_dir=Path("data"), zone="a")
    write(Settings(cluster=ClusterConfig(), node=node), path := tmp_path / "node.toml")
    written = {"node_id": "n1", "data_dir": "data", "zone": "a"}
    assert tomllib.loads(path.read_text()) == {"cluster": {}, "node": written}


@pytest.mark.parametrize(
    ("text", "gossip_records"),
    [
        ("[cluster.bucket_types.t]\nalow_mult = true", ["alow_mult", "allow_mult"]),
        ("[cluster.bucket_defaults]\nnval = 2", ["nval", "n_val"]),
        ("[cluster.bucket_defaults]\nn_val = 0", ["n_val", "between 1 and 64"]),
        ('[cluster.bucket_types.t]\npw = "most"', ["pw", '"one"', '"quorum"', '"all"']),
        ('[cluster.bucket_defaults]\nallow_mult = "maybe"', ["allow_mult", "true or false"]),
        (
            "[cluster.bucket_types.t]\nlast_write_wins = true\ndvv_enabled = true",
            ["dvv_enabled", "last_write_wins", "false"],
        ),
        ("[cluster.bucket_types.t]\nx_since = 2026-01-01", ["x_since", "quotes"]),
        ("[cluster.bucket_types.t]\nx_limit = [inf]", ["x_limit", "quotes"]),
        (f"[cluster.bucket_types.t]\nx_deep = {'[' * 99}{']' * 99}", ["x_deep", "levels"]),
        ('[cluster.bucket_types.t]\ndatatype = "tree"', ["counter, gset, hll, map, set"]),
        (
            '[cluster.bucket_types.t]\ndatatype = "set"\nwrite_once = true',
            ["datatype", "write_once"],
        ),
        ("[cluster.bucket_defaults]\nconsistent = true", ["consistent", "bucket type"]),
        ("[cluster.bucket_types.t]\nconsistent = true\nw = 1", ["w is 1", "majority"]),
        ("[cluster.bucket_types.redis]\nttl_s = 60", ["ttl_s", "SET EX", "all nodes"]),
        ('[cluster.type_defaults]\nprecommit = [{name = "check"}]', ["precommit", "remove it"]),
        ('[cluster.bucket_defaults]\ndatatype = "set"', ["datatype", "bucket type"]),
        ("[cluster.bucket_types.redis]\nconsistent = true", ["consistent", "plain objects"]),
    ],
)
def test_invalid_bucket_property_error_lists_valid_values(file, text, gossip_records) -> None:
    message = refusal(file(MINIMAL + text))
    table = text.partition("]")[0]
    assert [record for record in [table, *gossip_records] if record not in message] == []


def test_every_property_error_describes_valid_values(file: Write) -> None:
    for name in coerce_properties({name: {} for name in known_property_names()})[1]:
        assert f"{name} is {{}}, but must be" in refusal(
            file(MINIMAL + f"[cluster.bucket_defaults]\n{name} = {{}}")
        )


def test_write_shared_omits_per_node_settings(file: Write) -> None:
    path = file(
        '[cluster]\nname = "c"\n[cluster.bucket_types.t]\nn_val = 5\n[node]\nlog_level = "error"\n'
    )
    settings = load_shared(path)
    write_shared(settings, path)
    assert load_shared(path) == settings
    assert "http_port" not in path.read_text()


@pytest.mark.parametrize("table", ["bucket_defaults", "type_defaults", "bucket_types.t"])
def test_custom_property_is_accepted_as_over_http(file: Write, table: str) -> None:
    cluster = load(file(f'{MINIMAL}[cluster.{table}]\nx_note = {{by = ["ann"]}}')).cluster
    tables = cluster.bucket_defaults, cluster.type_defaults, *cluster.types.values()
    assert {"x_note": {"by": ["ann"]}} in tables


@pytest.mark.parametrize("table", ["type_defaults", "bucket_types.t"])
def test_last_write_wins_implies_that_dvv_is_disabled(file: Write, table: str) -> None:
    short = f"{MINIMAL}[cluster.{table}]\nlast_write_wins = true\n"
    implied = load(file(short)).cluster
    explicit = load(file(f"{short}dvv_enabled = false")).cluster
    assert (implied, implied.fingerprint()) == (explicit, explicit.fingerprint())


@pytest.mark.parametrize(
    ("line", "is_advised"),
    [
        ('http_port = "8098"', True),
        ('hinted_handoff = "false"', True),
        ('http_port = "99999"', False),
        ('http_port = "http"', False),
        ("http_port = 99999", False),
    ],
)
def test_error_mentions_quotes_if_they_are_the_mistake(
    file: Write, line: str, is_advised: bool
) -> None:
    assert ("remove the quotes" in refusal(file(MINIMAL + line))) == is_advised
