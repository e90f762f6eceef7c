"""The causal order of writes, which the store has to respect.

x precedes y if y was sent with the context of a response that returned x or a successor of x. The
order follows from what clients sent and saw, never from the store's version vectors, which are
under test.

There are three sources of ambiguity: a "deleted" response does not identify the delete; a DELETE
without a context covers whatever the server saw; and two requests may write the same value. This
module therefore computes both a *certain* order and a *possible* order. To avoid false alarms, a
rule requires a write to be gone only if it certainly precedes another, and allows it to be gone if
it possibly does.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from functools import reduce
from itertools import accumulate
from operator import and_, attrgetter, or_
from typing import Final, NamedTuple

from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome

_FOREVER: Final = float("inf")


class _Known(NamedTuple):
    """The writes that are certainly, and possibly, in a causal past; bit masks, for fast unions."""

    certain: int
    possible: int

    def both(self, other: "_Known") -> "_Known":
        return _Known(self.certain | other.certain, self.possible | other.possible)


_NOTHING: Final = _Known(0, 0)


class Causality:
    """The causal order of one key's writes, including failed ones. Methods use their indexes."""

    def __init__(self, operations: Iterable[Operation]) -> None:
        """The operations may be in any order. Inconsistent ones leave more writes unordered."""
        by_index = {op.index: op for op in sorted(operations, key=attrgetter("index"))}
        self.writes = tuple(op for op in by_index.values() if op.is_write)
        self._operations = by_index
        self._bits = {write.index: 1 << place for place, write in enumerate(self.writes)}
        self._writers: dict[str, list[Operation]] = defaultdict(list)
        for write in self.writes:
            if write.action is Action.PUT and write.written is not None:
                self._writers[write.written].append(write)
        effective = sorted(
            (write for write in self.writes if write.outcome is not RequestOutcome.FAIL),
            key=attrgetter("invoked_s"),
        )
        self._deletes = [write for write in effective if write.action is Action.DELETE]
        self._invoked_s = [write.invoked_s for write in effective]
        self._invoked_until = list(
            accumulate((self._bits[write.index] for write in effective), or_, initial=0)
        )
        self._shown: dict[int, _Known] = {}
        # A context depends only on responses that arrived earlier.
        for operation in sorted(by_index.values(), key=attrgetter("returned_s")):
            self._work_out(operation)

    def writers_of(self, text: str) -> tuple[int, ...]:
        """The indexes of the writes that tried to store this value; normally there is one."""
        return tuple(write.index for write in self._writers.get(text, ()))

    def certain_ancestors(self, write: int) -> frozenset[int]:
        """The writes that certainly precede this one."""
        return self._set(self._past(self._operations[write]).certain)

    def possible_ancestors(self, write: int) -> frozenset[int]:
        """The writes that may precede this one."""
        return self._set(self._past(self._operations[write]).possible)

    def certainly_before(self, writes: Iterable[int]) -> frozenset[int]:
        """The writes that certainly precede any of these."""
        return self._set(self._joined_pasts(writes).certain)

    def possibly_before(self, writes: Iterable[int]) -> frozenset[int]:
        """The writes that may causally precede any of these."""
        return self._set(self._joined_pasts(writes).possible)

    def certainly_before_all(self, writes: Iterable[int]) -> frozenset[int]:
        """The writes that certainly precede every one of `writes`; empty if `writes` is empty."""
        pasts = [self._past(self._operations[write]).certain for write in writes]
        return self._set(reduce(and_, pasts)) if pasts else frozenset()

    def writes_certainly_in_context(self, operation: int) -> frozenset[int]:
        """The writes that this operation's context certainly covers."""
        return self._set(self._shown[operation].certain)

    def writes_possibly_in_context(self, operation: int) -> frozenset[int]:
        """The writes that this operation's context may cover."""
        return self._set(self._shown[operation].possible)

    def writes_seen_replaced(self) -> frozenset[int]:
        """The writes that certainly precede a value or delete that some client was shown."""
        gone = 0
        for operation in self._operations.values():
            for alternatives in self._alternatives(operation):
                pasts = (self._past(write).certain for write in alternatives)
                gone |= reduce(and_, pasts)
        return self._set(gone)

    # -- contexts --------------------------------------------------------------------------------

    def _work_out(self, operation: Operation) -> None:
        """Find what an operation's context covers, after the contexts that it depends on.

        It does not recurse, because a chain may have thousands of writes.
        """
        waiting = [operation]
        begun: set[int] = set()
        while waiting:
            current = waiting[-1]
            if current.index in self._shown:
                waiting.pop()
                continue
            missing = [] if current.index in begun else list(self._not_worked_out(current))
            begun.add(current.index)
            if missing:
                waiting += missing
            else:
                self._shown[current.index] = self._covered(current)
                waiting.pop()

    def _not_worked_out(self, operation: Operation) -> Iterator[Operation]:
        for alternatives in self._alternatives(operation):
            for write in alternatives:
                basis = self._operations.get(-1 if write.based_on is None else write.based_on)
                if basis is not None and basis.index not in self._shown:
                    yield basis

    def _covered(self, operation: Operation) -> _Known:
        covered = _NOTHING
        for alternatives in self._alternatives(operation):
            known = [self._with_past(write) for write in alternatives]
            certain_in_all = reduce(and_, (past.certain for past in known))
            covered = covered.both(
                _Known(certain_in_all, reduce(or_, (past.possible for past in known)))
            )
        return covered

    def _alternatives(self, operation: Operation) -> Iterator[list[Operation]]:
        """For each value that an operation showed, the writes that may have stored it."""
        if operation.outcome is not RequestOutcome.OK:
            return
        for text in operation.shown or ():
            writers = self._writers.get(text, ())
            if begun := [w for w in writers if w.invoked_s <= operation.returned_s]:
                yield begun
        if operation.shown is not None and operation.is_write:
            yield [operation]
        if operation.shown_deleted:
            deletes = [d for d in self._deletes if d.invoked_s <= operation.returned_s]
            if deletes:
                yield deletes

    def _with_past(self, write: Operation) -> _Known:
        bit = self._bits[write.index]
        return self._past(write).both(_Known(bit, bit))

    def _past(self, write: Operation) -> _Known:
        if write.based_on is not None:
            return self._shown.get(write.based_on, _NOTHING)
        if write.action is Action.DELETE:
            # A DELETE without a context covers what the server read, at some time before it
            # replied.
            read_by_s = write.returned_s if write.outcome is RequestOutcome.OK else _FOREVER
            invoked = self._invoked_until[bisect_right(self._invoked_s, read_by_s)]
            return _Known(0, invoked & ~self._bits[write.index])
        return _NOTHING

    def _joined_pasts(self, writes: Iterable[int]) -> _Known:
        return reduce(_Known.both, (self._past(self._operations[w]) for w in writes), _NOTHING)

    def _set(self, bits: int) -> frozenset[int]:
        return frozenset(index for index, bit in self._bits.items() if bits & bit)
