"""Every stored hint is delivered, merged into a later one, or expired. None is held in the end."""

from collections.abc import Iterator, Mapping
from typing import Final

from chaos.checkers.findings import RuleOutcome
from chaos.checkers.recordings.recording import Trial
from chaos.checkers.support.messages import Breach, counted, ruled

RULE: Final = "every hint is accounted for"

_NAMES: Final = ("stored", "delivered", "superseded", "expired", "held")


def check(trial: Trial, *, exact: bool = True, may_expire: bool = False) -> RuleOutcome:
    """Add up what became of hints.

    Args:
        trial: with its sums over all nodes.
        exact: no counts were lost. If a disk was wiped, hints may seem to vanish.
        may_expire: the experiment lets hints expire on purpose.
    """
    hints = trial.head.hints
    unknown = [name for name in _NAMES if name not in hints]
    sums = ", ".join(f"{hints.get(name, 0)} {name}" for name in _NAMES)
    kept = f"hints: {sums}; stored is the sum of the others"
    if not exact:
        kept = f"hints: {sums}; some counts were lost with a disk, so stored may exceed the rest"
    return ruled(
        RULE,
        trial,
        kept=kept,
        breaches=[] if unknown else [*_breaches(hints, sums, exact, may_expire)],
        unknown=[f"hints were not counted: {', '.join(unknown)}"] if unknown else [],
    )


def _breaches(
    hints: Mapping[str, int], sums: str, exact: bool, may_expire: bool
) -> Iterator[Breach]:
    unaccounted = hints["stored"] - sum(hints[name] for name in _NAMES[1:])
    if unaccounted < 0:
        yield Breach(f"{-unaccounted} more hints were removed than were stored ({sums})")
    if unaccounted > 0 and exact:
        yield Breach(f"{counted(unaccounted, 'hint')} vanished ({sums})")
    if hints["held"]:
        yield Breach(f"{counted(hints['held'], 'hint')} still held in the end")
    if hints["expired"] and not may_expire:
        yield Breach(f"{counted(hints['expired'], 'hint')} expired undelivered")
