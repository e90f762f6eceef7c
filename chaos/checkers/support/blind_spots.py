"""Explains why the lab could not observe something, so that "not known" is never read as "no"."""

import math
from typing import Final

from chaos.checkers.findings import Unknown
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.support.messages import join_words
from dynamo.core.reports.wording import pluralize

_LOAD_PER_CORE_MAX: Final = 5.0
"""A trial alone stays well below this load average, even on two cores."""


def is_too_busy(load_average: float, cores: int) -> bool:
    """Whether other programs leave too little CPU time for a trial's deadlines."""
    return load_average > _LOAD_PER_CORE_MAX * cores


def describe_busy_machine(trial: Trial) -> str:
    """A clause that says how busy the machine was; "" if it was not too busy."""
    head = trial.head
    if not is_too_busy(head.load_average, head.cores):
        return ""
    cores = pluralize(head.cores, "core")
    return f"the machine was too busy (load average {head.load_average:.0f} on {cores})"


def interpret_wait(
    trial: Trial, took_s: float | None, from_s: float | None, within_s: float = math.inf
) -> float | Unknown | None:
    """The three outcomes of a wait that began at `from_s`: its duration, not known, or None.

    None means that the event did not occur in time. The lab can tell that only if the machine was
    not too busy, and every running node responded to the last sample before the deadline.
    """
    if took_s is not None:
        return took_s
    samples = [sample for sample in trial.samples if 0 <= sample.at_s - (from_s or 0.0) <= within_s]
    if trial.samples and not samples:
        return Unknown("no node was sampled in that time")
    if samples and samples[-1].silent_nodes:
        return Unknown(f"{join_words(samples[-1].silent_nodes)} did not respond to the lab")
    busy = describe_busy_machine(trial)
    return Unknown(busy) if busy else None


def why_unknown(*results: object) -> str:
    """The reason of the first `Unknown`, for `Rule.judge`; "" if there is none."""
    return next((result.reason for result in results if isinstance(result, Unknown)), "")


def number_if_known(result: float | Unknown) -> float | None:
    """A result for a `Measurement` or a rule's numbers, in which None means "not measured"."""
    return None if isinstance(result, Unknown) else result
