import errno
from pathlib import Path

import msgspec
import pytest

from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import (
    Action,
    ClusterSample,
    KeyPlacement,
    Operation,
    RecordedFault,
    ReplicaState,
    RequestOutcome,
    RunMetadata,
    SelfTestResult,
    StoredSibling,
    TimeBounds,
    Trial,
    TrialEvent,
    TrialMetadata,
    load_recording,
    read_run,
    save_run,
    save_trial,
)
from chaos.errors import RecordingError

RUN = RunMetadata(
    experiment="half-split",
    seed=7,
    command="python -m chaos run half-split --seed 7",
    started_at="2026-11-20T12:00:00+0000",
    versions={"dynamo": "0.1.0"},
    trials=("refuse",),
)


def operation(index: int, *, returned_s: float) -> Operation:
    return Operation(
        index=index,
        workload="registers",
        mode="strict 3/2/2",
        client="a1.1",
        side="A",
        node="n1",
        action=Action.PUT,
        bucket="registers-strict-2-2",
        key="k1",
        intended_s=1.0,
        invoked_s=1.25,
        returned_s=returned_s,
        outcome=RequestOutcome.INFO,
        written="k1|a1.1|1||00000000",
        based_on=None if index == 0 else 0,
        shown=() if index == 0 else None,
    )


TRIAL = Trial(
    head=TrialMetadata(
        name="refuse",
        title="links refused",
        duration_s=12.5,
        nodes=("n1", "n2"),
        modes=(
            ConsistencyMode(r=2, w=2, sloppy=False),
            ConsistencyMode(r=1, w=1, sloppy=True, conflicts=Conflicts.LWW),
        ),
        cut="refuse",
        sides={"A": ("n1",), "B": ("n2",)},
        marks=(TrialEvent(name="broken", at_s=1.0), TrialEvent(name="broken", at_s=3.0)),
        faults=(
            RecordedFault(
                kind="cut",
                description="n1 | n2",
                targets=("n1->n2",),
                began=TimeBounds(from_s=1.0, until_s=1.5),
            ),
        ),
        placements=(KeyPlacement(bucket="b", key="k1", primaries=("n1",), stand_ins=("n2",)),),
        probes=(SelfTestResult(name="leak test", passed=True, description="silent"),),
        hints={"stored": 3},
    ),
    operations=(operation(0, returned_s=9.0), operation(1, returned_s=2.0)),
    samples=(ClusterSample(at_s=0.5, nodes={"n1": {"up": 2.0}}, divergent=None),),
    final=(
        ReplicaState(
            node="n1",
            bucket="b",
            key="k1",
            primary=True,
            digest="d",
            values=(StoredSibling(text="", deleted=True),),
        ),
    ),
)


def saved(directory: Path) -> Path:
    save_run(directory, RUN)
    save_trial(directory, TRIAL)
    return directory


def test_recording_round_trip(tmp_path: Path) -> None:
    recording = load_recording(saved(tmp_path / "run"))
    assert recording.run == read_run(tmp_path / "run") == RUN
    assert recording.trials == (TRIAL,)


def test_history_is_saved_in_completion_order_and_loaded_in_index_order(
    tmp_path: Path,
) -> None:
    saved(tmp_path)
    first, second = (tmp_path / "refuse" / "history.jsonl").read_text().splitlines()
    assert '"index":1' in first
    assert '"index":0' in second
    assert [op.index for op in load_recording(tmp_path).trials[0].operations] == [0, 1]


def test_empty_read_result_stays_distinct_from_missing_result(tmp_path: Path) -> None:
    first, second = load_recording(saved(tmp_path)).trials[0].operations
    assert first.shown == ()
    assert second.shown is None


def test_event_time_uses_last_occurrence() -> None:
    assert TRIAL.head.event_time_s("broken") == 3.0
    assert TRIAL.head.event_time_s("healed") is None


def test_latency_is_measured_from_intended_start() -> None:
    assert operation(0, returned_s=3.0).latency_s == 2.0


def test_missing_run_file_raises_recording_error(tmp_path: Path) -> None:
    with pytest.raises(RecordingError, match=r"cannot read .*run\.json: No such file"):
        load_recording(tmp_path)


@pytest.mark.parametrize("written", range(4))
def test_partially_written_trial_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, written: int
) -> None:
    """The disk is full, and of the next file a part is there, whole lines as it happens."""
    write, room = Path.write_bytes, iter([True] * written)

    def full(path: Path, content: bytes) -> int:
        if next(room, False):
            return write(path, content)
        write(path, content[: content.find(b"\n") + 1])
        raise OSError(errno.ENOSPC, "No space left on device")

    save_run(tmp_path, RUN)
    monkeypatch.setattr(Path, "write_bytes", full)
    with pytest.raises(RecordingError, match=r"cannot write .*: No space left"):
        save_trial(tmp_path, TRIAL)
    with pytest.raises(RecordingError):
        load_recording(tmp_path)


def test_corrupt_history_error_names_line(tmp_path: Path) -> None:
    history = saved(tmp_path) / "refuse" / "history.jsonl"
    history.write_text(history.read_text() + "{broken\n")
    with pytest.raises(RecordingError, match=r"line 3 of .*history\.jsonl is corrupt"):
        load_recording(tmp_path)


def test_unknown_format_version_is_rejected(tmp_path: Path) -> None:
    path = saved(tmp_path) / "run.json"
    path.write_text(path.read_text().replace('"format": 1', '"format": 2'))
    with pytest.raises(RecordingError, match="is not a valid lab recording"):
        read_run(tmp_path)


def test_recording_with_short_mode_names_still_loads(tmp_path: Path) -> None:
    old = msgspec.structs.replace(operation(0, returned_s=2), mode="strict 2/2")
    save_run(tmp_path, RUN)
    save_trial(tmp_path, msgspec.structs.replace(TRIAL, operations=(old,)))
    [trial] = load_recording(tmp_path).trials
    assert trial.head.modes[0].name == old.mode
    assert old.bucket.endswith(trial.head.modes[0].slug)
