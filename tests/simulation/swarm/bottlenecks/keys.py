"""The keys whose values cross the slow link, and what their clients do to them meanwhile."""

import asyncio
import math
from functools import partial

from dynamo.core.encoding.compression import BODY_BYTES_MAX
from dynamo.core.ids import encode_key
from dynamo.core.objects.dead_keys import is_dead
from dynamo.node.calls import await_commit
from tests.simulation.support.checks import Outcome
from tests.simulation.support.copies import copies_by_node, holders, primaries
from tests.simulation.swarm.bottlenecks.contents import NAME_BYTES, DataType, Values
from tests.simulation.swarm.bottlenecks.plans import REMOVALS, TTL_S, keeps_siblings
from tests.simulation.swarm.conditions.http_ports import path_of

ATTEMPTS_MAX = 40
SPREADING_READS_MAX = 10
RETRY_PAUSE_S = 1.0
OVERWRITE_PAUSE_S = 2.0
CONTEXT = "X-Riak-Vclock"


class TransferredKey:
    """A key with one sequential client, which uses the nodes that have fast links.

    In a bucket with drawn properties, the client sends the context of its latest write. It first
    tries the bucket's quorums, and then quorums that do not need the slow node.
    """

    def __init__(self, world, ask, key, fate, plan):
        self.name = key.key.decode()
        self.fate = fate
        self.key = key
        self._world = world
        self._ask = ask
        self._plan = plan
        self._properties = plan.combination.properties
        filler = world.rng(self.name).randbytes(plan.value_bytes // plan.sibling_count)
        if "compression" in self._properties:
            # Hexadecimal text compresses to about half, so that as many bytes cross the link.
            text = filler.hex().encode()
            filler = text if self._is_compressed(len(text)) else text[: len(filler)]
        datatype = self._properties.get("datatype")
        self._content = DataType(key, filler, datatype) if datatype else Values(key, filler)
        self._context = {}
        self._current = set()
        self._replaced = set()
        self._uncertain = set()
        self._was_collected = False

    @property
    def is_removed(self):
        return self.fate in REMOVALS

    def _is_compressed(self, filler_bytes):
        is_enabled = self._properties["compression"] and "datatype" not in self._properties
        return is_enabled and NAME_BYTES + filler_bytes <= BODY_BYTES_MAX

    @property
    def _may_be_evicted(self):
        policy = self._properties.get("eviction")
        has_ttl = self._properties.get("ttl_s", 0) > TTL_S
        is_evictable = policy == "allkeys-random" or (policy == "volatile-ttl" and has_ttl)
        return is_evictable and self._world.short_of_space_since_s < math.inf

    async def create(self):
        """Write the first values. Only a key whose fate is `expires` gets the short TTL."""
        for _ in range(self._plan.sibling_count):
            await self._write(TTL_S if self.fate == "expires" else None, replaces=False)

    async def discard_hints(self):
        """Leave the repair to other mechanisms. A hint would also prevent collection."""
        encoded = encode_key(self.key)

        async def discard(node):
            for target, state in node.stores.copy_and_hints_of(encoded)[1].items():
                await await_commit(
                    partial(node.stores.hints.remove_delivered, target, encoded, state)
                )

        for node in list(self._world.running_nodes()):
            await self._world.call(node.view.me, discard)

    async def meet_fate(self, has_arrived):
        """Change the key. Overwrites continue until the event `has_arrived` is set."""
        if self.fate == "deleted":
            await self._change("DELETE", path_of(self.key), [], self._context, b"")
            await self._spread_removal()
        elif self.fate == "replaced_and_expires":
            await self._write(ttl_s=1, is_small=True)
            await self._spread_removal()
        while self.fate == "overwritten" and not has_arrived.is_set():
            await self._write()
            await asyncio.sleep(OVERWRITE_PAUSE_S)

    async def _spread_removal(self):
        """Let read repair bring the removal to the slow node, which collection requires."""
        for _ in range(SPREADING_READS_MAX):
            await asyncio.sleep(RETRY_PAUSE_S)
            if len({*self.clocks()}) == 1:
                return
            await self.trigger_read_repair()

    async def trigger_read_repair(self):
        await self._ask("GET", f"{self._content.path}?r=all", b"")

    async def _write(self, ttl_s=None, *, replaces=True, is_small=False):
        name = f"v{len(self._current) + len(self._replaced) + 1}"
        default_ttl_s = self._properties.get("ttl_s")
        query = ["returnbody=true"] if self._properties else []
        if ttl_s is None and default_ttl_s == TTL_S:
            query.append("ttl_s=0")
        elif ttl_s not in (None, default_ttl_s):
            query.append(f"ttl_s={ttl_s}")
        content = self._content
        headers = content.headers | (self._context if replaces else {})
        body = content.body(name, is_small=is_small)
        reply, is_repeated = await self._change(content.method, content.path, query, headers, body)
        if self._properties:
            self._context = _context_of(reply)
        if is_repeated and (keeps_siblings(self._properties) or "datatype" in self._properties):
            self._uncertain.add(name)
        if replaces:
            self._replaced |= self._current
            self._current = set()
        self._current.add(name)

    async def _change(self, method, path, query, headers, body):
        """Returns the acknowledgement, and whether an earlier attempt may have had an effect."""
        is_repeated = False
        quorums = []
        for _ in range(ATTEMPTS_MAX):
            reply = await self._ask(method, f"{path}?{'&'.join(query + quorums)}", body, headers)
            if reply.status == 412:  # an earlier attempt has succeeded in a consistent bucket
                found = await self._ask("GET", f"{path}?pr=0&r=quorum", b"")
                headers = {name: text for name, text in headers.items() if name != CONTEXT}
                headers |= _context_of(found)
            elif reply.status == 404 and not is_repeated and not self._may_be_evicted:
                quorums = ["notfound_ok=false"]  # a delete has read a replica that lacks the key
            elif reply.outcome is Outcome.ACKNOWLEDGED:
                return reply, is_repeated
            else:
                is_repeated |= reply.outcome is Outcome.UNKNOWN
                quorums = self._quorums_without_slow_node()
            await asyncio.sleep(RETRY_PAUSE_S)
        raise AssertionError(f"{method} {path} keeps failing: {reply.status} {reply.body!r:.200}")

    def _quorums_without_slow_node(self):
        if not self._properties:
            return []
        count = max(self._plan.n_val - 1, 1)
        values = self._plan.combination.values
        counts_machines = "machine" in values and "quorum_unit" not in values
        if "consistent" not in self._properties and counts_machines:
            count = 1
        quorums = [f"w={count}", f"dw={count}", f"r={count}", "pw=0", "pr=0", "node_confirms=0"]
        return quorums if "consistent" in self._properties else [*quorums, "sloppy_quorum=true"]

    def clocks(self):
        """The clock of each primary's copy; None if it has no copy or is not running."""
        world = self._world
        encoded = encode_key(self.key)
        names = primaries(next(world.running_nodes()), self.key, self._plan.n_val)
        nodes = [world.machines[name].node for name in names]
        return [node.stores.objects.clock(encoded) if node else None for node in nodes]

    def is_on_all_primaries(self):
        return all(self.clocks()) or (self._may_be_evicted and not holders(self._world, self.key))

    def has_returned(self):
        """Whether a node holds a value, although an earlier call found the key collected."""
        world = self._world
        held = copies_by_node(world, self.key).values()
        states = [state for copy, hints in held for state in (copy, *hints.values()) if state]
        if not states and len(held) == len(world.names):
            self._was_collected = True
        now_ms = next(world.running_nodes()).wall_ms()
        return self._was_collected and not all(is_dead(state, now_ms) for state in states)

    async def describe_error(self):
        """Read all replicas. Returns "" if they hold what the client has written."""
        bodies = await self._read()
        if self.is_removed:
            return f"read {len(bodies)} values of a removed key" if bodies else ""
        if self._may_be_evicted and (not bodies or "datatype" in self._properties):
            return ""
        if not bodies:
            return "the key is missing"
        return self._content.describe_error(
            bodies, current=self._current, replaced=self._replaced, uncertain=self._uncertain
        )

    async def _read(self):
        path = f"{self._content.path}?r=all&pr=all"
        for _ in range(ATTEMPTS_MAX):
            reply = await self._ask("GET", path, b"")
            if reply.status == 404:
                return []
            if reply.status == 200:
                return [reply.body]
            if reply.status == 300:
                tags = reply.body.decode().split()[1:]
                return [(await self._ask("GET", f"{path}&vtag={tag}", b"")).body for tag in tags]
            await asyncio.sleep(RETRY_PAUSE_S)
        raise AssertionError(f"GET {path} keeps failing: {reply.failure}")


def _context_of(reply):
    context = reply.headers.get(CONTEXT.lower())
    return {CONTEXT: context} if context else {}
