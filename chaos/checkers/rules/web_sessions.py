"""Checks that every logged-in web session exists at the end, and every logged-out one is gone."""

from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import Action, Operation, RequestOutcome, Trial
from chaos.checkers.support.objects import describe_unread_keys

RULE: Final = Rule("no session is lost, and no logout is undone", "login", is_safety=True)


def acknowledged_session_changes(trial: Trial, action: Action) -> list[Operation]:
    """The logins (PUT) or logouts (DELETE) that succeeded."""
    return [
        operation
        for operation in trial.operations
        if (operation.workload, operation.action, operation.outcome)
        == ("logins", action, RequestOutcome.OK)
    ]


def find_lost_logins(trial: Trial) -> list[Operation]:
    """The acknowledged logins that a final read did not find, and that no logout explains."""
    logouts = (operation for operation in trial.operations if operation.action is Action.DELETE)
    ended = {
        logout.bucket_and_key for logout in logouts if logout.outcome is not RequestOutcome.FAIL
    }
    missing = {read.bucket_and_key for read in trial.last_reads if read.shown == ()} - ended
    return [
        login
        for login in acknowledged_session_changes(trial, Action.PUT)
        if login.bucket_and_key in missing
    ]


def check(trial: Trial) -> RuleOutcome:
    """Check in the final reads that no login is lost, and that no logged-out session is back."""
    logins, logouts = (
        acknowledged_session_changes(trial, action) for action in (Action.PUT, Action.DELETE)
    )
    shown = {read.bucket_and_key for read in trial.last_reads if read.shown}
    breaches = [
        Breach(f"{login.label} was lost", (login.index,)) for login in find_lost_logins(trial)
    ]
    breaches += [
        Breach(f"the session reappeared after {logout.label}", (logout.index,))
        for logout in logouts
        if logout.bucket_and_key in shown
    ]
    numbers = {"logouts": len(logouts)}
    return RULE.judge(
        trial, len(logins), numbers, breaches=breaches, unknown=describe_unread_logins(trial)
    )


def describe_unread_logins(trial: Trial) -> list[str]:
    """Describe the sessions that cannot be checked, because none of their final reads succeeded."""
    return describe_unread_keys(
        trial, (login.bucket_and_key for login in acknowledged_session_changes(trial, Action.PUT))
    )
