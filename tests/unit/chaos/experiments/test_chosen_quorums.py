"""The modes that `--config` and `--quorum` select, and the settings that they name or reject."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos.cli import main
from chaos.errors import SettingError
from chaos.experiments.chosen_quorums import ROWS_MAX, ChosenQuorums, choose_quorums
from chaos.experiments.runner.files import resolve_with_quorums
from chaos.experiments.trial.deployments.dynamo_nodes import settings_of
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_settings import initial_properties

SAMPLE = Path(__file__).parents[4] / "config/cluster.toml"


def choose(directory: Path, text: str) -> ChosenQuorums:
    (directory / "cluster.toml").write_text(text)
    chosen = choose_quorums(directory / "cluster.toml", ())
    assert chosen is not None
    return chosen


def test_each_bucket_type_and_quorum_gets_a_named_row():
    chosen = choose_quorums(SAMPLE, ["5/quorum/ALL", " 3 / 1 / 1", "3/1/1"])
    assert [mode.name for mode in chosen.modes] == [
        "default 3/2/2",
        "fast-reads 3/1/3",
        "fast-writes 3/2/1",
        "strict 3/2/2 PR=2 PW=2",
        "carts 3/2/2",
        "sessions 3/2/2 lww",
        "sloppy 5/3/5 causal",
        "sloppy 3/1/1 causal",
    ]
    assert chosen.labels["default 3/2/2"] == "default 3/2/2 sloppy causal"
    assert chosen.labels["sessions 3/2/2 lww"] == "sessions 3/2/2 sloppy lww"


@pytest.mark.parametrize(
    ("text", "name", "policy"),
    [
        ("3/2/2", "sloppy 3/2/2 causal", "causal"),
        ("3/2/2/strict", "strict 3/2/2 causal", "causal"),
        ("3/2/2,lww", "sloppy 3/2/2 lww", "last_write_wins"),
        ("3/1/1, Last_Write_Wins / strict", "strict 3/1/1 lww", "last_write_wins"),
        ("5/one/all,sloppy,siblings", "sloppy 5/1/5 siblings", "siblings"),
        ("3/2/2/latest", "sloppy 3/2/2 latest", "latest"),
        ("5/quorum/quorum,consistent", "strict 5/3/3 consistent", "consistent"),
    ],
)
def test_quorum_options_select_the_kind_and_policy_that_the_row_names(text, name, policy):
    chosen = choose_quorums(None, [text])
    [mode] = chosen.modes
    assert (mode.name, mode.sloppy, chosen.omissions) == (name, name.startswith("sloppy"), ())
    cluster = settings_of(resolve_with_quorums("cap", chosen).plan_trials(["drop"], 1)[0]).cluster
    initial = initial_properties(cluster.types, cluster.bucket_defaults, None)
    everything = initial[mode.bucket_type.encode()][1]
    created = Properties.from_checked(
        everything, rw_is_set=False, allow_mult_is_set=not mode.untyped
    )
    assert (created.conflict_policy, created.n_val) == (policy, mode.n)


@pytest.mark.parametrize(
    ("properties", "name"),
    [
        ("w = 1, dw = 3", "t 3/2/3"),
        ("node_confirms = 3", "t 3/3/3"),
        ("n_val = 5, allow_mult = false", "t 5/3/3 lww"),
        ("n_val = 5, consistent = true", "t 5/3/3 linearizable"),
        ("sloppy_quorum = false, r = 'one'", "t 3/1/2 strict"),
    ],
)
@pytest.mark.parametrize("experiment", ["cap", "matrix"])
def test_lab_cluster_gets_the_effective_settings(tmp_path, properties, name, experiment):
    chosen = choose(tmp_path, f"[cluster.bucket_types]\nt = {{ {properties} }}")
    mode = chosen.modes[-1]
    assert (mode.name, chosen.omissions) == (name, ())
    plan = resolve_with_quorums(experiment, chosen).plan_trials(["drop"], 1)[0]
    created = settings_of(plan).cluster.types[mode.bucket_type]
    assert tuple(mode.with_title("") for mode in plan.modes) == chosen.modes
    assert (created["n_val"], created["allow_mult"]) == (mode.n, mode.conflicts == "siblings")


@pytest.mark.parametrize(
    ("properties", "name", "is_untyped"),
    [
        ("n_val = 5", "default 5/3/3", True),
        ("allow_mult = true", "default 3/2/2", False),
        ("allow_mult = false", "default 3/2/2 lww", False),
        ("last_write_wins = true", "default 3/2/2 lww", False),
    ],
)
def test_default_policy_is_measured_without_a_bucket_type(tmp_path, properties, name, is_untyped):
    chosen = choose(tmp_path, f"[cluster.bucket_defaults]\n{properties}")
    [mode] = chosen.modes
    assert (mode.name, mode.untyped, chosen.omissions) == (name, is_untyped, ())
    cluster = settings_of(resolve_with_quorums("cap", chosen).plan_trials(["drop"], 1)[0]).cluster
    assert cluster.bucket_defaults == ({"n_val": mode.n} if is_untyped else {})
    assert (mode.bucket_type in cluster.types) != is_untyped


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("bucket_types.t.datatype = 'set'", "Not measured: t, because it holds a data type"),
        ("bucket_types.t.n_val = 7", "Not measured: t, because its n_val is 7"),
        ("bucket_types.t.write_once = true", "Not measured: t, because it is write_once"),
        ("bucket_types.t.notfound_ok = false", "not applied: notfound_ok of t"),
        ("bucket_types.t.w = 1", "t is measured with dw = 1"),
        ("partitions = 128", "not applied: [cluster] partitions"),
        ("\n".join(f"bucket_types.t{n} = {{}}" for n in range(ROWS_MAX)), "Not measured: t11"),
    ],
)
def test_setting_that_is_not_measured_is_named(tmp_path, text, named):
    [omission] = choose(tmp_path, f"[cluster]\n{text}").omissions
    assert named in omission


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("bucket_types.t.r = 4", "r cannot exceed"),
        ("bucket_defaults.n_val = 9", "no bucket type can be measured"),
        ("bucket_defaults.n = 3", "did you mean n_val"),
    ],
)
def test_impossible_file_is_rejected(tmp_path, text, message):
    with pytest.raises(SettingError, match=message):
        choose(tmp_path, f"[cluster]\n{text}")


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("run cap --quorum 3/4/1", "R must be between 1 and N (3)"),
        ("matrix --quorum 3/1/0", "W must be between 1 and N (3)"),
        ("run cap --quorum 6/3/3", "N must be between 1 and 5"),
        ("run cap --quorum 2/2", "expected N/R/W"),
        ("run cap --quorum 3/2/2/strcit", "did you mean 'strict'"),
        ("run cap --quorum 3/2/2/2", "can be followed by sloppy or strict"),
        ("run cap --quorum 3/2/2,strict,sloppy", "contradict each other; remove one"),
        ("matrix --quorum 3/2/2,lww,siblings", "contradict each other; remove one"),
        ("run cap --quorum 3/2/2,consistent,sloppy", "remove sloppy"),
        ("run cap --quorum 3/1/2,consistent", "use 3/quorum/quorum,consistent"),
        ("run cap --config missing.toml", "cannot read the file"),
        ("run cap --config .", "regular file"),
        ("run half-split --quorum 3/1/1", "apply only to"),
        ("run paper --quorum 3/1/1", "apply only to"),
    ],
)
def test_impossible_option_is_rejected_before_a_run_starts(tmp_path, words, message):
    done = CliRunner().invoke(main, [*words.split(), f"--out={tmp_path}"])
    assert done.exit_code == 2
    assert message in done.output
    assert list(tmp_path.iterdir()) == []
