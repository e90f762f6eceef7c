"""Checks that every stored hint was delivered, superseded or expired, and that none remains."""

from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import Trial

RULE: Final = Rule("every hint is accounted for", "stored hint")

_NAMES: Final = ("stored", "delivered", "superseded", "expired", "held")


def check(trial: Trial, *, exact: bool = True, may_expire: bool = False) -> RuleOutcome:
    """Check that the hints stored equal those delivered, merged or expired, and that none is left.

    Args:
        trial: its metadata has the hint counters, summed over all nodes.
        exact: no counts were lost. If a disk was wiped, hints may seem to vanish.
        may_expire: the experiment lets hints expire on purpose.
    """
    hints = trial.head.hints
    if uncounted := [name for name in _NAMES if name not in hints]:
        return RULE.judge(trial, unknown=f"hints were not counted: {', '.join(uncounted)}")
    numbers = {name: hints[name] for name in _NAMES[1:]}
    numbers["unaccounted"] = unaccounted = hints["stored"] - sum(numbers.values())
    wrong = {
        "more hints were removed than stored": unaccounted < 0,
        "some hints are unaccounted for": unaccounted > 0 and exact,
        "hints were still pending at the end of the trial": hints["held"],
        "hints expired before delivery": hints["expired"] and not may_expire,
    }
    breaches = [Breach(what) for what, is_so in wrong.items() if is_so]
    remark = "" if exact else "some counts were lost with a disk"
    return RULE.judge(trial, hints["stored"], numbers, breaches=breaches, remark=remark)
