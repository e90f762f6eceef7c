"""The invariant that no request keeps sleeping after its condition has become true.

A waiting request runs its check only when it is woken (`dynamo/node/peers/request_watcher.py`). The
auditor also runs the checks that nobody has woken. If one of them ends its wait, sends a write or
asks a new question, it depends on something that it has not declared.
"""

import math
from collections import Counter
from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import patch

from dynamo.node.peers.request_watcher import Question, RequestWatcher
from tests.simulation.support.checks import Violation

TICKS_PER_AUDIT = 3


class WakeupAuditor:
    """Finds missed wake-ups in all nodes that are created while it is `watching`."""

    def __init__(self):
        self._missed = Counter()
        self._audited_count = 0
        self._tick_count = 0

    @contextmanager
    def watching(self):
        initialize = RequestWatcher.__init__
        tick = RequestWatcher._tick

        def initialize_with_counters(watcher, ctx, *arguments):
            initialize(watcher, ctx, *arguments)
            watcher.counters = ctx.counters

        def tick_and_audit(watcher):
            tick(watcher)
            if watcher._loop.is_shutting_down:  # its requests have just been cancelled
                return
            self._tick_count += 1
            if self._tick_count % TICKS_PER_AUDIT == 0 and not watcher._is_review_queued:
                for check in list(watcher._subjects):
                    self._audit(watcher, check)

        with (
            patch.object(RequestWatcher, "__init__", initialize_with_counters),
            patch.object(RequestWatcher, "_tick", tick_and_audit),
        ):
            yield self

    def _audit(self, watcher, check):
        is_woken = watcher._due_s.get(check, math.inf) <= watcher._now_s() + watcher._interval_s()
        if is_woken or check not in watcher._subjects:
            return
        self._audited_count += 1
        questions = _questions_of(watcher, check)
        sent_count = _sent_count(watcher)
        # The check gets the answers of the last review, even if it is their only asker.
        for question in questions:
            watcher._sleepers[question][_placeholder] = watcher._sleepers[question][check]
        watcher._subjects[_placeholder] = list(questions)
        watcher._answered_in_this_run.update(questions)
        watcher._run_check(check)
        watcher.remove(_placeholder)
        watcher._answered_in_this_run.clear()
        name = getattr(check, "func", check).__qualname__
        if check not in watcher._subjects:
            self._missed[name, "could have ended"] += 1
        elif _sent_count(watcher) > sent_count:
            self._missed[name, "could have sent its write"] += 1
        elif not _questions_of(watcher, check).keys() <= questions.keys():
            self._missed[name, "had a new question"] += 1

    def violations(self):
        return [
            Violation(rule="missed wake-up", key=name, text=f"{count} sleeping requests {what}")
            for (name, what), count in self._missed.items()
        ]

    def add_to(self, result):
        seen = result.seen + Counter({"sleeping requests audited": self._audited_count})
        return replace(result, violations=[*result.violations, *self.violations()], seen=seen)


def _questions_of(watcher, check):
    subjects = watcher._subjects[check]
    return {subject: None for subject in subjects if isinstance(subject, Question)}


def _sent_count(watcher):
    return watcher.counters.writes_hedged + watcher.counters.writes_relayed


def _placeholder():
    raise AssertionError("this check only keeps questions registered")
