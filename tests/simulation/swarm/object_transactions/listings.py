"""Sends index queries and ranges, and takes dumps. `sightings.py` judges the values in them."""

import json

from dynamo.core.datatypes.join import decoded_siblings_of
from tests.simulation.support.redis_clients import Error
from tests.simulation.support.restoring import states_in
from tests.simulation.swarm.object_transactions.entries import INDEX
from tests.simulation.swarm.object_transactions.groups import TIMEOUT, value_in
from tests.simulation.swarm.transactions.groups import GHOST
from tests.simulation.swarm.transactions.listings import Listings

QUERY = "a query"
KEY_RANGE = "a key range"
INDEX_RANGE = "an index range"

_PATHS = {
    QUERY: f"index/{INDEX}/0/~?return_terms=true",
    KEY_RANGE: "bulk/range?prefix=",
    INDEX_RANGE: f"bulk/range?index={INDEX}&start=0",
}


class ObjectListings(Listings):
    """Lists the buckets of a group.

    Args:
        is_complete: no node loses its disk, so a listing must include every acknowledged write.
    """

    def __init__(self, world, groups, ports, *, is_complete):
        super().__init__(world, groups)
        self._ports = ports
        self._is_complete = is_complete

    async def list_keys(self, group, node, source=QUERY):
        """The names that a query or range finds in both buckets, or an `Error`."""
        names = []
        for path in group.bucket_paths:
            current_s = self._world.true_time_s() if self._is_complete else 0.0
            reply = await self._ports.ask(node, "GET", f"{path}/{_PATHS[source]}&{TIMEOUT}")
            if reply.status in (400, 500):
                group.report("valid", f"{source} returned {reply.failure}")
            if reply.status != 200:
                return Error(reply.failure)
            rows = json.loads(reply.body).get("results", [])
            if source == QUERY:
                found = [(name, term) for row in rows for term, name in row.items()]
                names += dict(found)
            else:
                found = [(row["key"], value_in(row)) for row in rows if "error" not in row]
                names += [row["key"] for row in rows]
            found += [(name, None) for name in group.names_in(path) if name not in names]
            for name, value in found:
                group.sightings.add(source, name, value, current_s)
        return names

    async def take_dump(self, node):
        dump = await super().take_dump(node)
        states = states_in(dump) if dump else {}
        for group in self._groups:
            for name in [*group.names, GHOST]:
                state = states.get(group.key(name))
                for value in decoded_siblings_of(state) if state else ():
                    if not value.deleted:
                        group.sightings.add("a dump", name, bytes(value.body).decode())
        return dump

    async def _check_restored(self, dump):
        """The values of a dump are sightings, so it need not be restored to read them."""
