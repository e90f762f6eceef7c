"""Transactions that move money between accounts.

total  Every atomic read of all accounts, and every restored dump, has a total of 0.
"""

from types import MappingProxyType

from tests.simulation.swarm.engine.workload import Workload


class _Transfers(Workload):
    accounts = tuple(f"account{number}" for number in range(6))

    async def set_up(self):
        self.clients = self.rng.choice((1, 3))

    async def step(self, _client):
        if self.rng.random() < 0.15:
            await self.audit("total")
        else:
            payer, *payees = self.rng.sample(self.accounts, self.rng.choice((2, 3)))
            changes = {payee: self.rng.randint(1, 1000) for payee in payees}
            await self.transfer(changes | {payer: -sum(changes.values())})

    async def check(self):
        await self.insist(lambda: self.audit("total", is_idle=True))

    async def check_restored(self, node, _dump):
        await self.insist(lambda: self.audit("restored total", node, is_idle=True))

    def check_total(self, rule, balances):
        self.count("audits")
        if sum(balances):
            self.report(rule, "*", f"the balances are {balances}")


class RedisTransfers(_Transfers):
    name = "redis-transfers"
    bucket_type = "redis"

    async def transfer(self, changes):
        commands = [("INCRBY", account, amount) for account, amount in changes.items()]
        await self.redis(("MULTI",), *commands, ("EXEC",), keys=changes)

    async def audit(self, rule, node=None, *, is_idle=False):
        balances = []
        for keys in [[account] for account in self.accounts] if is_idle else [self.accounts]:
            if (replies := await self.redis(("MGET", *keys), keys=keys, node=node)).failure:
                return replies
            balances += replies[0]
        self.check_total(rule, [int(balance or 0) for balance in balances])
        return replies

    async def before_restore(self, node):
        await self.audit("total", node)


class HttpTransfers(_Transfers):
    name = "http-transfers"
    bucket_type = "consistent"
    _outdated = ()

    async def _read(self, accounts, node=None):
        """The last response, and each account's balance and entry if all reads have succeeded."""
        found = []
        for account in accounts:
            response = await self.http("GET", f"keys/{account}/versions", keys=[account], node=node)
            if response.failure:
                return response, []
            entry = self.entry(account, context=response.json["context"])
            found.append((sum(map(int, response.values)), entry))
        return response, found

    async def _commit(self, entries, node=None):
        keys = [entry["key"] for entry in entries]
        return await self.http("POST", "/transactions", {"keys": entries}, keys=keys, node=node)

    async def transfer(self, changes):
        _, found = await self._read(changes)
        entries = [entry | {"value": str(old + changes[entry["key"]])} for old, entry in found]
        if entries:
            await self._commit(entries)
            self._outdated = entries if all(old for old, _ in found) else self._outdated

    async def audit(self, rule, node=None, *, is_idle=False):
        response, found = await self._read(self.accounts, node)
        if found and not is_idle:
            response = await self._commit([entry | {"action": "check"} for _, entry in found], node)
        if found and (is_idle or response.status == 200):
            self.check_total(rule, [balance for balance, _ in found])
        return response

    async def before_restore(self, node):
        """A client that has read from the old cluster sends its transfer to the new one."""
        if self._outdated and (response := await self._commit(self._outdated, node)).status != 412:
            self.report("outdated context", "*", f"{response.status} {response.body}")


class GroupTransfers(HttpTransfers):
    """All accounts have the same replicas, so a transfer succeeds wherever one read does."""

    name = "group-transfers"
    bucket_type = "grouped-consistent"
    accounts = tuple(f"ann:{number}" for number in range(6))
    conflicts = MappingProxyType({"upgrade": "the previous feature level has no groups"})
