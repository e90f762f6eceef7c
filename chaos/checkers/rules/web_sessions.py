"""Checks that every logged-in web session exists at the end, and every logged-out one is gone."""

from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import Action, Operation, Outcome, Trial
from chaos.checkers.support.objects import describe_unread_keys

RULE: Final = Rule("no session is lost, and no logout is undone", "login", is_safety=True)


def acknowledged_session_changes(trial: Trial, action: Action) -> list[Operation]:
    """The logins (PUT) or logouts (DELETE) that succeeded."""
    return [
        one
        for one in trial.operations
        if (one.workload, one.action, one.outcome) == ("logins", action, Outcome.OK)
    ]


def find_lost_logins(trial: Trial) -> list[Operation]:
    """The acknowledged logins that a final read did not find, and that no logout explains."""
    logouts = (one for one in trial.operations if one.action is Action.DELETE)
    ended = {one.bucket_and_key for one in logouts if one.outcome is not Outcome.FAIL}
    missing = {read.bucket_and_key for read in trial.last_reads if read.shown == ()} - ended
    return [
        one
        for one in acknowledged_session_changes(trial, Action.PUT)
        if one.bucket_and_key in missing
    ]


def check(trial: Trial) -> RuleOutcome:
    """Check in the final reads that no login is lost, and that no logged-out session is back."""
    logins, logouts = (
        acknowledged_session_changes(trial, action) for action in (Action.PUT, Action.DELETE)
    )
    shown = {read.bucket_and_key for read in trial.last_reads if read.shown}
    breaches = [Breach(f"{one.label} was lost", (one.index,)) for one in find_lost_logins(trial)]
    breaches += [
        Breach(f"the session reappeared after {one.label}", (one.index,))
        for one in logouts
        if one.bucket_and_key in shown
    ]
    numbers = {"logouts": len(logouts)}
    return RULE.judge(
        trial, len(logins), numbers, breaches=breaches, unknown=describe_unread_logins(trial)
    )


def describe_unread_logins(trial: Trial) -> list[str]:
    """Describe the sessions that cannot be checked, because none of their final reads succeeded."""
    return describe_unread_keys(
        trial, (one.bucket_and_key for one in acknowledged_session_changes(trial, Action.PUT))
    )
