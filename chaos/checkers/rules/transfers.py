"""Checks that transfers between accounts are atomic, and that none is lost or repeated.

Only audits, which read all accounts at once, are checked. Those after a disk loss are ignored.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from chaos.checkers.outcomes import Breach, Rule, RuleOutcome
from chaos.checkers.recordings.recording import Operation, RequestOutcome, Trial
from chaos.checkers.recordings.transfers import TRANSFERS, Transfer, parse_balances
from chaos.checkers.support.spans import requests_before_disk_loss

TOTAL_IS_CONSTANT: Final = Rule(
    "transfers are atomic, so every audit finds the same total",
    "audit",
    is_safety=True,
    needs_cases=True,
)
BALANCES_MATCH_TRANSFERS: Final = Rule(
    "each balance includes every acknowledged transfer once, and no rejected one",
    "audit",
    is_safety=True,
)


class _Posting(NamedTuple):
    """The change that a transfer makes to one account."""

    amount: int
    request: Operation


def total_of(audit: Operation) -> int:
    """The sum of all balances in a successful audit."""
    return sum(parse_balances(audit.shown or ()).values())


def check_total(trial: Trial) -> RuleOutcome:
    """Check that no audit has seen one half of a transfer."""
    audits = _audits(trial)
    breaches = [
        Breach(
            f"the accounts total {total} instead of 0: {' '.join(audit.shown or ())}", read=audit
        )
        for audit in audits
        if (total := total_of(audit))
    ]
    return TOTAL_IS_CONSTANT.judge(trial, len(audits), breaches=breaches)


def check_balances(trial: Trial) -> RuleOutcome:
    """Check each audited balance against the transfers that may have preceded the audit."""
    postings: dict[tuple[str, str], list[_Posting]] = defaultdict(list)
    outcomes = []
    for request in trial.operations:
        if (
            request.workload == TRANSFERS
            and request.written
            and request.outcome != RequestOutcome.FAIL
        ):
            _, amount, payer, payee = Transfer.parse(request.written)
            postings[request.bucket, payer].append(_Posting(-amount, request))
            postings[request.bucket, payee].append(_Posting(amount, request))
            outcomes.append(request.outcome)
    audits = _audits(trial)
    breaches = [
        breach
        for audit in audits
        for account, balance in parse_balances(audit.shown or ()).items()
        for breach in _check_balance(audit, account, balance, postings[audit.bucket, account])
    ]
    numbers = {
        "acknowledged_transfers": outcomes.count(RequestOutcome.OK),
        "unknown_transfers": outcomes.count(RequestOutcome.INFO),
    }
    return BALANCES_MATCH_TRANSFERS.judge(trial, len(audits), numbers, breaches=breaches)


def _audits(trial: Trial) -> list[Operation]:
    return [
        request
        for request in requests_before_disk_loss(trial, trial.operations)
        if request.workload == TRANSFERS
        and request.outcome is RequestOutcome.OK
        and not request.is_write
    ]


def _check_balance(
    audit: Operation, account: str, balance: int, postings: Sequence[_Posting]
) -> Iterator[Breach]:
    least = most = 0
    for amount, request in postings:
        if request.outcome is RequestOutcome.OK and request.returned_s < audit.invoked_s:
            least += amount
            most += amount
        elif request.invoked_s <= audit.returned_s:
            least += min(amount, 0)
            most += max(amount, 0)
    if not least <= balance <= most:
        text = f"the balance of {account} is {balance}, expected between {least} and {most}"
        yield Breach(text, read=audit)
