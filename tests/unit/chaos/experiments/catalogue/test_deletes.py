"""The deletes experiment: values stay deleted, and tombstones are reaped only when safe."""

import msgspec
import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Operation
from chaos.experiments.catalogue.deletes import ONE, SLOPPY, STRICT, DeletesExperiment
from chaos.experiments.measurements.tombstones import (
    BURIED,
    COLLECTION_WAITS_FOR_PRIMARIES,
    DELETED_VALUES_STAY_DELETED,
    MISSING,
    READS_MATCH_PRIMARIES,
    TOMBSTONES_ARE_COLLECTED,
)
from chaos.workloads.scripted_deletes import FINAL_READ
from tests.unit.chaos.checkers.histories import HistoryBuilder, fault, marks, sample
from tests.unit.chaos.experiments.findings import rule
from tests.unit.chaos.experiments.recordings import recording


class Story:
    """A key is written and deleted while a primary is dead; the tombstone is forgotten at 30 s."""

    def __init__(self, mode: ConsistencyMode = STRICT) -> None:
        self.history = HistoryBuilder(mode=mode)
        self.value = self.history.write("doomed", at=(1.0, 1.1))
        self.history.read(self.value, at=(3.0, 3.1), by="c2")
        self.history.delete(after=self.history.operations[-1], at=(3.2, 3.3), by="c2")
        self.figures = {BURIED: 1.0, MISSING: 0.0}
        self.marks = marks(warm=0.5, healed=10.0, forgotten=30.0, quiet=32.0)

    def read(self, *values: Operation, at: tuple[float, float], note: str = "") -> Operation:
        read = self.history.read(*values, at=at, by="c3")
        if note:
            self.history.operations[-1] = read = _noted(read, note)
        return read

    def findings(self) -> Findings:
        self.history.head = {
            "modes": (STRICT, SLOPPY, ONE),
            "faults": (fault("kill", 2.0, 5.0, "n1"),),
            "marks": self.marks,
            "figures": self.figures,
        }
        return DeletesExperiment().conclude(recording(self.history.trial()))


def _noted(operation: Operation, note: str) -> Operation:
    return msgspec.structs.replace(operation, note=note)


def test_permanent_delete_passes_all_rules() -> None:
    story = Story()
    story.read(at=(4.0, 4.1))
    story.read(at=(31.0, 31.1), note=FINAL_READ)
    findings = story.findings()
    assert [one for one in findings.rules if one.verdict is not LabVerdict.PASS] == []


@pytest.mark.parametrize("at", [(4.0, 4.1), (31.0, 31.1)])
@pytest.mark.violates("tombstones.DELETED_VALUES_STAY_DELETED")
def test_strict_read_of_deleted_value_fails(at: tuple[float, float]) -> None:
    story = Story()
    back = story.read(story.value, at=at)
    outcome = rule(story.findings(), DELETED_VALUES_STAY_DELETED)
    assert outcome.verdict is LabVerdict.FAIL
    assert outcome.evidence == (2, back.index)


def test_read_concurrent_with_delete_may_return_value() -> None:
    story = Story()
    story.read(story.value, at=(3.25, 3.4))
    story.read(at=(4.0, 4.1))
    assert rule(story.findings(), DELETED_VALUES_STAY_DELETED).verdict is LabVerdict.PASS


def test_sloppy_read_may_return_deleted_value_until_reaped() -> None:
    story = Story(SLOPPY)
    story.read(story.value, at=(4.0, 4.1))
    assert rule(story.findings(), DELETED_VALUES_STAY_DELETED).verdict is LabVerdict.PASS
    story.read(story.value, at=(31.0, 31.1))
    assert rule(story.findings(), DELETED_VALUES_STAY_DELETED).verdict is LabVerdict.FAIL


def test_value_concurrent_with_delete_may_be_read() -> None:
    story = Story()
    beside = story.history.write("beside", at=(3.1, 3.15), by="c4")
    story.history.ends(beside)
    story.read(beside, at=(31.0, 31.1), note=FINAL_READ)
    findings = story.findings()
    assert rule(findings, DELETED_VALUES_STAY_DELETED).verdict is LabVerdict.PASS
    assert rule(findings, READS_MATCH_PRIMARIES).verdict is LabVerdict.PASS


@pytest.mark.violates("tombstones.READS_MATCH_PRIMARIES")
def test_final_read_missing_stored_value_fails() -> None:
    story = Story()
    anew = story.history.write("anew", at=(31.0, 31.1))
    story.history.ends(anew)
    look = story.read(at=(31.5, 31.6), note=FINAL_READ)
    outcome = rule(story.findings(), READS_MATCH_PRIMARIES)
    assert outcome.verdict is LabVerdict.FAIL
    assert outcome.evidence == (look.index,)


def test_deletes_without_reads_are_invalid() -> None:
    assert rule(Story().findings(), DELETED_VALUES_STAY_DELETED).verdict is LabVerdict.INVALID


@pytest.mark.violates("tombstones.COLLECTION_WAITS_FOR_PRIMARIES")
def test_tombstone_reaped_while_primary_is_down_fails() -> None:
    story = Story()
    story.figures = {BURIED: 0.0, MISSING: 1.0}
    assert rule(story.findings(), COLLECTION_WAITS_FOR_PRIMARIES).verdict is LabVerdict.FAIL
    story.figures = {}
    assert rule(story.findings(), COLLECTION_WAITS_FOR_PRIMARIES).verdict is LabVerdict.INVALID


@pytest.mark.violates("tombstones.TOMBSTONES_ARE_COLLECTED")
def test_tombstones_never_reaped_fail() -> None:
    story = Story()
    story.marks = marks(warm=0.5, healed=10.0, quiet=32.0)
    assert rule(story.findings(), TOMBSTONES_ARE_COLLECTED).verdict is LabVerdict.INVALID, (
        "not seen"
    )
    story.history.samples = [sample(69.0)]
    assert rule(story.findings(), TOMBSTONES_ARE_COLLECTED).verdict is LabVerdict.FAIL


def test_leftover_tombstone_on_one_node_fails() -> None:
    story = Story()
    story.history.ends(tombstones=1, on=["n2"])
    outcome = rule(story.findings(), TOMBSTONES_ARE_COLLECTED)
    assert outcome.verdict is LabVerdict.FAIL
    assert [(one.node, one.place) for one in outcome.breaches] == [("n2", ("b", "k"))]


def test_tombstone_with_live_sibling_need_not_be_reaped() -> None:
    story = Story()
    beside = story.history.write("beside", at=(3.1, 3.15), by="c4")
    story.history.ends(beside, tombstones=1)
    assert rule(story.findings(), TOMBSTONES_ARE_COLLECTED).verdict is LabVerdict.PASS
