"""The certain and possible causal order of writes, derived from their contexts."""

from chaos.checkers.recordings.recording import Operation
from chaos.checkers.support.causality import Causality
from tests.unit.chaos.checkers.histories import FAIL, INFO, HistoryBuilder


def _order(history: HistoryBuilder) -> Causality:
    return Causality(history.operations)


def _are(*writes: Operation) -> frozenset[int]:
    return frozenset(write.index for write in writes)


def test_blind_write_has_no_ancestors() -> None:
    history = HistoryBuilder()
    history.write("x")
    y = history.write("y")
    assert _order(history).possible_ancestors(y.index) == _are()


def test_ancestors_are_transitive_through_contexts() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    y = history.write("y", after=history.read(x))
    unseen = history.write("u", by="c2")
    z = history.write("z", after=history.read(y))
    order = _order(history)
    assert order.certain_ancestors(z.index) == order.possible_ancestors(z.index) == _are(x, y)
    assert order.certainly_before(_are(x, y, z, unseen)) == _are(x, y)
    assert order.writes_seen_replaced() == _are(x)


def test_context_covers_only_returned_values() -> None:
    history = HistoryBuilder()
    x, unseen = history.write("x"), history.write("u", by="c2")
    y = history.write("y", after=history.read(x))
    assert unseen.index not in _order(history).possible_ancestors(y.index)


def test_put_context_covers_own_write_and_returned_siblings() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    y = history.write("y", by="c2", shows=[x, "b"])
    z = history.write("z", by="c2", after=y)
    assert _order(history).certain_ancestors(z.index) == _are(x, y)


def test_failed_read_context_is_empty() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    read = history.read(x, outcome=INFO)
    y = history.write("y", after=read)
    assert _order(history).possible_ancestors(y.index) == _are()


def test_tombstone_read_covers_single_delete() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    delete = history.delete(after=history.read(x), outcome=INFO)
    read = history.read(deleted=True)
    y = history.write("y", after=read)
    order = _order(history)
    assert order.certain_ancestors(y.index) == _are(x, delete)
    assert order.writes_seen_replaced() == _are(x)


def test_ambiguous_tombstone_certainly_covers_only_common_ancestors() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    first = history.delete("d1", after=history.read(x))
    y = history.write("y", by="c2")
    second = history.delete("d2", by="c2", after=history.read(x, y))
    read = history.read(deleted=True)
    later = history.delete("d3", after=history.read(y))
    failed = history.delete("d4", after=history.read(y), outcome=FAIL, at=(1.0, 1.01))
    order = _order(history)
    assert order.writes_certainly_in_context(read.index) == _are(x)
    assert order.writes_possibly_in_context(read.index) == _are(x, y, first, second)
    assert not order.writes_possibly_in_context(read.index) & _are(later, failed)


def test_blind_delete_may_supersede_writes_that_began_before_it_returned() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    delete = history.delete()
    y = history.write("y")
    unknown = history.delete(outcome=INFO)
    z = history.write("z")
    order = _order(history)
    assert order.certain_ancestors(delete.index) == _are()
    assert order.possible_ancestors(delete.index) == _are(x)
    assert order.possible_ancestors(unknown.index) == _are(x, delete, y, z)


def test_duplicate_value_may_come_from_either_write() -> None:
    history = HistoryBuilder()
    x, y = history.write("x"), history.write("y", by="c2")
    first = history.write("again", after=history.read(x))
    second = history.write("again", after=history.read(x, y))
    z = history.write("z", after=history.read(first))
    order = _order(history)
    assert order.certain_ancestors(z.index) == _are(x)
    assert order.possible_ancestors(z.index) == _are(x, y, first, second)


def test_value_may_be_read_before_write_returns() -> None:
    history = HistoryBuilder()
    x = history.write("x")
    seen = history.read(x)
    y = history.write("y", after=seen, at=(2.0, 9.0), outcome=INFO)
    read = history.read(y, by="c2", at=(1.9, 3.0))
    z = history.write("z", by="c2", after=read, at=(3.0, 3.1))
    assert _order(history).certain_ancestors(z.index) == _are(x, y)


def test_causal_order_tolerates_impossible_history() -> None:
    history = HistoryBuilder()
    x = history.write("x", at=(5.0, 6.0))
    early = history.read(x, at=(1.0, 1.1))
    history.operations[0] = history.write(
        "x", after=early, at=(5.0, 6.0)
    )  # based on its own effect
    del history.operations[-1]
    unheard = history.read("never written")
    y = history.write("y", after=unheard)
    assert _order(history).certain_ancestors(y.index) == _are()


def test_ancestors_of_long_write_chain() -> None:
    history = HistoryBuilder()
    write = history.write("0")
    for number in range(1, 1000):
        write = history.write(str(number), after=history.read(write))
    assert len(_order(history).certain_ancestors(write.index)) == 999
