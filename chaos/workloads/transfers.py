"""Transfers between accounts, and audits of all accounts (`recordings/transfers.py`)."""

from abc import abstractmethod
from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import count, permutations
from random import Random
from typing import Any, Final

from chaos.checkers.recordings.modes import Conflicts, ConsistencyMode
from chaos.checkers.recordings.recording import Action, KeyPlacement, Operation, RequestOutcome
from chaos.checkers.recordings.transfers import (
    INDEPENDENT_TRANSFERS,
    TRANSFERS,
    Transfer,
    format_balances,
)
from chaos.workloads.clients.lab_client import LabClient
from chaos.workloads.clients.redis import CommandError
from chaos.workloads.placements import (
    StratifiedSampler,
    count_primaries_on,
    select_in_proportion,
)
from chaos.workloads.redis_clients import send_command
from chaos.workloads.sizes import CANDIDATE_KEYS
from chaos.workloads.workload import Workload
from dynamo.client.buckets import BucketClient
from dynamo.client.client import Client
from dynamo.client.codecs import JSON
from dynamo.core.cluster.ring import hash_of
from dynamo.errors import ConditionFailed, DynamoError, OutcomeUnknown, Overloaded

GROUP_SEPARATOR: Final = ":"

_GROUP_ACCOUNTS: Final = ("current", "savings")
_AUDIT_FRACTION: Final = 0.3
_STEPS_PER_AUDIT: Final = 6
"""A stratified load has many accounts, so its audits are expensive, and are spread evenly."""
_AMOUNT_MAX: Final = 100


class Transfers(Workload):
    """Each step is a transfer or an audit. A subclass sends them, and records their outcomes.

    With `minority`, the smaller side of a partition, each placement has its true share of the
    accounts and of the transfers.
    """

    def __init__(
        self,
        mode: ConsistencyMode,
        *,
        keys: int,
        minority: Collection[str] = (),
        name: str = TRANSFERS,
    ) -> None:
        super().__init__(name, mode, keys=CANDIDATE_KEYS if minority else keys)
        self._keys_max = keys
        self._minority = minority
        self._numbers = count(1)
        self._steps = count(1)
        self._pairs: StratifiedSampler[tuple[str, str]] | None = None

    def set_placements(self, placements: Mapping[tuple[str, str], KeyPlacement]) -> None:
        if not self._minority:
            return
        counts = count_primaries_on(self._minority, self, placements)
        self.keys = self._select_accounts(counts)
        self._pairs = StratifiedSampler(
            {pair: frozenset(counts[key] for key in pair) for pair in self._list_pairs()}
        )

    def _select_accounts(self, counts: Mapping[str, int]) -> tuple[str, ...]:
        return tuple(select_in_proportion(counts, self._keys_max))

    def _list_pairs(self) -> list[tuple[str, str]]:
        """The payer and the payee of every possible transfer."""
        return list(permutations(self.keys, 2))

    def _is_audit_due(self, rng: Random) -> bool:
        if self._pairs:
            return next(self._steps) % _STEPS_PER_AUDIT == 0
        return rng.random() < _AUDIT_FRACTION

    def _accounts(self, connection: Client) -> BucketClient[Any]:
        return connection.bucket(self.bucket, bucket_type=self.mode.bucket_type, codec=JSON)

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        payer, payee = rng.sample(self.keys, 2)
        target = self.target(payer, client.draw_node(rng))
        if self._is_audit_due(rng):
            await self._audit(client, client.history.invoke(client, Action.GET, target, intended_s))
            return
        if self._pairs:
            payer, payee = self._pairs.draw(rng, client.side)
            target = self.target(payer, target.node)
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
            client.history.end(asked, RequestOutcome.OK, shown=format_balances(balances))

    async def _transfer(self, client: LabClient, asked: Operation, transfer: Transfer) -> None:
        _, amount, payer, payee = transfer
        commands = [("DECRBY", payer, amount), ("INCRBY", payee, amount)]
        try:
            await client.redis.transact(asked.node, int(self.bucket), commands)
        except CommandError as error:
            outcome = RequestOutcome.FAIL if error.definite else RequestOutcome.INFO
            client.history.end(asked, outcome, error=str(error))
        else:
            client.history.end(asked, RequestOutcome.OK)


class TransactionalTransfers(Transfers):
    """In a consistent bucket, a transfer is an `update` of two keys, and an audit one of all."""

    async def _update(
        self, connection: Client, keys: Collection[str], change: Callable[..., Any], retry_s: float
    ) -> None:
        accounts = self._accounts(connection)
        try:
            await connection.update([(accounts, key) for key in keys], change, retry_s=retry_s)
        except ConditionFailed:
            # The lab counts a 412 as a served request, but this client has given up.
            raise Overloaded(f"every attempt for {retry_s:g} s lost a race") from None

    async def _audit(self, client: LabClient, asked: Operation) -> None:
        balances: dict[str, int] = {}

        def note_balances(*values: int | None) -> None:
            balances.update(zip(self.keys, [value or 0 for value in values], strict=True))

        async def audit(connection: Client) -> tuple[str, ...]:
            await self._update(connection, self.keys, note_balances, client.timeout_s)
            return format_balances(balances)

        await client.run_program(asked, audit)

    async def _transfer(self, client: LabClient, asked: Operation, transfer: Transfer) -> None:
        def move(payer: int | None, payee: int | None) -> tuple[int, int]:
            return (payer or 0) - transfer.amount, (payee or 0) + transfer.amount

        async def commit(connection: Client) -> None:
            await self._update(connection, (transfer.payer, transfer.payee), move, client.timeout_s)

        await client.run_program(asked, commit)


class GroupTransfers(TransactionalTransfers):
    """Transactions between the two accounts of one key group, which share their primaries.

    It requires `minority`, a load with a seed, and a bucket type with `GROUP_SEPARATOR`.
    """

    def hash_of(self, key: str) -> int:
        return hash_of(_group_of(key).encode())

    def rename_keys_into_partitions(self, rng: Random, partitions: int) -> None:
        super().rename_keys_into_partitions(rng, partitions)
        self.keys = _accounts_in(self.keys)

    def _select_accounts(self, counts: Mapping[str, int]) -> tuple[str, ...]:
        groups = {_group_of(account): primaries for account, primaries in counts.items()}
        return _accounts_in(select_in_proportion(groups, self._keys_max // len(_GROUP_ACCOUNTS)))

    def _list_pairs(self) -> list[tuple[str, str]]:
        pairs = super()._list_pairs()
        return [(payer, payee) for payer, payee in pairs if _group_of(payer) == _group_of(payee)]


def _group_of(account: str) -> str:
    return account.partition(GROUP_SEPARATOR)[0]


def _accounts_in(groups: Iterable[str]) -> tuple[str, ...]:
    return tuple(f"{group}{GROUP_SEPARATOR}{name}" for group in groups for name in _GROUP_ACCOUNTS)


class IndependentTransfers(Transfers):
    """A transfer reads and overwrites one account after the other, in a last-write-wins bucket.

    Clients take turns, so the total is constant unless there is a fault. A step is skipped if
    another is in progress.
    """

    def __init__(self, mode: ConsistencyMode, *, keys: int, minority: Collection[str] = ()) -> None:
        super().__init__(mode, keys=keys, minority=minority, name=INDEPENDENT_TRANSFERS)
        self._is_busy = False

    async def run_step(self, client: LabClient, rng: Random, intended_s: float) -> None:
        if self._is_busy:
            client.history.skipped_steps += 1
            return
        self._is_busy = True
        try:
            await super().run_step(client, rng, intended_s)
        finally:
            self._is_busy = False

    async def _read(self, connection: Client, keys: Collection[str]) -> dict[str, int]:
        accounts = self._accounts(connection)
        results = await accounts.get_many(keys, r=self.mode.r, sloppy_quorum=self.mode.sloppy)
        return {key: found.value or 0 for key, found in zip(keys, results, strict=True)}

    async def _write(self, connection: Client, key: str, balance: int) -> None:
        accounts = self._accounts(connection)
        await accounts.put(key, balance, w=self.mode.w, sloppy_quorum=self.mode.sloppy)

    async def _audit(self, client: LabClient, asked: Operation) -> None:
        async def audit(connection: Client) -> tuple[str, ...]:
            return format_balances(await self._read(connection, self.keys))

        await client.run_program(asked, audit)

    async def _transfer(self, client: LabClient, asked: Operation, transfer: Transfer) -> None:
        _, amount, payer, payee = transfer

        async def write_both(connection: Client) -> None:
            balances = await self._read(connection, (payer, payee))
            await self._write(connection, payer, balances[payer] - amount)
            try:
                await self._write(connection, payee, balances[payee] + amount)
            except DynamoError as error:
                raise OutcomeUnknown(f"only the payer's write succeeded: {error}") from None

        await client.run_program(asked, write_both)


def make_atomic_transfers(mode: ConsistencyMode, *, keys: int) -> Transfers:
    """Transfers in a Redis database or a consistent bucket, depending on the mode."""
    kind = RedisTransfers if mode.conflicts is Conflicts.REDIS else TransactionalTransfers
    return kind(mode, keys=keys)
