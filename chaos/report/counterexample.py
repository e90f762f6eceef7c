"""Describes one violation (breach) of a rule, with its context from the recording.

A rule identifies the requests, or the key and the node (`Breach`). This module adds the key's
history, the active faults, and each node's final state. Together they narrow down the faulty part
of the store: if a missed write is on every replica, the read path is at fault, and if it is on
none, the write was lost.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from chaos.checkers.findings import RunJudgement
from chaos.checkers.outcomes import Breach, RuleOutcome, outcomes_deciding_verdict
from chaos.checkers.recordings.recording import Action, Operation, Recording, RequestOutcome, Trial
from chaos.checkers.recordings.windows import Window
from chaos.checkers.support import counters
from chaos.checkers.support.messages import join_words, key_path
from chaos.checkers.support.spans import possible_fault_span
from chaos.report.words import shorten
from dynamo.core.reports.wording import pluralize

_NEIGHBOURS: Final = 2
"""How many requests for the key are shown before and after each one that the rule names."""

_CHANGES_MAX: Final = 8
_TOGETHER_S: Final = 0.25
"""Faults that begin or end within this time are reported as one event."""

_MARKS: Final = {
    "ordered": "membership changes and rebalancing begins",
    "moved": "rebalancing completes",
}
_WORK: Final = {
    "hints stored": counters.HINTS_STORED,
    "hints delivered": counters.HINTS_DELIVERED,
    "read repairs": counters.READ_REPAIRS,
    "keys repaired by anti-entropy": counters.KEYS_REPAIRED,
    "keys copied to new replicas": ("move_keys_copied_total",),
    "tombstones collected": ("tombstones_collected_total",),
}


class TimelineEntry(NamedTuple):
    """A line of a counterexample's timeline.

    `kind` is `fault`, `request`, or `breach` for an entry that shows the rule's violation.
    """

    at_s: float
    kind: str
    description: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Counterexample:
    """The first violation of a rule. `facts` maps headings, such as "key", to their texts."""

    rule: str
    trial: str
    description: str
    facts: dict[str, str]
    events: tuple[TimelineEntry, ...]


def find_counterexamples(recording: Recording, judgement: RunJudgement) -> list[Counterexample]:
    """A counterexample for each rule that decides a FAIL and names a key or a request."""
    trials = {trial.name: trial for trial in recording.trials}
    found: dict[str, Counterexample] = {}
    for outcome in outcomes_deciding_verdict(judgement.findings.rules):
        breaches = [
            breach
            for breach in outcome.breaches
            if breach.place or breach.operations or breach.read
        ]
        if breaches and outcome.trial in trials and outcome.statement not in found:
            found[outcome.statement] = _Case(trials[outcome.trial], breaches).told(outcome)
    return list(found.values())


class _Case:
    """Builds the counterexample for the first of a rule's violations in a trial.

    Attributes:
        named: the requests that the rule names, in the order in which they were sent.
        history: all requests for the key.
        last: the request that reveals the violation; None if the violation has its own time, or
            names no request.
    """

    def __init__(self, trial: Trial, breaches: Sequence[Breach]) -> None:
        self.trial = trial
        self.breaches = breaches
        self.breach = breaches[0]
        self._by_index = {operation.index: operation for operation in trial.operations}
        self.named = self._requests(self.breach)
        self.place = self.breach.place or self.named[-1].bucket_and_key
        self.history = [
            operation for operation in trial.operations if operation.bucket_and_key == self.place
        ]
        self.acked = [
            operation
            for operation in self.history
            if operation.is_write and operation.outcome is RequestOutcome.OK
        ]
        self.last = self.named[-1] if self.named and self.breach.at_s is None else None

    def _requests(self, breach: Breach) -> list[Operation]:
        named = [self._by_index[index] for index in breach.operations]
        named += [breach.read] if breach.read else []
        return sorted(named, key=lambda operation: operation.invoked_s)

    def told(self, outcome: RuleOutcome) -> Counterexample:
        facts = {
            "key": self._key(),
            "node": self.breach.node
            or (f"{self.last.node} received the request" if self.last else ""),
            **self._around(),
            "final state": self._held(),
            "all violations": self._all_cases(),
        }
        return Counterexample(
            rule=outcome.statement,
            trial=self.trial.name,
            description=self.breach.description,
            facts={name: text for name, text in facts.items() if text},
            events=tuple(sorted(self._events())),
        )

    def _key(self) -> str:
        head = self.trial.head
        text = [
            key_path(self.place),
            *dict.fromkeys(f"mode {operation.mode}" for operation in self.history),
        ]
        when = "" if head.event_time_s("ordered") is None else " after rebalancing"
        text += [
            f"primaries{when} {' '.join(placement.primaries)}"
            for placement in head.placements
            if (placement.bucket, placement.key) == self.place
        ]
        return ", ".join(text)

    def _around(self) -> dict[str, str]:
        last = self.last
        found_s = self.breach.at_s
        end_s = self.trial.head.duration_s
        then = Window(found_s or end_s, found_s or end_s) if last is None else _span(last)
        facts = {"request": last.label, "response": self._answer(last)} if last else {}
        before = [acked for acked in self.acked if acked.returned_s < then.from_s]
        write = next(reversed([acked for acked in before if acked in self.named] or before), None)
        facts["earlier write"] = "no write of this key had been acknowledged yet"
        if write:
            earlier = _duration(then.from_s - write.returned_s)
            when = "this request" if last else "the violation" if found_s else "the trial ended"
            facts["earlier write"] = f"{write.label}, acknowledged {earlier} before {when}"
        if write and (write in self.named or last is None):
            facts["faults at the earlier write"] = self._cluster(_span(write))
        if last or found_s:
            facts[f"faults at {'this request' if last else 'the violation'}"] = self._cluster(then)
        # A write's effects show only at the end of the trial, so count the work up to there.
        until_s = end_s if last and last.is_write else then.until_s
        from_s = next((request.invoked_s for request in (*self.named, write) if request), 0.0)
        work = {
            name: counters.sampled_increase(self.trial, names, from_s, until_s)
            for name, names in _WORK.items()
        }
        done = ", ".join(f"{name}: {count:.0f}" for name, count in work.items() if count)
        facts["background work"] = done and f"{done} (all keys, {from_s:.1f} to {until_s:.1f} s)"
        return facts

    def _answer(self, operation: Operation) -> str:
        duration = _duration(operation.returned_s - operation.invoked_s)
        status = f"{operation.status or 'no response'} after {duration}"
        if operation.outcome is not RequestOutcome.OK:
            effect = "rejected" if operation.outcome is RequestOutcome.FAIL else "outcome unknown"
            return f"{status}, {effect}: {operation.error}"
        if operation.is_write:
            return f"{status}, acknowledged"
        return f"{status}, {self._values(operation.shown or ())}"

    def _values(self, texts: Sequence[str]) -> str:
        writes = {
            operation.written: operation
            for operation in self.history
            if operation.action is Action.PUT
        }
        names = [
            f"the value of write #{writes[text].index}"
            if text in writes
            else repr(shorten(text, 80))
            for text in texts[:4]
        ]
        if len(texts) > 4:
            names.append(f"{len(texts) - 4} more")
        return join_words(names) or "no value"

    def _cluster(self, then: Window) -> str:
        """Describe the faults active at the start of `then`, and the fault events around it."""
        active = [
            fault.description
            for fault in self.trial.head.faults
            if possible_fault_span(fault).contains(then.from_s)
        ]
        text = [f"Active: {'; '.join(active)}." if active else "No fault was active."]
        changes = self._changes()
        if earlier := [change for change in changes if change.at_s < then.from_s]:
            ago = _duration(then.from_s - earlier[-1].at_s)
            what = earlier[-1].description
            is_told = set(what.split("; ")) == set(active)
            text.append(f"Started {ago} earlier." if is_told else f"{ago} earlier: {what}.")
        if self._is_moving(then.until_s):
            text.append("Rebalancing was in progress.")
        text += [
            f"During the request: {change.description}."
            for change in changes
            if then.contains(change.at_s)
        ]
        if later := [change for change in changes if change.at_s >= then.until_s]:
            text.append(f"{_duration(later[0].at_s - then.until_s)} later: {later[0].description}.")
        return " ".join(text)

    def _is_moving(self, at_s: float) -> bool:
        ordered_s, moved_s = map(self.trial.head.event_time_s, ("ordered", "moved"))
        return ordered_s is not None and ordered_s <= at_s <= (moved_s or math.inf)

    def _changes(self) -> list[TimelineEntry]:
        """When faults began and ended, and when the members changed."""
        head = self.trial.head
        begun = [(fault.began.from_s, fault.description) for fault in head.faults]
        ended = [
            (f.ended.until_s, f.description) for f in head.faults if f.ended and f.ended != f.began
        ]
        events = [
            TimelineEntry(m.at_s, "fault", _MARKS[m.name]) for m in head.marks if m.name in _MARKS
        ]
        # A group begins with its first fault and ends with its last.
        for moments, form in ((sorted(begun), "{}"), (sorted(ended)[::-1], "end of “{}”")):
            groups: list[tuple[float, list[str]]] = []
            for at_s, text in moments:
                if not groups or abs(at_s - groups[-1][0]) > _TOGETHER_S:
                    groups.append((at_s, []))
                groups[-1][1].append(text)
            events += [
                TimelineEntry(at_s, "fault", form.format("; ".join(descriptions)))
                for at_s, descriptions in groups
            ]
        return sorted(events)

    def _held(self) -> str:
        nodes: dict[tuple[str, str | None], list[str]] = defaultdict(list)
        for state in self.trial.final:
            if (state.bucket, state.key) == self.place and (state.primary or state.digest):
                texts = [value.text for value in state.values if not value.deleted]
                text = self._values(texts) if state.digest else "nothing"
                if len(texts) < len(state.values):
                    text = f"{text} and a tombstone" if texts else "a tombstone"
                nodes[text, state.digest].append(state.node)
        held = [f"{' '.join(names)}: {text}" for (text, _), names in nodes.items()]
        if len({text for text, _ in nodes}) < len(nodes):
            held.append("copies with the same values differ in their metadata or version vector")
        return "; ".join(held)

    def _all_cases(self) -> str:
        """Describe what all violations have in common, as a clue to the cause; "" if only one."""
        last = [
            named[-1]
            for breach in self.breaches
            if not breach.at_s and (named := self._requests(breach))
        ]
        places = {request.bucket_and_key for request in last} | {
            breach.place for breach in self.breaches if breach.place
        }
        text = [f"{len(self.breaches)} in this trial, on {pluralize(len(places), 'key')}"]
        if last:
            sent_s = [request.invoked_s for request in last]
            text += [
                f"sent from {min(sent_s):.2f} to {max(sent_s):.2f} s",
                f"in mode {join_words(sorted({request.mode for request in last}))}",
                f"through {' '.join(sorted({request.node for request in last}))}",
            ]
            if moving := sum(self._is_moving(request.returned_s) for request in last):
                text.append(f"{moving} of them during rebalancing")
            text += self._until_fault(last)
        if nodes := sorted({breach.node for breach in self.breaches if breach.node}):
            text.append(f"found on {' '.join(nodes)}")
        return ", ".join(text) if len(self.breaches) > 1 else ""

    def _until_fault(self, writes: Sequence[Operation]) -> list[str]:
        """How long before the next fault these writes returned, if all are writes."""
        begun_s = sorted(fault.began.from_s for fault in self.trial.head.faults)
        gaps_s = [
            max(0.0, later_s[0] - write.returned_s)
            for write in writes
            if write.is_write and (later_s := [at_s for at_s in begun_s if at_s > write.invoked_s])
        ]
        if len(gaps_s) < len(writes):
            return []
        least = _duration(min(gaps_s))
        most = _duration(max(gaps_s))
        return [f"each completed between {least} and {most} before the next fault began"]

    def _events(self) -> Iterator[TimelineEntry]:
        anchors = self.named or self.acked[-1:]
        shown = list(anchors)
        for position, operation in enumerate(self.history):
            if operation in anchors:
                shown += self.history[max(0, position - _NEIGHBOURS) : position + _NEIGHBOURS + 1]
        for operation in dict.fromkeys(shown):
            replacing = (
                "" if operation.based_on is None else f" with the context of #{operation.based_on}"
            )
            text = f"{operation.short_label}{replacing}: {self._answer(operation)}"
            yield TimelineEntry(
                operation.invoked_s, "breach" if operation in self.named else "request", text
            )
        moments_s = [anchor.invoked_s for anchor in anchors]
        if self.breach.at_s is not None:
            moments_s.append(self.breach.at_s)
            yield TimelineEntry(self.breach.at_s, "breach", self.breach.description)
        yield from sorted(
            self._changes(),
            key=lambda event: min((abs(event.at_s - at_s) for at_s in moments_s), default=0),
        )[:_CHANGES_MAX]


def _span(request: Operation) -> Window:
    return Window(request.invoked_s, request.returned_s)


def _duration(seconds: float) -> str:
    return f"{1000 * seconds:.0f} ms" if seconds < 1 else f"{seconds:.1f} s"
