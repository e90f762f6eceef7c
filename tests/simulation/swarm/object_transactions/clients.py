"""The HTTP requests that clients send for a group of keys. A mix names their methods."""

import asyncio
import itertools

from tests.simulation.swarm.object_transactions.entries import MISSING, Entry
from tests.simulation.swarm.object_transactions.listings import INDEX_RANGE, KEY_RANGE
from tests.simulation.swarm.transactions.groups import GHOST

MIXES = (
    "swap swap snapshot get",
    "swap mixed put put get get",
    "skew skew skew put",
    "create create clear clear get snapshot",
    "create clear delete put get",
    "mixed mixed touch touch get",
    "mixed swap bulk_put bulk_delete bulk_get",
    "mixed stale stale put delete",
    "swap mixed doomed stale query range",
    "create clear query query range",
    "swap_and_list swap_and_list clear put",
    "swap mixed skew stale create clear doomed snapshot get put delete touch"
    " bulk_get bulk_put bulk_delete query range",
)
"""A fault that many kinds of request would hide shows among few."""


class ObjectClients:
    """Each public method acts as one client, which uses a group of keys through a node."""

    def __init__(self, world, plan, listings):
        self._plan = plan
        self._listings = listings
        self._rng = world.rng("object clients")
        self._numbers = itertools.count(1)

    def new_token(self):
        return f"<{next(self._numbers)}>"

    def _some(self, names, least=2):
        return self._rng.sample(names, self._rng.randint(min(least, len(names)), len(names)))[:3]

    def _retries(self):
        return self._rng.random() < self._plan.retried_share

    def _put(self, name, expects):
        entry = Entry("put", name, expects, self.new_token())
        if not self._plan.ttls_ms or self._rng.random() < 0.5:
            return entry
        if expects.value and self._rng.random() < 0.4:
            return entry._replace(keeps_ttl=True)
        return entry._replace(ttl_ms=self._rng.choice(self._plan.ttls_ms))

    def _any_entry(self, name, expects):
        action = self._rng.choice(["put", "put", "put", "delete", "check"])
        if action == "put":
            return self._put(name, expects)
        if action == "delete" and self._rng.random() < 0.3:
            return Entry(action, name, None)
        return Entry(action, name, expects)

    def _single_delete(self, name, seen):
        """Outside a transaction, a delete of a key that was read as missing has no condition."""
        return Entry("delete", name, seen if seen.value else None)

    def _recent_version(self, group, name):
        return self._rng.choice(group.versions.get(name, [MISSING])[-2:])

    def _names_of_one_bucket(self, group):
        return self._some(group.names_in(group.bucket_path(self._rng.choice(group.names))), 1)

    async def _update(self, group, node, names, make_entry, *, may_retry=True):
        """Read keys, and send an entry for each. Return the last call."""
        reads = await asyncio.gather(*(group.get(node, name) for name in names))
        if failed := [call for call, version in reads if version is None]:
            return failed[0]
        entries = list(map(make_entry, names, [version for _, version in reads]))
        return await group.transact(node, entries, retries=may_retry and self._retries())

    # -- transactions ------------------------------------------------------------------------------

    async def transfer(self, group, node):
        """A `swap` that is sent once, and so shows whether this node can serve it."""
        return await self._update(group, node, self._some(group.names), self._put, may_retry=False)

    async def swap(self, group, node):
        await self._update(group, node, self._some(group.names), self._put)

    async def swap_and_list(self, group, node):
        """List the keys as soon as a transaction has been acknowledged."""
        await self.swap(group, node)
        await self._rng.choice([self.query, self.range])(group, node)

    async def mixed(self, group, node):
        await self._update(group, node, self._some(group.names, least=1), self._any_entry)

    async def skew(self, group, node):
        """Write one key if another is unchanged. Two of these must not both miss the other."""
        checked, written = self._rng.sample(group.names[:2], 2)

        def make_entry(name, seen):
            return self._put(name, seen) if name == written else Entry("check", name, seen)

        await self._update(group, node, [checked, written], make_entry)

    async def stale(self, group, node):
        """Use the results of earlier reads, so that some conditions fail."""
        names = self._some(group.names)
        entries = [self._any_entry(name, self._recent_version(group, name)) for name in names]
        await group.transact(node, entries, retries=self._retries())

    async def create(self, group, node):
        """Its conditions hold again after `clear`, so a second copy could take effect."""
        entries = [self._put(name, MISSING) for name in self._some(group.names)]
        await group.transact(node, entries, retries=self._retries())

    async def clear(self, group, node):
        entries = [Entry("delete", name, None) for name in self._some(group.names)]
        await group.transact(node, entries, retries=self._retries())

    async def doomed(self, group, node):
        """Try to create the ghost key on a condition that never holds again."""
        name = self._rng.choice(group.names)
        _, seen = await group.get(node, name)
        if seen and seen.value:
            change = await group.write(node, self._put(name, seen))
            if change.is_acknowledged:
                entries = [self._put(GHOST, MISSING), Entry("check", name, seen)]
                await group.transact(node, entries, retries=self._retries())

    async def snapshot(self, group, node):
        names = self._some(group.names)
        await self._update(group, node, names, lambda name, seen: Entry("check", name, seen))

    # -- other requests ----------------------------------------------------------------------------

    async def get(self, group, node):
        await group.get(node, self._rng.choice(group.names))

    async def put(self, group, node):
        name = self._rng.choice(group.names)
        _, seen = await group.get(node, name)
        if seen is not None:
            await group.write(node, self._put(name, seen), retries=self._retries())

    async def delete(self, group, node):
        name = self._rng.choice(group.names)
        entry = self._single_delete(name, self._recent_version(group, name))
        await group.write(node, entry, retries=self._retries())

    async def touch(self, group, node):
        ttl_ms = self._rng.choice([0, *self._plan.ttls_ms])
        await group.touch(node, self._rng.choice(group.names), ttl_ms, retries=self._retries())

    async def bulk_get(self, group, node):
        await group.bulk_get(node, self._names_of_one_bucket(group))

    async def bulk_put(self, group, node):
        names = self._names_of_one_bucket(group)
        entries = [self._put(name, self._recent_version(group, name)) for name in names]
        await group.bulk_write(node, entries)

    async def bulk_delete(self, group, node):
        names = self._names_of_one_bucket(group)
        entries = [self._single_delete(name, self._recent_version(group, name)) for name in names]
        await group.bulk_write(node, entries)

    async def query(self, group, node):
        await self._listings.list_keys(group, node)

    async def range(self, group, node):
        await self._listings.list_keys(group, node, self._rng.choice([KEY_RANGE, INDEX_RANGE]))

    async def flush(self, group, node):
        await group.flush(node, self._rng.choice(group.bucket_paths))
