"""In the end, a session that was begun is there, and one that was ended is gone."""

from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import Action, Operation, Outcome, Trial
from chaos.checkers.support.messages import told
from chaos.checkers.support.objects import describe_unread

RULE: Final = Rule("no session is lost, and a logout holds", "login", is_safety=True)


def acknowledged(trial: Trial, action: Action) -> list[Operation]:
    """The logins (PUT) or logouts (DELETE) that succeeded."""
    return [
        one
        for one in trial.operations
        if (one.workload, one.action, one.outcome) == ("logins", action, Outcome.OK)
    ]


def lost(trial: Trial) -> list[Operation]:
    """The acknowledged logins that no logout may have ended, and that a node lacks in the end."""
    logouts = (one for one in trial.operations if one.action is Action.DELETE)
    ended = {one.place for one in logouts if one.outcome is not Outcome.FAIL}
    missing = {read.place for read in trial.last_reads if read.shown == ()} - ended
    return [one for one in acknowledged(trial, Action.PUT) if one.place in missing]


def check(trial: Trial) -> RuleOutcome:
    """Compare the last reads with the logins and logouts."""
    logins, logouts = (acknowledged(trial, action) for action in (Action.PUT, Action.DELETE))
    shown = {read.place for read in trial.last_reads if read.shown}
    breaches = [Breach(f"{told(one)} is lost", (one.index,)) for one in lost(trial)]
    breaches += [
        Breach(f"the session is back after {told(one)}", (one.index,))
        for one in logouts
        if one.place in shown
    ]
    numbers = {"logouts": len(logouts)}
    return RULE.judge(trial, len(logins), numbers, breaches=breaches, unknown=unread(trial))


def unread(trial: Trial) -> list[str]:
    """The sessions of which nothing can be said."""
    return describe_unread(trial, (one.place for one in acknowledged(trial, Action.PUT)))
