"""Loading of user-written experiment files, and their error messages."""

import re
from pathlib import Path

import pytest
from click.testing import CliRunner

from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.cli import main
from chaos.clusters.cluster import OLD_DISKS_REFUSED
from chaos.errors import SettingError
from chaos.experiments import file_format
from chaos.experiments.catalogue import index
from chaos.experiments.file_format import TEMPLATE, validate_file
from chaos.experiments.file_reader import built_in_files
from chaos.experiments.from_file import build_experiment
from chaos.experiments.runner.files import read_experiment
from chaos.faults.schedule import KillTrigger
from tests.unit.chaos.checkers.histories import HistoryBuilder, fault
from tests.unit.chaos.experiments.recordings import recording

SPLIT = '"split n1,n2 n3,n4,n5"'


@pytest.fixture
def read(tmp_path):
    def read(text, encoding="utf-8"):
        (tmp_path / "mine.toml").write_bytes(text.encode(encoding))
        return read_experiment(tmp_path / "mine.toml")

    return read


def plan_of(experiment):
    plan, _baseline = experiment.plan_trials(["drop"], 1)
    return plan


def test_baseline_trial_has_same_load_and_no_faults(read):
    plan, baseline = read(TEMPLATE).plan_trials(["drop"], 1)
    assert (baseline.load, baseline.clients, baseline.faults) == (plan.load, plan.clients, ())
    assert baseline.calm_s >= plan.calm_s + plan.faults[0].lasts_s
    assert len(read(f"report = []\n{TEMPLATE}").plan_trials(["drop"], 1)) == 1


def test_new_command_writes_valid_file_and_never_overwrites(tmp_path):
    path = tmp_path / "mine.toml"
    assert CliRunner().invoke(main, ["new", str(path)]).exit_code == 0
    assert (
        ConsistencyMode(r=2, w=2, sloppy=True, pr=2, pw=2) in plan_of(read_experiment(path)).modes
    )
    path.write_text("edited")
    assert CliRunner().invoke(main, ["new", str(path)]).exit_code == 2
    assert path.read_text() == "edited"


@pytest.mark.parametrize("name", sorted(built_in_files()))
def test_new_command_copies_built_in_experiment(name, tmp_path):
    path = tmp_path / "mine.toml"
    assert CliRunner().invoke(main, ["new", "--from", name.upper(), str(path)]).exit_code == 0
    [original] = index.find_experiments(name)
    copied, planned = (one.plan_trials(["drop"], 1)[0] for one in (read_experiment(path), original))
    assert ([*copied.faults], copied.clients) == ([*planned.faults], planned.clients)
    assert [(mode.r, mode.w, mode.sloppy, mode.conflicts) for mode in copied.modes] == [
        (mode.r, mode.w, mode.sloppy, mode.conflicts) for mode in planned.modes
    ]


@pytest.mark.parametrize("name", ["cart", "../catalogue/half-split", ""])
def test_new_command_names_the_experiments_that_have_a_file(name, tmp_path):
    result = CliRunner().invoke(main, ["new", "--from", name, str(tmp_path / "mine.toml")])
    assert (result.exit_code, list(tmp_path.iterdir())) == (2, [])
    assert "far-replica" in result.output


def test_sides_and_captions_are_derived_from_faults(read):
    experiment = read(TEMPLATE.replace(SPLIT, '"split n4"').replace("lasts_s = 6", "lasts_s = 9"))
    assert plan_of(experiment).sides == {"A": ("n4",), "B": ("n1", "n2", "n3", "n5")}
    assert experiment.faults == "Until 9 s after detection, n4 is cut off from n1, n2, n3 and n5."
    assert "at most 5% of requests fail" in experiment.hypothesis
    assert read(TEMPLATE.replace(SPLIT, '"delay n4"')).faults.startswith("For 6 s, ")


def repeating(keys, fault="cut n1 n2"):
    return f'faults = [{{ fault = "{fault}", {keys} }}]\nquorums = [{{ r = 2, w = 2 }}]'


def test_repeating_fault_is_planned_once_for_each_occurrence(read):
    experiment = read(repeating("at_s = 1, lasts_s = 2, every_s = 5, times = 3"))
    faults = plan_of(experiment).faults
    assert [(each.at_s, each.until_s) for each in faults] == [(1, 3), (6, 8), (11, 13)]
    assert {(str(each.fault), each.after_detection) for each in faults} == {
        ("cut n1 n2 --how drop", False)
    }
    assert "3 times, once every 5 s" in experiment.faults


@pytest.mark.parametrize(
    ("text", "named"),
    [
        (repeating("every_s = 6, times = 2"), r"longer than the fault \(6 s\)"),
        (repeating("every_s = 9"), "both the keys every_s .* and times"),
        (repeating("times = 2"), "both the keys every_s .* and times"),
        (repeating("at_s = 0", "kill n1 --every-s 2 --lasts-s 1"), "give its table"),
        (repeating("every_s = 9, times = 101"), "times must be an integer between 2 and 100"),
        (repeating("every_s = 9, times = 100"), "at 891 s.*reduce times or every_s"),
        (repeating("every_s = 9, times = 2", "wipe n1"), "wipe cannot repeat"),
        (
            repeating('every_s = 9, times = 3 }, { fault = "pause n1", at_s = 20', "kill n1"),
            "both stop n1",
        ),
    ],
)
def test_invalid_repetition_error_names_table_and_cause(read, text, named):
    with pytest.raises(SettingError, match=rf"\[\[faults\]\] number 1.*{named}"):
        read(text)


def test_flapping_lossy_link_of_the_manual_is_valid(read):
    page = (Path(__file__).parents[4] / "docs/learn/your-experiments.md").read_text()
    [text] = [text for text in re.findall("```toml\n(.*?)```", page, re.S) if "every_s" in text]
    assert len(text.splitlines()) <= 15
    assert [each.fault.kind for each in plan_of(read(text)).faults] == [
        "lose-packets",
        *["cut"] * 4,
    ]


def test_nodes_that_are_killed_together_restart_together(read):
    more = '[[faults]]\nfault = "pause n3"\n[[faults]]\nfault = "kill n2"\n'
    faults = plan_of(read(TEMPLATE.replace(SPLIT, '"kill n1"') + more)).faults
    assert [str(each.fault) for each in faults] == ["kill n1", "pause n3", "kill n2"]
    assert len({(each.at_s, each.lasts_s) for each in faults}) == 1


def test_clients_use_dead_nodes_only_if_no_live_node_is_reachable(read):
    plan = plan_of(read(f'{TEMPLATE}[[faults]]\nfault = "kill n1,n2,n3"'))
    assert {(one.side, one.nodes) for one in plan.clients} == {
        ("A", ("n1", "n2")),
        ("B", ("n4", "n5")),
    }


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_file_with_windows_line_endings_and_encoding_gives_same_plan(read, encoding):
    assert plan_of(read(TEMPLATE.replace("\n", "\r\n"), encoding)) == plan_of(read(TEMPLATE))


@pytest.mark.parametrize(
    ("old", "new", "named"),
    [
        ("nodes = 5", "nodes = five", "line 2"),
        ("nodes = 5", "nodes = 4", r"faults\]\] number 1: unknown node 'n5'"),
        ("nodes = 5", 'nodes = "5"', "nodes must be an integer .*, got the string '5'"),
        ("keys = 40", "nodes = 4", r"\[load\]: unknown key 'nodes'; .* at the top"),
        ("[[faults]]", "[[fault]]", "did you mean 'faults'"),
        ("lasts_s", "lasts", "did you mean 'lasts_s'"),
        ("lasts_s = 6", "lasts_s = nan", "lasts_s must be .*, got nan"),
        (SPLIT, '"spilt n1"', "did you mean 'split'"),
        (SPLIT, '"clock n1 0"', "has no effect"),
        (SPLIT, '"kill n1"\n[[faults]]\nfault = "pause n1"', "number 1 and 2: both stop n1"),
        ("pr = 2 ", "pr = 4 ", r"quorums\]\] number 2: pr must not exceed n_val .*, got 4"),
        ("pr = 2 ", "n = 7 ", "only 5 nodes"),
        ('fault = "', '# fault = "', "number 1: fault is missing"),
        ("stale_max", "stale_mx", "number 2: expect: .* did you mean 'stale_max'"),
        ("stale_max = 0", "stale_max = 0, stale_min = 1", "stale_min must not exceed"),
        ('= "siblings"', '= "newest"', '"siblings" or "lww"'),
        (
            "[load]",
            "[[quorums]]\nr = 2\nw = 2\n[load]",
            "number 2: sloppy 3/2/2 is listed more than once",
        ),
        (TEMPLATE, "", "faults is missing"),
        (
            "keys = 40",
            'workload = "cart"',
            'workload must be "registers" or .*, got the string .cart.',
        ),
        (
            "keys = 40",
            'workload = "locks"',
            'number 1: the workload "locks" requires conflicts = "redis"',
        ),
        (
            "keys = 40",
            'workload = "lists"',
            "number 1: .* requires r = 2, w = 2 and sloppy_quorum = false",
        ),
        ("keys = 40", 'keys = 4\nworkload = "batches"', "at least 5 keys"),
        ("stale_max = 0", "siblings_max = 0", "siblings_max must be .*1 means no conflict"),
        ("read_fraction = 0.5", 'workload = "serial-updates"\nplacement = "minority"', "keys = 16"),
        ("keys = 40", "burst = 2", "accepts only rate_hz, keys, read_fraction"),
        ('= "siblings"', '= "set"', "remove the limit on lost"),
        ('= "siblings"', '= "lww"\ntoken = true', "token must be false"),
        ("pr = 2 ", "load = [{}, {}]", "number 2: a workload is listed more than once"),
        ("pr = 2 ", "load = { key = 3 }", "quorums.. number 2: .*did you mean 'keys'"),
        ("at_s = 0", 'trigger = "checkpoint"', "trigger is valid only for kill"),
        ("nodes = 5", 'clients = ["n1,n9"]', "clients: unknown node 'n9'"),
        ("nodes = 5", 'meets = ["rain"]', 'meets must be "siblings" or'),
        ("nodes = 5", 'report = "costs"', "must be a list"),
        ("nodes = 5", "members = { joining = 3 }", "3 members must remain"),
        ("nodes = 5", 'members = { leaving = ["n1"] }', "including the `through` node"),
        (
            "nodes = 5",
            'members = { joining = 1, leaving = ["n5"] }',
            "leaving nodes must be among the members",
        ),
        (
            "nodes = 5",
            "settings = { data_dir = 1 }",
            r"\[settings\]: unknown key 'data_dir'",
        ),
    ],
    ids=lambda value: value[:20],
)
def test_error_names_file_and_field(read, old, new, named):
    assert old in TEMPLATE
    with pytest.raises(SettingError, match=f"mine.toml: .*{named}"):
        read(TEMPLATE.replace(old, new))


def test_invalid_file_does_not_start_run(tmp_path):
    (tmp_path / "mine.toml").write_text("nodes = 0")
    arguments = ["run", str(tmp_path / "mine.toml"), "--out", str(tmp_path / "runs")]
    assert CliRunner().invoke(main, arguments).exit_code == 2
    assert not (tmp_path / "runs").exists()


# `cap` is a program. tests/lab/test_own_settings.py compares its results with those of its file.
SHIPPED = [file for name, file in sorted(built_in_files().items()) if name != "cap"]


@pytest.mark.parametrize("shipped", SHIPPED, ids=lambda one: one.name)
def test_copy_of_catalogue_file_gives_same_experiment(read, shipped):
    [listed], copy = (
        index.find_experiments(shipped.name.removesuffix(".toml")),
        read(shipped.read_text()),
    )
    assert copy.plan_trials(["drop", "stall"], 1) == listed.plan_trials(["drop", "stall"], 1)
    assert (copy.title, copy.meets) == (listed.title, listed.meets)
    assert listed.command == f"dynamo chaos run {listed.name}"


@pytest.mark.parametrize("workload", file_format.WORKLOADS)
def test_every_workload_builds_in_each_allowed_mode(read, workload):
    for conflicts in file_format.WORKLOADS[workload]:
        quorum = f'r = 2, w = 2, sloppy = false, conflicts = "{conflicts}"'
        text = f'faults = {{ fault = "kill n1" }}\nquorums = {{ {quorum} }}\n'
        [load] = plan_of(read(f'{text}load = {{ workload = "{workload}", keys = 7 }}')).load
        policy = "causal" if load.mode.untyped else load.mode.policy or load.mode.conflicts
        assert (len(load.make_workload().keys), policy) == (7, conflicts)


def test_optional_fields_are_applied_to_plan(read):
    top = """
    clients = ["n1,n2"]
    before_s = 1
    settings = { read_repair = false }
    members = { joining = 1, leaving = ["n4"], through = "n2" }
    """
    plan = plan_of(read(top + TEMPLATE.replace(SPLIT, '"kill n1"\ntrigger = "checkpoint"')))
    assert {client.nodes for client in plan.clients} == {("n1", "n2")}
    assert (plan.calm_s, plan.node) == (1, {"read_repair": False})
    assert (plan.change.join, plan.change.leave, plan.change.through) == (("n5",), ("n4",), "n2")
    assert plan.faults[0].trigger is KillTrigger.CHECKPOINT


@pytest.mark.parametrize(
    ("refusals", "verdict"),
    [
        (1, LabVerdict.PASS),
        pytest.param(
            0, LabVerdict.FAIL, marks=pytest.mark.violates("from_file.ROLLED_BACK_DISK_IS_REJECTED")
        ),
    ],
)
def test_old_disk_fault_passes_only_if_node_rejects_the_disk(read, refusals, verdict):
    [check] = read(TEMPLATE.replace(SPLIT, '"old-disk n1"')).safety
    assert (
        check(HistoryBuilder(head={"figures": {OLD_DISKS_REFUSED: refusals}}).trial()).verdict
        is verdict
    )


def test_expectations_are_checked_even_if_report_list_is_empty(read):
    trial = HistoryBuilder(head={"faults": (fault("cut", 1.0, 5.0, "n1->n3"),)}).trial()
    assert len(read(f"report = []\n{TEMPLATE}").conclude(recording(trial)).rules) == 5


@pytest.mark.parametrize("placement", ["any", "proportional", "minority"])
def test_report_says_whether_keys_are_selected(placement):
    load = {"workload": "serial-updates", "placement": placement, "keys": 16}
    file = validate_file({"faults": [{"fault": "split n1,n2"}], "quorums": [{}], "load": load})
    footnote = build_experiment(file, name="mine").footnote
    assert ("Keys are selected" in footnote) == (placement == "minority")
