"""Judges a history by the rules that need only what clients saw.

A rule is broken only if no store that keeps it could have given these answers. The caller chooses
which rules the store must keep; `LEVELS` names the usual choices.
"""

import enum
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from chaos.checkers.findings import RuleOutcome, Verdict, overall
from chaos.checkers.history.orders import Orders, search
from chaos.checkers.history.phantom_values import inventions
from chaos.checkers.history.reading import History
from chaos.checkers.history.reads import SETTLED_S, Reads
from chaos.checkers.history.session_guarantees import Pasts
from chaos.checkers.recordings.recording import Trial, TrialHead
from chaos.checkers.rules.sessions import Guarantee
from chaos.checkers.support.messages import Breach, counted, ruled
from chaos.checkers.support.missed_writes import is_read


class Rule(enum.StrEnum):
    """The rules, in the order of the output."""

    WRITTEN = "reads show only what was written"
    KEPT = "no acknowledged write is lost"
    OWN = Guarantee.READ_YOUR_WRITES.value
    ONWARD = Guarantee.MONOTONIC_READS.value
    FRESH = "reads miss no write that was acknowledged before"
    ORDERED = "every key is linearizable"


LEVELS: Final[Mapping[str, frozenset[Rule]]] = {
    "eventual": frozenset({Rule.WRITTEN, Rule.KEPT}),
    "sessions": frozenset({Rule.WRITTEN, Rule.KEPT, Rule.OWN, Rule.ONWARD}),
    "regular": frozenset({Rule.WRITTEN, Rule.FRESH}),
    "linearizable": frozenset({Rule.ORDERED}),
}
"""The rules that decide, by what a store promises. What follows from others is left out: where no
read misses an acknowledged write, none is lost."""

_NO_TRIAL: Final = Trial(head=TrialHead(name="", title="", duration_s=0.0, nodes=(), modes=()))

_BLIND: Final = (
    'reads show "values", and no write says in "saw" which of them it replaced ([]: none), so what'
    " should be there is not known"
)

_NOT_READ: Final = "no read that counts followed an acknowledged write to its key"


class Judged(NamedTuple):
    """The outcome of each rule, INVALID if undecided, and a remark on what was left out."""

    rules: tuple[RuleOutcome, ...]
    remark: str = ""


def judge(history: History) -> Judged:
    """Check every rule."""
    count = sum(map(is_read, history.operations))
    if not count:
        return Judged(tuple(_outcome(rule, unknown=["no read was answered"]) for rule in Rule))
    invented = [*inventions(history)]
    written = _outcome(
        Rule.WRITTEN,
        kept=f"{counted(count, 'read')} showed nothing else",
        broken=f"of {counted(count, 'read')} show something else",
        breaches=invented,
    )
    if history.keeps_siblings and not history.contexts:
        blind = (Rule.KEPT, Rule.OWN, Rule.ONWARD, Rule.FRESH)
        unknown = (_outcome(rule, unknown=[_BLIND]) for rule in blind)
        return Judged((written, *unknown, _order(search(history, invented))))
    reads, pasts = Reads(history), Pasts(history)
    suspects = [*invented, *reads.stale, *pasts.broken[Guarantee.MONOTONIC_READS]]
    order = _order(search(history, suspects))
    return Judged(
        (written, _losses(reads), *_sessions(pasts), _staleness(reads), order),
        remark=_left_out(reads),
    )


def decide(judged: Judged, level: str) -> Verdict:
    """The verdict on a store that promises one of `LEVELS`."""
    return overall(one.verdict for one in judged.rules if one.rule in LEVELS[level])


# ---- each rule in words


def _outcome(
    rule: Rule,
    *,
    kept: str = "",
    broken: str = "",
    breaches: Sequence[Breach] = (),
    unknown: Sequence[str] = (),
) -> RuleOutcome:
    """A breach counts even if something else is unknown."""
    return ruled(
        rule,
        _NO_TRIAL,
        kept=kept,
        broken=broken,
        breaches=breaches,
        unknown=() if breaches else unknown,
    )


def _left_out(reads: Reads) -> str:
    if not reads.unclear:
        return ""
    return (
        f"{counted(reads.unclear, 'read')} showed a value that was written to its key several"
        " times. Only the first and the last rule look at these."
    )


def _losses(reads: Reads) -> RuleOutcome:
    writes = counted(reads.looked_for, "acknowledged write")
    unknown = []
    if reads.unsettled:
        unknown.append(
            f"{len(reads.unsettled)} of {writes} are missing from the last read of their key, but"
            f" may have been on their way: read every key once more, {SETTLED_S:g} s after the last"
            " write or later"
        )
    elif not reads.looked_for:
        unknown.append(_NOT_READ)
    return _outcome(
        Rule.KEPT,
        kept=f"{writes} looked for: the last read of each key shows them, or what may have replaced"
        " them",
        broken=f"of {writes} are lost",
        breaches=reads.lost,
        unknown=unknown,
    )


def _sessions(pasts: Pasts) -> Iterator[RuleOutcome]:
    for rule, guarantee, past in (
        (Rule.OWN, Guarantee.READ_YOUR_WRITES, "written"),
        (Rule.ONWARD, Guarantee.MONOTONIC_READS, "seen"),
    ):
        count = pasts.reads[guarantee]
        yield _outcome(
            rule,
            kept=f"{counted(count, 'read')} showed what their clients had {past} before, or what"
            " may have replaced it",
            broken=f"of {counted(count, 'read')} missed what their clients had {past} before",
            breaches=pasts.broken[guarantee],
            unknown=[]
            if count
            else [f"no read that counts was of a key of which its client had {past} a value"],
        )


def _staleness(reads: Reads) -> RuleOutcome:
    looked_at = f"{counted(reads.after_writes, 'read')} that followed an acknowledged write"
    return _outcome(
        Rule.FRESH,
        kept=f"{looked_at} showed it, or what may have replaced it",
        broken=f"of {looked_at} were stale, by up to {counted(reads.versions_max, 'write')} and"
        f" {reads.behind_s_max:.3f} s",
        breaches=reads.stale,
        unknown=[] if reads.after_writes else [_NOT_READ],
    )


def _order(orders: Orders) -> RuleOutcome:
    keys = counted(orders.keys, "key")
    return _outcome(
        Rule.ORDERED,
        kept=f"{keys}: operations on each have an order that explains what was read",
        broken=f"of {keys} without an order that explains what was read",
        breaches=orders.refuted,
        unknown=[f"{len(orders.undecided)} of {keys} not decided: the search was given up"]
        if orders.undecided
        else [],
    )
