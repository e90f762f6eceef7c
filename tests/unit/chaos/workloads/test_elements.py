"""Outcomes of sets and carts, computed from hand-written histories."""

from itertools import count

from hypothesis import given
from hypothesis import strategies as st

from chaos.checkers.recordings.recording import (
    Action,
    Operation,
    ReplicaState,
    RequestOutcome,
    StoredSibling,
)
from chaos.checkers.recordings.values import TaggedValue
from chaos.workloads.elements import (
    LostElement,
    cart_outcome,
    decode_elements,
    encode_elements,
    find_element_changes,
    outcome_of_set,
    values_on_primaries,
)

OK, FAIL, INFO = RequestOutcome.OK, RequestOutcome.FAIL, RequestOutcome.INFO


class Story:
    """Operations of one set, one after the other, a second each."""

    def __init__(self) -> None:
        self.operations: list[Operation] = []
        self._numbers = count(1)

    def read(self, *shown: str) -> int:
        return self._add(Action.GET, OK, shown=shown)

    def write(self, items: str, based_on: int | None = None, outcome: RequestOutcome = OK) -> str:
        text = value(items, next(self._numbers))
        self._add(Action.PUT, outcome, written=text, based_on=based_on)
        return text

    def _add(
        self,
        action: Action,
        outcome: RequestOutcome,
        *,
        shown: tuple[str, ...] | None = None,
        written: str | None = None,
        based_on: int | None = None,
    ) -> int:
        index = len(self.operations)
        self.operations.append(
            Operation(
                index=index,
                workload="set-add",
                mode="strict 3/2/2",
                client="c1",
                side="A",
                node="n1",
                action=action,
                bucket="b",
                key="k",
                intended_s=index,
                invoked_s=index,
                returned_s=index + 0.5,
                outcome=outcome,
                written=written,
                based_on=based_on,
                shown=shown,
            )
        )
        return index


def value(items: str, number: int = 1) -> str:
    return str(
        TaggedValue(key="k", client="c1", number=number, payload=encode_elements(items.split()))
    )


@given(st.lists(st.frozensets(st.integers(0, 99).map(str)), max_size=4))
def test_decode_elements_unions_siblings(sets: list[frozenset[str]]) -> None:
    texts = [value(" ".join(members), number) for number, members in enumerate(sets)]
    assert decode_elements(texts) == frozenset().union(*sets)


def test_decode_elements_ignores_damaged_values() -> None:
    assert decode_elements([value("1 2")[:-1], "rubbish", value("3")]) == {"3"}


def test_values_on_primaries_excludes_tombstones_and_other_nodes() -> None:
    def state(key: str, text: str, *, primary: bool = True, deleted: bool = False) -> ReplicaState:
        values = (StoredSibling(text=text, deleted=deleted),)
        return ReplicaState(
            node="n1", bucket="b", key=key, primary=primary, digest="d", values=values
        )

    states = [
        state("k", "a"),
        state("k", "b"),
        state("k", "c", primary=False),
        state("k", "", deleted=True),
        state("l", "d"),
    ]
    assert values_on_primaries(states, "b", "k") == {"a", "b"}


def test_element_changes_are_relative_to_context() -> None:
    story = Story()
    first = story.write("1")
    second = story.write("2")
    read = story.read(first, second)
    story.write("1 3", based_on=read)
    *_, change = find_element_changes(story.operations)
    assert change.added == {"3"}
    assert change.removed == {"2"}


def test_complete_set_has_no_losses() -> None:
    story = Story()
    first = story.write("1")
    read = story.read(first)
    last = story.write("1 2", based_on=read)
    outcome = outcome_of_set(story.operations, [last])
    assert outcome.acknowledged == outcome.survivors == outcome.sent == {"1", "2"}
    assert not outcome.lost | outcome.present_unacknowledged
    assert outcome.losses == ()
    assert outcome.lost_percent == 0.0


def test_lost_addition_is_traced_to_stale_read_and_overwriting_write() -> None:
    story = Story()
    start = story.write("1")
    one, other = story.read(start), story.read(start)
    kept = story.write("1 2", based_on=one)
    last = story.write("1 3", based_on=other)
    story.read(kept)
    story.read(last)
    outcome = outcome_of_set(story.operations, [last])
    assert outcome.lost == {"2"}
    assert outcome.losses == (LostElement(element="2", write=3, missed_by=6, hidden_by=4),)
    assert round(outcome.lost_percent, 1) == 33.3


def test_loss_is_detected_without_reads() -> None:
    story = Story()
    story.write("1")
    outcome = outcome_of_set(story.operations, [])
    assert outcome.losses == (LostElement(element="1", write=0),)


def test_unacknowledged_additions_are_not_lost() -> None:
    story = Story()
    story.write("1", outcome=INFO)
    unknown = story.write("2", outcome=INFO)
    story.write("3", outcome=FAIL)
    outcome = outcome_of_set(story.operations, [unknown])
    assert outcome.sent == {"1", "2", "3"}
    assert outcome.present_unacknowledged == {"2"}
    assert not outcome.acknowledged | outcome.lost
    assert outcome.lost_percent == 0.0


def test_element_is_attributed_to_first_writer() -> None:
    story = Story()
    unknown = story.write("1", outcome=INFO)
    read = story.read(unknown)
    last = story.write("1 2", based_on=read)
    outcome = outcome_of_set(story.operations, [last])
    assert outcome.acknowledged == {"2"}
    assert outcome.present_unacknowledged == {"1"}


def test_empty_set_has_zero_loss() -> None:
    outcome = outcome_of_set([], [])
    assert outcome.lost_percent == 0.0


def test_cart_distinguishes_lost_and_resurrected_items() -> None:
    story = Story()
    start = story.write("1 2 3 4")
    one, other = story.read(start), story.read(start)
    story.write("2 3 4", based_on=one)
    story.write("1 3 4", based_on=one, outcome=INFO)
    last = story.write("1 2 3 4 5", based_on=other)
    outcome = cart_outcome(story.operations, [value("1 3", 9)])
    assert last
    assert outcome.added == {"1", "2", "3", "4", "5"}
    assert outcome.removed == {"1"}
    assert outcome.lost == {"4", "5"}, "2 may have been removed by the write that is unknown"
    assert outcome.returned == {"1"}


def test_failed_removal_does_not_explain_lost_item() -> None:
    story = Story()
    read = story.read(story.write("1"))
    story.write("", based_on=read, outcome=FAIL)
    assert cart_outcome(story.operations, []).lost == {"1"}
