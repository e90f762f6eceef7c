"""The repair switches: their names, the file that carries them, and their experiment tables."""

from dataclasses import fields

import pytest

from chaos.clusters.real.switch_file import MappedSwitches, write_switches
from chaos.errors import SettingError
from chaos.experiments.file_format import validate_file
from chaos.experiments.from_file import build_experiment
from chaos.faults.switches import MECHANISMS, SWITCHES, parse_mechanisms
from dynamo.settings.repair_switches import RepairSwitches


def test_mechanisms_match_the_switches_of_a_node():
    assert parse_mechanisms([]) == [*MECHANISMS]
    assert list(SWITCHES) == [one.name for one in fields(RepairSwitches)]
    assert parse_mechanisms(["hints-before-reads"]) == ["hints_before_reads"]
    with pytest.raises(SettingError, match="read-repair"):
        parse_mechanisms(["gossip"])


def test_switch_file_overrides_the_settings_of_running_and_later_nodes(tmp_path):
    path = tmp_path / "switches"
    with pytest.raises(SettingError, match="--node-command"):
        write_switches(path, {})
    running = MappedSwitches(path, True, False, False)
    write_switches(path, {"hinted_handoff": False, "read_repair": True})
    for node in (running, MappedSwitches(path, True, False, False)):
        assert [getattr(node, name) for name in MECHANISMS] == [False, True, False]


@pytest.mark.parametrize("disabled", SWITCHES)
def test_mapped_switches_have_every_attribute_of_a_nodes_own_switches(tmp_path, disabled):
    mapped = MappedSwitches(tmp_path / "switches", *(True for _ in SWITCHES))
    write_switches(tmp_path / "switches", {disabled: False})
    own = RepairSwitches(**{name: name != disabled for name in SWITCHES})
    for name in dir(own):
        if not name.startswith("_") and isinstance(getattr(own, name), bool):
            assert getattr(mapped, name) == getattr(own, name), name


def test_experiment_file_can_disable_hints_before_reads():
    tables = {"faults": [{"fault": "kill n1"}], "quorums": [{"r": 1, "w": 1}]}
    tables["settings"] = {"hints_before_reads": False}
    tables["switches"] = [{"at_s": 3, "hints_before_reads": True}]
    plans = build_experiment(validate_file(tables), name="own").plan_trials(["drop"], 1)
    [plan] = [plan for plan in plans if plan.faults]
    assert plan.node == {"hints_before_reads": False}
    assert list(plan.switches) == [(3, {"hints_before_reads": True})]


@pytest.mark.parametrize(
    ("switches", "error"),
    [
        ([{"at_s": 1}], "set at least one"),
        ([{"read_repair": "off"}], "true or false"),
        ([{"read-repair": False}], "did you mean 'read_repair'"),
        ([{"read_repair": False}, {"read_repair": True}], "number 2: read_repair is already set"),
    ],
)
def test_invalid_switch_table_is_rejected(switches, error):
    tables = {"faults": [{"fault": "kill n1"}], "quorums": [{"r": 1, "w": 1}]}
    with pytest.raises(SettingError, match=error):
        validate_file(tables | {"switches": switches})
