"""Transfers between accounts, and audits of all accounts (`recordings/transfers.py`)."""

from abc import abstractmethod
from itertools import count
from random import Random
from typing import Final

from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import Action, Operation, Outcome
from chaos.checkers.recordings.transfers import TRANSFERS, Transfer, format_balances
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.clients.redis import CommandError
from chaos.workloads.redis_clients import send_command
from chaos.workloads.workload import Workload

_AUDIT_FRACTION: Final = 0.3
_AMOUNT_MAX: Final = 100


class Transfers(Workload):
    """Each step is a transfer or an audit. A subclass sends them, and records their outcomes."""

    def __init__(self, mode: ConsistencyMode, *, keys: int) -> None:
        super().__init__(TRANSFERS, mode, keys=keys)
        self._numbers = count(1)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        payer, payee = rng.sample(self.keys, 2)
        target = self.target(payer, client.draw_node(rng))
        if rng.random() < _AUDIT_FRACTION:
            await self._audit(client, client.history.invoke(client, Action.GET, target, intended_s))
            return
        transfer = Transfer(next(self._numbers), rng.randint(1, _AMOUNT_MAX), payer, payee)
        asked = client.history.invoke(client, Action.PUT, target, intended_s, written=str(transfer))
        await self._transfer(client, asked, transfer)

    @abstractmethod
    async def _audit(self, client: LabClient, asked: Operation) -> None:
        """Read all accounts."""

    @abstractmethod
    async def _transfer(self, client: LabClient, asked: Operation, transfer: Transfer) -> None:
        """Change both accounts."""


class RedisTransfers(Transfers):
    """A transfer is a MULTI with DECRBY and INCRBY, and an audit is an MGET."""

    def __init__(self, mode: ConsistencyMode, *, keys: int) -> None:
        super().__init__(mode, keys=keys)
        self.bucket = "13"

    async def _audit(self, client: LabClient, asked: Operation) -> None:
        if (values := await send_command(client, asked, "MGET", *self.keys)) is not None:
            numbers = (0 if value == str(None) else int(value) for value in values)
            balances = dict(zip(self.keys, numbers, strict=True))
            client.history.end(asked, Outcome.OK, shown=format_balances(balances))

    async def _transfer(self, client: LabClient, asked: Operation, transfer: Transfer) -> None:
        _, amount, payer, payee = transfer
        commands = [("DECRBY", payer, amount), ("INCRBY", payee, amount)]
        try:
            await client.redis.transact(asked.node, int(self.bucket), commands)
        except CommandError as error:
            outcome = Outcome.FAIL if error.definite else Outcome.INFO
            client.history.end(asked, outcome, error=str(error))
        else:
            client.history.end(asked, Outcome.OK)
