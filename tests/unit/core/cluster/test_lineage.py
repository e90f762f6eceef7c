"""A directory recognizes its own process starts, but not those of its copies or originals."""

from dataclasses import replace
from functools import reduce
from itertools import accumulate, count

from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.cluster.lineage import (
    ID_BYTES,
    OF_FORMAT_2,
    ORIGINALS_MAX,
    START_BYTES,
    STARTS_MAX,
    Lineage,
    LineagePoint,
    is_start_of_original,
    without_start_number,
)

_numbers = count(1)


def drawn(size: int = START_BYTES) -> bytes:
    """New unique bytes."""
    return next(_numbers).to_bytes(ID_BYTES, "big") * (size // ID_BYTES)


def started(lineage: Lineage, times: int = 1) -> Lineage:
    for _ in range(times):
        lineage = lineage.with_new_process_start(drawn())
    return lineage


def new() -> Lineage:
    return started(Lineage(directory=drawn(ID_BYTES)))


@given(before=st.integers(0, 5), original=st.integers(1, 5), copy=st.integers(1, 5))
def test_copied_directory_and_original_diverge_after_both_start(
    before: int, original: int, copy: int
) -> None:
    at_copying = started(new(), before)
    one, other = started(at_copying, original), started(at_copying, copy)
    assert one.lacks_process_start(other.last_start)
    assert other.lacks_process_start(one.last_start)
    assert not one.lacks_process_start(at_copying.last_start)
    assert not other.lacks_process_start(at_copying.last_start)


@given(st.lists(st.booleans(), max_size=12), st.data())
def test_restored_snapshot_stays_behind_later_history_despite_restarts(restarts, data):
    def after(lineage, is_restart):
        return started(lineage) if is_restart else lineage.with_run_counter_raised()

    history = list(accumulate(restarts, after, initial=new()))
    at = data.draw(st.integers(0, len(restarts)))
    restored = reduce(after, restarts, started(history[at]))
    assert [restored.is_behind(one.last_point) for one in history] == [
        number > at for number in range(len(history))
    ]


def test_directory_is_not_outdated_if_older_release_drops_run_counters():
    before = new().with_run_counter_raised().with_run_counter_raised()
    assert not started(replace(before, ticks={})).is_behind(before.last_point)


def test_unknown_or_unrelated_process_start_is_not_reported_missing() -> None:
    assert not new().lacks_process_start(new().last_start)
    assert not new().lacks_process_start(b"")


def test_detached_copy_recognizes_nodes_of_original_cluster() -> None:
    original = started(new(), 3)
    copy = started(original.after_detach(drawn(ID_BYTES)))
    assert is_start_of_original(original.last_start, copy.originals)
    assert is_start_of_original(started(original).last_start, copy.originals)
    assert not is_start_of_original(copy.last_start, copy.originals)
    assert not copy.lacks_process_start(original.last_start)
    # Nodes that remember it by a start on a copy belong to the cloned cluster.
    known = without_start_number(original.last_start)
    assert not is_start_of_original(known, copy.originals)
    assert not copy.lacks_process_start(known)
    assert original.lacks_process_start(known)
    assert not original.is_behind(LineagePoint(known)), "it would stop for a copy"
    assert original.is_behind(started(original).last_point)
    assert started(OF_FORMAT_2).lacks_process_start(without_start_number(b""))
    of_copy = started(copy.after_detach(drawn(ID_BYTES)))
    assert is_start_of_original(original.last_start, of_copy.originals)
    assert is_start_of_original(copy.last_start, of_copy.originals)


def test_lineage_size_is_bounded() -> None:
    full = Lineage(
        directory=drawn(ID_BYTES), starts=tuple(drawn(ID_BYTES) for _ in range(STARTS_MAX))
    )
    anew = started(full)
    assert len(anew.starts) == 1
    assert not anew.lacks_process_start(full.last_start), "the node would be refused for its age"
    copy = full
    for _ in range(2 * ORIGINALS_MAX):
        copy = copy.after_detach(drawn(ID_BYTES))
    assert len(copy.originals) == ORIGINALS_MAX
