"""Checks that a request with PR or PW succeeds only if it can reach that many primaries.

The rule reports only violations that it can prove. It considers only the faults that were active
during the whole request, and assumes that any nodes which reach each other could relay the request.
"""

from collections.abc import Sequence
from typing import Final

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import Operation, RecordedFault, RequestOutcome, Trial
from chaos.faults.links import CutKind, Direction, unanswered_pairs

RULE: Final = Rule("only primaries count towards PR and PW", "request")


def is_pr_pw_rule_applicable(trial: Trial) -> bool:
    """Whether some mode sets PR or PW, and no key's primaries changed during the trial."""
    has_moved = any(mark.name in ("ordered", "moved") for mark in trial.head.marks)
    return any(mode.pr or mode.pw for mode in trial.head.modes) and not has_moved


def check(trial: Trial) -> RuleOutcome:
    """Check that no request succeeded that could reach fewer primaries than its PR or PW."""
    modes = {mode.name: mode for mode in trial.head.modes}
    primaries = {
        (placement.bucket, placement.key): placement.primaries
        for placement in trial.head.placements
    }
    checked = 0
    beyond_reach = 0
    breaches = []
    for request in trial.operations:
        mode = modes[request.mode]
        what, needed = ("PW", mode.pw) if request.is_write else ("PR", mode.pr)
        if not needed or request.bucket_and_key not in primaries:
            continue
        reached = len(_reachable(trial, request).intersection(primaries[request.bucket_and_key]))
        checked += 1
        if reached < needed:
            beyond_reach += 1
        if reached < needed and request.outcome is RequestOutcome.OK:
            text = (
                f"{request.label} succeeded with {what}={needed}, although {request.node} could"
                f" reach only {reached} of its primaries"
                f" ({' '.join(primaries[request.bucket_and_key])})"
            )
            breaches.append(Breach(text, (request.index,)))
    # The probes test the fault injection. If a probe failed, traffic may have crossed a cut link,
    # and a violation proves nothing.
    rule = RULE._replace(is_safety=all(probe.passed for probe in trial.head.probes))
    numbers = {"could_reach_too_few_primaries": beyond_reach}
    return rule.judge(trial, checked, numbers, breaches=breaches)


def _reachable(trial: Trial, request: Operation) -> set[str]:
    """The nodes that the request's node could reach, directly or through other nodes."""
    faults = [fault for fault in trial.head.faults if _lasted_through(fault, request)]
    ways = list(map(Direction.parse, _targets(faults, "cut")))
    # It is not known here whether the cut drops bytes or refuses connections, so take the pairs of
    # nodes that are separated in both cases.
    apart = unanswered_pairs(ways, CutKind.DROP) & unanswered_pairs(ways, CutKind.REFUSE)
    running = set(trial.head.nodes).difference(_targets(faults, "kill", "pause"))
    found = {request.node}
    while more := {b for a in found for b in running - found if (a, b) not in apart}:
        found |= more
    return found


def _lasted_through(fault: RecordedFault, request: Operation) -> bool:
    has_ended = fault.ended is not None and fault.ended.from_s <= request.returned_s
    return fault.began.until_s < request.invoked_s and not has_ended


def _targets(faults: Sequence[RecordedFault], *kinds: str) -> list[str]:
    return [target for fault in faults if fault.kind in kinds for target in fault.targets]
