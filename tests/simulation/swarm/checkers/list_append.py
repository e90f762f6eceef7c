"""Checks a history of transactions on append-only lists for strict serializability.

This is the method of Elle (Kingsbury and Alvaro, "Elle: Inferring Isolation Anomalies from
Experimental Observations", 2020). Every appended element is unique, so a read reveals the order of
all appends before it, and the dependencies between transactions follow without a search.

invented      a read has an element that nobody has appended to its key
duplicated    a read has an element twice
aborted read  a read has an element of a transaction that has definitely failed
order         of two reads of a key, neither is a prefix of the other
internal      a read contradicts the earlier reads or appends of its own transaction
intermediate  a read has some, but not all, of another transaction's appends to its key
lost          a read lacks an element of a transaction that was known to have committed before
cycle         no serial order agrees with both the dependencies and real time

A transaction with an unknown outcome has committed if any read has one of its elements. It may have
done so at any time after it began.
"""

import math
from collections import defaultdict
from dataclasses import dataclass
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import NamedTuple

from tests.simulation.support.checks import Outcome, Violation


class Append(NamedTuple):
    key: str
    element: int


class Read(NamedTuple):
    key: str
    elements: tuple[int, ...]


@dataclass(frozen=True, eq=False, slots=True)
class Transaction:
    """The steps of a transaction in their order. Reads count only if it was acknowledged."""

    steps: tuple[Append | Read, ...]
    began_s: float
    ended_s: float
    outcome: Outcome = Outcome.ACKNOWLEDGED

    @property
    def appends(self):
        return [step for step in self.steps if isinstance(step, Append)]

    def __str__(self):
        steps = ", ".join(
            f"{key} += {value}" if isinstance(value, int) else f"{key} = {list(value)}"
            for key, value in self.steps
        )
        return f"[{steps}] from {self.began_s:.4f} to {self.ended_s:.4f} s ({self.outcome.value})"


def check(history):
    """Return the violations in a list of transactions."""
    return _Checker(history).violations()


class _Checker:
    def __init__(self, history):
        self._history = history
        self._writers = {step: each for each in history for step in each.appends}
        self._found = []
        self._reads = defaultdict(list)  # by key: each reader, and what others had appended
        self._committed_by_s = {}

    def violations(self):
        for transaction in self._history:
            if transaction.outcome is Outcome.ACKNOWLEDGED:
                self._note_commit(transaction, transaction.ended_s)
                self._collect_reads(transaction)
        for key, reads in self._reads.items():
            for reader, elements in reads:
                self._check_elements(key, reader, elements)
            self._check_prefixes(key, reads)
        if not self._found:  # otherwise the order of the elements is not well defined
            self._check_cycles()
        return self._found

    def _report(self, rule, key, *lines):
        if not any((found.rule, found.key) == (rule, key) for found in self._found):
            self._found.append(Violation(rule=rule, key=key, text="\n    ".join(map(str, lines))))

    def _note_commit(self, transaction, by_s):
        earlier_s = self._committed_by_s.get(transaction, math.inf)
        self._committed_by_s[transaction] = min(earlier_s, by_s)

    def _collect_reads(self, transaction):
        appended = defaultdict(tuple)
        before = {}
        for step in transaction.steps:
            if isinstance(step, Append):
                appended[step.key] += (step.element,)
                continue
            own = appended[step.key]
            foreign = step.elements[: max(len(step.elements) - len(own), 0)]
            if step.elements != before.setdefault(step.key, foreign) + own:
                self._report("internal", step.key, transaction)
        for key, elements in before.items():
            self._reads[key].append((transaction, elements))

    def _check_elements(self, key, reader, elements):
        if len(set(elements)) < len(elements):
            self._report("duplicated", key, reader)
        writers = [self._writers.get(Append(key, element)) for element in elements]
        for writer in dict.fromkeys(writers):
            if writer is None:
                self._report("invented", key, reader)
            elif writer is reader:
                self._report("internal", key, reader)
            elif writer.outcome is Outcome.FAILED:
                self._report("aborted read", key, reader, writer)
            else:
                self._note_commit(writer, reader.ended_s)
                own = tuple(step.element for step in writer.appends if step.key == key)
                start = writers.index(writer)
                if elements[start : start + len(own)] != own:
                    self._report("intermediate", key, reader, writer)

    def _check_prefixes(self, key, reads):
        by_length = sorted(reads, key=lambda read: len(read[1]))
        for (one, shorter), (other, longer) in pairwise(by_length):
            if longer[: len(shorter)] != shorter:
                self._report("order", key, one, other)

    def _dependencies(self):
        """Yield each pair of committed transactions that must be in this order, and the reason."""
        appends = defaultdict(list)
        for append, writer in self._writers.items():
            if writer in self._committed_by_s:
                appends[append.key].append((append.element, writer))
        for key, reads in self._reads.items():
            longest = max((elements for _, elements in reads), key=len)
            writers = [self._writers[Append(key, element)] for element in longest]
            unread = [writer for element, writer in appends[key] if element not in longest]
            for earlier, later in pairwise(writers):
                yield earlier, later, f"appends to {key} before"
            for writer in unread if writers else ():
                yield writers[-1], writer, f"appends to {key} before"
            for reader, elements in reads:
                if elements:
                    yield writers[len(elements) - 1], reader, f"is read in {key} by"
                for writer in writers[len(elements) :] + unread:
                    if self._committed_by_s[writer] < reader.began_s:
                        self._report("lost", key, reader, writer)
                    yield reader, writer, f"reads {key} without the append of"

    def _real_time_order(self):
        """Yield edges through a chain of instants, which avoids one for each pair."""
        instants = set()
        for transaction in self._committed_by_s:
            instants.add(began := (transaction.began_s, "began"))
            yield began, transaction, ""
            if transaction.outcome is Outcome.ACKNOWLEDGED:
                instants.add(ended := (transaction.ended_s, "ended"))
                yield transaction, ended, "ends before the start of"
        for earlier, later in pairwise(sorted(instants)):
            yield earlier, later, ""

    def _check_cycles(self):
        graph = TopologicalSorter()
        reasons = {}
        for earlier, later, reason in (*self._dependencies(), *self._real_time_order()):
            if earlier is not later:
                graph.add(later, earlier)
                reasons[earlier, later] = reason
        if self._found:
            return
        try:
            graph.prepare()
        except CycleError as error:
            edges = [edge for edge in pairwise(error.args[1]) if reasons[edge]]
            lines = [f"{earlier} {reasons[earlier, later]}" for earlier, later in edges]
            self._report("cycle", "*", *lines, "the first of these")
