"""Lets requests that are waiting for slow nodes sleep until they may be able to continue.

When a network partition begins, thousands of requests wait for the same few peers. Polling each of
them would overload the node. A request's *check* therefore runs once, and declares as it runs what
its decision depends on:

    ask(question)      a question about a peer, such as "is n3 a straggler?"
    wake_on(subject)   state of its own, whose owner calls `notify` when it changes
    wake_at(time)      a time limit of its own

The check runs again only when one of these has changed. A periodic *review* answers each distinct
question once, on behalf of all requests that have asked it, so its cost does not depend on their
number. A check that reads anything else can miss its wake-up; the swarm tests detect that.
"""

import asyncio
import logging
import math
from collections.abc import Callable, Collection, Container, Hashable
from typing import Any, Generic, TypeVar

from msgspec import Struct

from dynamo.core.ids import NodeId
from dynamo.core.quorums.timing import TIMER_SLACK_S
from dynamo.node.context import NodeContext

log = logging.getLogger(__name__)

Check = Callable[[], bool]
"""Lets a request react to stragglers. Returns whether it is still waiting."""

_RUNS_PER_INTERVAL_MAX = 5

_Answer = TypeVar("_Answer")


class Question(Struct, Generic[_Answer], frozen=True):
    """A question about a node. Equal questions are answered together.

    Attributes:
        answer: called with a list of the askers' details, the node and the further arguments.
    """

    answer: Callable[..., _Answer]
    node: NodeId
    arguments: tuple[Hashable, ...] = ()


class RequestWatcher:
    """Runs the checks of waiting requests, on one shared timer. Times are stopwatch readings.

    Nearly all requests end before their first check, and cost only a dictionary entry.
    """

    def __init__(
        self,
        ctx: NodeContext,
        interval_s: Callable[[], float],
        on_timer: Callable[[float], None],
        has_view_changed: Callable[[], bool],
    ) -> None:
        """Start without checks.

        Args:
            ctx: the node.
            interval_s: the time between two reviews.
            on_timer: called before the checks, with the time by which the timer was late.
            has_view_changed: whether state that all checks read has changed since the last call.
        """
        self._loop = ctx.loop
        self._now_s = ctx.stopwatch_s
        self._interval_s = interval_s
        self._on_timer = on_timer
        self._has_view_changed = has_view_changed
        self._due_s: dict[Check, float] = {}
        # The checks that have run, each with the questions and other subjects that it depends on.
        self._subjects: dict[Check, list[Hashable]] = {}
        self._sleepers: dict[Hashable, dict[Check, Any]] = {}
        self._answers: dict[Question[Any], Any] = {}
        self._answered_in_this_run: set[Question[Any]] = set()
        self._running: Check | None = None
        self._review_s = math.inf
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = math.inf
        self._next_run_s_min = -math.inf
        self._is_review_queued = False

    def add(self, check: Check, due_s: float) -> None:
        """Run `check` at `due_s`, and after each wake-up, until it returns False or is removed."""
        self._due_s[check] = due_s
        if due_s < self._timer_s:
            self._set_timer(due_s)

    def remove(self, check: Check) -> None:
        """Stop running `check`, if it is still registered."""
        self._due_s.pop(check, None)
        if check in self._subjects:
            self._forget_subjects(check)

    # -- what a running check depends on -----------------------------------------------------------

    def ask(self, question: Question[_Answer], detail: object = None) -> _Answer:
        """Answer a question, and wake the running check, if any, when the answer changes."""
        if not self.wake_on(question, detail):
            return question.answer([detail], question.node, *question.arguments)
        if question not in self._answered_in_this_run:
            self._review(question)
        answer: _Answer = self._answers[question]
        return answer

    def wake_on(self, subject: Hashable, detail: object = None) -> bool:
        """Wake the running check when `subject` is notified. Returns False if none is running."""
        check = self._running
        if check is None or (subjects := self._subjects.get(check)) is None:
            return False
        sleepers = self._sleepers.setdefault(subject, {})
        if check not in sleepers:
            subjects.append(subject)
        sleepers[check] = detail
        return True

    def wake_at(self, due_s: float) -> None:
        """Wake the running check, if any, at this time at the latest."""
        check = self._running
        if check in self._subjects and due_s < self._due_s.get(check, math.inf):
            self._due_s[check] = due_s

    # -- changes -----------------------------------------------------------------------------------

    def notify(self, subject: Hashable) -> None:
        """Wake the checks that depend on `subject`."""
        if subject in self._sleepers:
            self._wake(self._sleepers[subject])

    def review_at(self, due_s: float) -> None:
        """While answering a question: bring the next review forward, as the answer may change."""
        self._review_s = min(self._review_s, due_s)

    def review_soon(self) -> None:
        """Review the questions in the next event loop iteration, because there is new evidence."""
        if not self._is_review_queued:
            self._is_review_queued = True
            self._loop.call_soon(self._run_queued_review)

    def count_sleepers(self, nodes: Container[NodeId]) -> int:
        """The number of checks that depend on a question about any of these nodes."""
        questions = [question for question in self._answers if question.node in nodes]
        return len(set[Check]().union(*[self._sleepers[question] for question in questions]))

    def _wake(self, checks: Collection[Check]) -> None:
        now_s = self._now_s()
        self._due_s.update(dict.fromkeys(checks, now_s))
        if checks and now_s < self._timer_s:
            self._set_timer(now_s)

    # -- running -----------------------------------------------------------------------------------

    def _set_timer(self, due_s: float) -> None:
        now_s = self._now_s()
        if (due_s := max(due_s, now_s, self._next_run_s_min)) < self._timer_s:
            if self._timer is not None:
                self._timer.cancel()
            self._timer_s = due_s
            self._timer = self._loop.call_later(due_s - now_s, self._tick)

    def _tick(self) -> None:
        now_s = self._now_s()
        self._on_timer(now_s - self._timer_s)
        self._timer = None
        self._timer_s = math.inf
        self._next_run_s_min = now_s + self._interval_s() / _RUNS_PER_INTERVAL_MAX
        self._run(is_review=self._review_s <= now_s + TIMER_SLACK_S)

    def _run_queued_review(self) -> None:
        self._is_review_queued = False
        self._run(is_review=True)

    def _run(self, *, is_review: bool) -> None:
        if self._has_view_changed():
            self._wake(self._subjects)
        if is_review:
            self._review_s = math.inf
            for question in list(self._answers):
                if question in self._answers:  # a probe of this node can end a request at once
                    self._review(question)
        run_s = self._now_s() + TIMER_SLACK_S
        for check in [check for check, due_s in self._due_s.items() if due_s <= run_s]:
            if check in self._due_s:
                self._run_check(check)
        self._answered_in_this_run.clear()
        if self._subjects:
            self._review_s = min(self._review_s, self._now_s() + self._interval_s())
        else:
            self._review_s = math.inf
        if self._subjects or self._due_s:
            self._set_timer(min([self._review_s, *self._due_s.values()]))

    def _review(self, question: Question[Any]) -> None:
        sleepers = self._sleepers[question]
        try:
            answer = question.answer(list(sleepers.values()), question.node, *question.arguments)
        except Exception:  # the other questions must still be answered
            log.exception("straggler check failed")
            return
        if question not in self._sleepers:
            return
        self._answered_in_this_run.add(question)
        if self._answers.setdefault(question, answer) != answer:
            self._answers[question] = answer
            self._wake([check for check in sleepers if check != self._running])

    def _run_check(self, check: Check) -> None:
        self.remove(check)
        self._subjects[check] = []
        self._running = check
        try:
            is_waiting = check()
        except Exception:  # the other requests must still be checked
            log.exception("straggler check failed")
            is_waiting = False
        self._running = None
        if not is_waiting:
            self.remove(check)

    def _forget_subjects(self, check: Check) -> None:
        for subject in self._subjects.pop(check):
            sleepers = self._sleepers[subject]
            del sleepers[check]
            if not sleepers:
                del self._sleepers[subject]
                if isinstance(subject, Question):
                    self._answers.pop(subject, None)
                    self._answered_in_this_run.discard(subject)
