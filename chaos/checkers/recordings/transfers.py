"""How transfers between accounts are recorded, whichever protocol carries them.

A transfer is a PUT whose `written` is a `Transfer`. An audit is a GET whose `shown` lists all
balances. Every account begins with a balance of 0, and may be overdrawn.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, Self

from chaos.checkers.recordings.recording import Operation

TRANSFERS: Final = "transfers"
"""The name of the workloads whose transfers are atomic."""

INDEPENDENT_TRANSFERS: Final = "independent-transfers"
"""The name of the workload that writes each account independently, without any guarantee."""

TRANSFER_WORKLOADS: Final = (TRANSFERS, INDEPENDENT_TRANSFERS)
"""Their operations span several keys, so the rules for single keys do not apply to them."""


class Transfer(NamedTuple):
    """Moves an amount from one account to another. `number` is unique in a trial."""

    number: int
    amount: int
    payer: str
    payee: str

    def __str__(self) -> str:
        return f"#{self.number}: {self.amount} from {self.payer} to {self.payee}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """The inverse of `str`."""
        number, amount, _, payer, _, payee = text.split()
        return cls(int(number.strip("#:")), int(amount), payer, payee)


def format_balances(balances: Mapping[str, int]) -> tuple[str, ...]:
    """The `shown` of an audit."""
    return tuple(f"{account}={balance}" for account, balance in balances.items())


def parse_balances(shown: Sequence[str]) -> dict[str, int]:
    """The inverse of `format_balances`."""
    return {account: int(balance) for account, balance in (text.split("=") for text in shown)}


def keys_of(request: Operation) -> tuple[str, ...]:
    """The keys that a request is known to have needed. A transfer or an audit has several."""
    if request.workload not in TRANSFER_WORKLOADS:
        return (request.key,)
    if request.written:
        transfer = Transfer.parse(request.written)
        return transfer.payer, transfer.payee
    return tuple(parse_balances(request.shown or ())) or (request.key,)
