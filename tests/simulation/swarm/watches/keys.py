"""The watched keys, and the clients that write and read them."""

import asyncio
import itertools
from typing import NamedTuple

from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import Key
from tests.simulation.support.watching import values_in
from tests.simulation.swarm.engine.ports import ask_http

KINDS = {
    "plain": {"allow_mult": False},
    "siblings": {"allow_mult": True},
    "strict": {"allow_mult": True, "sloppy_quorum": False},
    "consistent": {"consistent": True},
    "cache": {"allow_mult": False, "eviction": "allkeys-random"},
    "counter": {"datatype": "counter"},
    "set": {"datatype": "set"},
    "large_set": {"datatype": "set"},
    "gset": {"datatype": "gset"},
    "hll": {"datatype": "hll"},
    "map": {"datatype": "map"},
}
"""The properties that define each bucket type. A seed draws further ones."""

SHORT_TTL_S = 2
LONG_TTLS_S = (3000, 6000)

CHANGING = tuple(f"k{number}" for number in range(6))
PERMANENT = ("k-kept1", "k-kept2")
"""These are written once, before any watch opens."""

UNWRITTEN = "k-unwritten"
NAMES = (*CHANGING, *PERMANENT, UNWRITTEN)

TTL_TOLERANCE_S = 400
"""An event and a later read show the same expiry if their TTLs differ by less than this."""

PADDING_BYTES = (10, 50_000, 50_000, 60_000, 70_000)
HINTS_BY_READS = ("hinted_handoff", "hints_before_reads")
REPAIRS_BY_READS = (*HINTS_BY_READS, "read_repair")


class State(NamedTuple):
    """What an event or a read says about a key.

    Attributes:
        content: the names of its values or members, or its number; None if it is too large.
        ttls: the remaining lifetime of each value, in seconds; 0 if it does not expire.
    """

    content: tuple | None
    clock: dict
    ttls: tuple = ()
    tombstone_count: int = 0

    @classmethod
    def of(cls, document):
        clock = document.get("clock", {})
        if document.get("too_large"):
            return cls(None, clock)
        if "type" in document:
            value = document["value"]
            if isinstance(value, dict):
                value = value.get("members_set", ())
            return cls((value,) if isinstance(value, int) else _names_of(value), clock)
        alive = [entry for entry in document.get("values", ()) if not entry.get("deleted")]
        ttls = sorted(entry.get("ttl_s") or 0 for entry in alive)
        tombstone_count = len(document.get("values", ())) - len(alive) if alive else 0
        return cls(_names_of(values_in(document)), clock, tuple(ttls), tombstone_count)

    def agrees_with(self, read):
        if self.content is None:
            return read.content != () and self.clock == read.clock
        if (self.content, len(self.ttls)) != (read.content, len(read.ttls)):
            return False
        return all(
            bool(shown_s) == bool(read_s) and abs(shown_s - read_s) < TTL_TOLERANCE_S
            for shown_s, read_s in zip(self.ttls, read.ttls, strict=True)
        )

    def may_come_from(self, clock):
        """Whether it is no older than a replica's copy. A missing key need not show its clock."""
        return self.content == () or covers(self.clock, clock)


MISSING = State((), {})


def _names_of(values):
    return tuple(sorted(value.partition(" ")[0] for value in values))


def _clock_of(encoded):
    clock = decode_siblings(encoded).version_vector()
    return {actor.hex(): counter for actor, counter in clock.items()}


def covers(clock, other):
    return all(clock.get(actor, 0) >= counter for actor, counter in other.items())


class WatchedBucket:
    """The bucket of one kind. Each key has at most one request of its client in progress.

    Attributes:
        written: the names of the values that were sent for each key.
        keeps_permanent_keys: nothing has happened that may remove them.
        was_restored: older values may have returned.
    """

    def __init__(self, workload, kind):
        self.kind = kind
        self.path = f"/types/{kind}/buckets/b"
        self.written = {name: set() for name in NAMES}
        self.properties = workload.combination_of(kind).properties
        self.keeps_permanent_keys = self.properties.get("eviction") != "allkeys-random"
        if workload.site.loses_data and self._reads_one_replica:
            self.keeps_permanent_keys = False
        self.was_restored = False
        self._is_datatype = "datatype" in self.properties
        self._world = workload.world
        self._workload = workload
        self._rng = workload.site.new_rng("writes")
        self._numbers = itertools.count(1)

    @property
    def _reads_one_replica(self):
        return self.properties.get("n_val") == 1 or self.properties.get("r") == "one"

    def unrepaired_clocks(self, name):
        """The clocks of a key's primaries, if they differ and ordinary reads need not hide that.

        A watch makes ordinary reads, so it is then no more current than they are. If reads do not
        have hints delivered, the primaries may also differ from a stand-in that the watch has read.
        """
        settings = self._workload.settings.values
        is_exposed = (
            self._reads_one_replica
            or self.properties.get("notfound_ok") is False
            or any(settings.get(switch) is False for switch in REPAIRS_BY_READS)
        )
        if self.kind == "consistent" or not is_exposed:
            return []
        world = self._world
        primaries = self.primaries(world.node(world.names[0]), name)
        clocks = [self.stored_clock(world.node(primary), name) for primary in primaries]
        is_different = any(clock != clocks[0] for clock in clocks)
        if any(settings.get(switch) is False for switch in HINTS_BY_READS):
            is_different |= not all(covers(clocks[0], hint) for hint in self._hinted_clocks(name))
        return clocks if is_different else []

    def _hinted_clocks(self, name):
        for node in self._world.running_nodes():
            encoded = node.view.generations.encode_key(self.key(name))
            yield from map(_clock_of, node.stores.copy_and_hints_of(encoded)[1].values())

    def key(self, name):
        return Key(self.kind.encode(), b"b", name.encode())

    def lasting_query(self, *, is_permanent=False):
        """The query for a write that must outlast the simulation, whatever the default TTL is."""
        ttl_s = self.properties.get("ttl_s")
        return "?ttl_s=0" if ttl_s == SHORT_TTL_S or (ttl_s and is_permanent) else ""

    def primaries(self, node, name):
        """The key's primaries, as a running node sees them."""
        n_val = node.properties.properties_of(self.key(name)[:2]).n_val
        encoded = node.view.generations.encode_key(self.key(name))
        return node.view.preference_list(encoded, n_val).primaries

    def stored_clock(self, node, name):
        """The clock of a running node's own copy."""
        copy, _ = node.stores.copy_and_hints_of(node.view.generations.encode_key(self.key(name)))
        return _clock_of(copy) if copy else {}

    async def read(self, node, name, query=""):
        """The key's state; None if the read fails."""
        document = await self._get(node, f"keys/{name}/versions{query}")
        if document is None:
            return None
        if not (self._is_datatype and document["values"]):
            return State.of(document)
        typed = await self._get(node, f"datatypes/{name}{query}")
        if typed is None:
            return None
        return State.of(typed | {"clock": document["clock"]}) if "value" in typed else MISSING

    async def _get(self, node, path):
        reply = await ask_http(node, "GET", f"{self.path}/{path}")
        return reply.json if reply.status in (200, 404) else None

    async def write(self, node, name, query=""):
        """Replace or extend what a read returns. Returns whether the write was acknowledged."""
        if self._is_datatype:
            return await self._update_datatype(node, name, query)
        read = await self._get(node, f"keys/{name}/versions") or {}
        padding = self._rng.choice(PADDING_BYTES) if self._workload.has_slow_readers else 0
        value = f"{self._new_value(name)} {'x' * padding}"
        body = {"value": value, "context": read.get("context")}
        reply = await ask_http(node, "PUT", f"{self.path}/keys/{name}/versions{query}", {}, body)
        return reply.status == 200

    def _new_value(self, name):
        value = f"v{next(self._numbers):05}"
        self.written[name].add(value)
        return value

    async def _update_datatype(self, node, name, query):
        if self.kind == "counter":
            operation = {"increment": 1}
        elif self.kind == "large_set" and not self.written[name]:
            operation = {"add_all": [f"{self._new_value(name)} {'x' * 400}" for _ in range(40)]}
        elif self.kind == "map":
            operation = {"update": {"members_set": {"add": self._new_value(name)}}}
        else:
            operation = {"add": self._new_value(name)}
        reply = await ask_http(node, "POST", f"{self.path}/datatypes/{name}{query}", {}, operation)
        return reply.status in (200, 204)

    async def delete(self, node, name):
        if context := (await self._get(node, f"keys/{name}/versions") or {}).get("context"):
            headers = {"X-Riak-Vclock": context}
            await ask_http(node, "DELETE", f"{self.path}/keys/{name}", headers)

    async def keep_changing(self, name, nodes, for_s):
        """Change a key a few times, through any of these nodes."""
        rng = self._rng
        until_s = self._world.loop.time() + for_s
        while True:
            await asyncio.sleep(rng.uniform(0, 0.7 * for_s))
            if self._world.loop.time() > until_s:
                return
            node = rng.choice(nodes)
            ttl_s = rng.choice((SHORT_TTL_S, SHORT_TTL_S, *LONG_TTLS_S))
            actions = ["write"] * 3 + ["delete"] + ["expire", "touch"] * self._workload.has_expiry
            action = rng.choice(actions)
            if action == "delete":
                await self.delete(node, name)
            elif action == "touch":
                await ask_http(node, "POST", f"{self.path}/keys/{name}/touch?ttl_s={ttl_s}")
            else:
                await self.write(node, name, f"?ttl_s={ttl_s}" if action == "expire" else "")
