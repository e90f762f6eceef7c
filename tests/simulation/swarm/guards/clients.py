"""The clients of a world of guards, each with the promise that it judges.

named       while a node on the larger side serves, `/ready` and Sentinel name one that serves,
            unless all round trips exceed a second and no node serves most keys in time
sloppy      a sloppy write succeeds if W healthy nodes can be reached
extended    a key that was always extended in time is never removed, however short space is
recovers    in the end every node is ready, and takes a write with a TTL
stand-ins   a write that reaches no primary says so, and its answer shows no deleted value
"""

import asyncio
import json
from collections import Counter, defaultdict
from itertools import count

from chaos.checkers.recordings.values import make_incompressible_text
from dynamo.core.ids import Key, encode_key
from tests.simulation.support.checks import Violation
from tests.simulation.swarm.guards.ports import ask_http, ask_redis

TYPES = {
    "carts": {"allow_mult": True},
    "strict": {"allow_mult": False, "sloppy_quorum": False},
    "sloppy": {"allow_mult": False},
    "strictsets": {"datatype": "set", "sloppy_quorum": False},
    "sloppysets": {"datatype": "set"},
}
SLOPPY_DATABASE = 1

QUERIES = ("", "?quorum=http", "?quorum=redis")

KEYS = 12
VALUE = make_incompressible_text(10_000)


class GuardClients:
    """Clients that take a step each second, whether or not the last one has ended."""

    def __init__(self, world, plan, triggers):
        self.world, self.plan, self.triggers = world, plan, triggers
        self.rng = world.rng(type(self).__name__)
        self.counts, self.violations = Counter(), []

    async def prepare(self):
        """Set keys up, before the faults begin."""

    async def run(self, is_over):
        async with asyncio.TaskGroup() as group:
            for second in count():
                if is_over():
                    return
                group.create_task(self.step(second))
                await asyncio.sleep(1)

    async def step(self, second):
        raise NotImplementedError

    async def judge(self):
        """Apply the rules that need the end. All is well again."""

    def broken(self, rule, key, text):
        """Keep the first violation."""
        self.world.trace.note_readable_event(f"{rule} {key}: {text}")
        self.violations = self.violations or [Violation(rule=rule, key=key, text=text)]


class Balancers(GuardClients):
    """Ask every node whom to use, and send it a write."""

    MISSES_MAX = 5
    """Seconds in a row. Nodes need about three to notice a fault."""

    async def prepare(self):
        self._misses = defaultdict(dict)
        self._serving = defaultdict(dict)
        self._slow_seconds = set()

    async def step(self, second):
        if self.triggers.are_all_links_slow():
            self._slow_seconds.add(second)
        names = [name for name in self.world.names if self.world.machines[name].is_serving]
        larger_side = {*filter(self.triggers.is_in_majority, names)}
        path, line = f"/buckets/b/keys/k{second % KEYS}?timeout=4000", f"INCR k{second % KEYS}"

        async def passing(method, path, body=""):
            answers = await asyncio.gather(*(ask_http(one, method, path, body) for one in names))
            return {name for name, answer in zip(names, answers, strict=True) if answer.is_ok}

        async def replies(command):
            lines = await asyncio.gather(*(ask_redis(name, command) for name in names))
            return dict(zip(names, lines, strict=True))

        ready, for_http, for_redis, sentinels, stored, counted = await asyncio.gather(
            *(passing("GET", f"/ready{query}") for query in QUERIES),
            replies("SENTINEL get-master-addr-by-name dynamo"),
            passing("PUT", path, VALUE),
            replies(line),
        )
        counted = {name for name, lines in counted.items() if lines and lines[0][0] == ":"}
        masters = {lines[2] for lines in sentinels.values() if lines[:1] == ["*2"]}
        if stored:
            self._note("/ready?quorum=http", second, for_http, stored)
        # Plain `/ready` tells a rolling restart to wait for a rebuild or a new certificate.
        if stored and self.plan.trigger not in ("wipe", "certificate"):
            self._note("/ready", second, ready, stored)
        if counted & larger_side:
            if len(counted) == 1 and second in self._slow_seconds:
                counted |= larger_side  # only a key's coordinator is in time, so any node will do
            self._note("/ready?quorum=redis", second, for_redis, counted)
            self._note("Sentinel", second, masters if masters <= counted else set(), counted)

    def _note(self, check, second, named, serving):
        self.counts["checks of load balancers"] += 1
        miss = f"at {second} s it named {sorted(named)}, and {sorted(serving)} served"
        self._misses[check][second] = "" if named & serving else miss
        self._serving[check][second] = serving

    def _is_guaranteed(self, check, seconds):
        """Whether a working node had to be named in these seconds, each of which tried one key.

        The guarantee needs a node that serves most keys. If all links are slow, there may be none:
        a forwarded command times out, so each node serves only the keys that it coordinates.
        """
        if not self._slow_seconds.issuperset(seconds):
            return True
        served = Counter(node for second in seconds for node in self._serving[check][second])
        return 2 * max(served.values()) > len(seconds)

    async def judge(self):
        for check, by_second in self._misses.items():
            missed = []
            for second, miss in sorted(by_second.items()):
                missed = [*missed[-self.MISSES_MAX :], second] if miss else []
                if len(missed) > self.MISSES_MAX and self._is_guaranteed(check, missed):
                    first_miss = by_second[missed[0]]
                    self.broken("named", check, f"{first_miss}, and so on for {len(missed)} s")
                    break
        for name in self.world.names:
            answers = [await ask_http(name, "GET", f"/ready{query}") for query in QUERIES]
            answers.append(await ask_http(name, "PUT", "/buckets/b/keys/k?w=all&ttl_s=9", VALUE))
            reply = await ask_redis(name, "SET k v EX 9")
            if reply != ["+OK"] or not all(answer.is_ok for answer in answers):
                self.broken("recovers", name, f"{[answer.body for answer in answers]}, {reply}")


class SloppyWriters(GuardClients):
    """Write objects, data types and Redis keys with sloppy quorums."""

    async def step(self, second):
        kinds = ["put", "w=3", "add", "SET", "INCR"]
        if self.plan.trigger == "move":
            kinds += ["create"]
        await asyncio.gather(*map(self._write, kinds))

    async def _write(self, kind):
        node, key = self.rng.choice(self.world.names), f"k{self.rng.randrange(KEYS)}"
        began_s, w = self.world.loop.time(), 3 if kind == "w=3" else 2
        if kind == "add":
            path = f"/types/sloppysets/buckets/b/datatypes/{key}?timeout=10000"
            answer = await ask_http(node, "POST", path, '{"add": "x"}')
            is_stored = answer.is_ok
        elif kind == "create":
            path = f"/types/carts/buckets/new/keys/{began_s}?timeout=10000&sloppy_condition=true"
            answer = await ask_http(node, "PUT", path, VALUE, if_absent=True)
            is_stored = answer.is_ok
        elif kind.islower():
            path = f"/types/sloppy/buckets/b/keys/{key}?w={w}&timeout=10000"
            answer = await ask_http(node, "PUT", path, VALUE)
            is_stored = answer.is_ok
        else:
            line = f"SET s{key} {VALUE[:2000].encode().hex()}" if kind == "SET" else f"INCR {key}"
            answer = await ask_redis(node, f"SELECT {SLOPPY_DATABASE}", line)
            is_stored = len(answer) == 2 and answer[1][0] in "+:"
            if self.plan.trigger == "redial" and "request timed out" in "".join(answer):
                return  # four of its round trips outlast a Redis command's 4 s
        healthy = self.triggers.healthy_beside(node, began_s) - self._unaware_of_flushes()
        if node in healthy and len(healthy.intersection(self.triggers.storing)) >= w:
            self.counts["promised sloppy writes"] += 1
            if not is_stored:
                text = f"{kind} at {node}, {began_s:.3f} s, beside {sorted(healthy)}: {answer[-1:]}"
                self.broken("sloppy", key, text)

    def _unaware_of_flushes(self):
        """The wiped nodes that refuse writes, because they cannot reach two with intact disks."""
        plan = self.plan
        intact = {*self.triggers.storing} - {*plan.killed, *plan.victims}
        if plan.trigger != "wipe" or not plan.killed or len(intact) >= 2:
            return set()
        return {name for name in plan.victims if self.world.machines[name].starts > 1}


class Sessions(GuardClients):
    """Extend objects, sets and Redis strings, each through one node, and end their expiry last."""

    TTL_S = 10
    TEXT = VALUE[:1000].encode().hex()

    async def prepare(self):
        kinds = ("strict", "sloppy", "strictsets", "sloppysets", "redis")
        self._homes = {(kind, f"s{node}"): node for kind in kinds for node in self.world.names}
        self._kept, self._tokens = [], defaultdict(lambda: "new")
        if self.plan.trigger in ("wipe", "clock"):  # most disks or clocks may be wrong
            self._homes.clear()
        for kind, key in self._homes:
            assert await self._create(kind, key), (kind, key)

    async def run(self, is_over):
        await asyncio.gather(*(self._extend_until(is_over, *session) for session in self._homes))

    async def _extend_until(self, is_over, kind, key):
        now_s = self.world.loop.time
        due_s = now_s() + self.TTL_S - 2
        while True:
            began_s, is_last = now_s(), is_over()
            is_extended = await self._extend(kind, key, 10**6 if is_last else self.TTL_S)
            if not is_extended or now_s() > due_s:
                return
            if is_last:
                self._kept.append((kind, key))
                return
            due_s = began_s + self.TTL_S - 1
            await asyncio.sleep(self.TTL_S / 4)

    def _path(self, kind, key):
        return f"/types/{kind}/buckets/s/{'datatypes' if kind.endswith('sets') else 'keys'}/{key}"

    async def _ask(self, kind, key, method, rest, body=""):
        """With a session token, since a sloppy read could miss the last extension otherwise."""
        node, path = self._homes[kind, key], self._path(kind, key) + rest
        answer = await ask_http(node, method, path, body, session=self._tokens[kind, key])
        self._tokens[kind, key] = answer.session or self._tokens[kind, key]
        return answer

    async def _create(self, kind, key):
        if kind == "redis":
            line = f"SET {key} {self.TEXT} EX {self.TTL_S}"
            return await ask_redis(self._homes[kind, key], line) == ["+OK"]
        is_set, query = kind.endswith("sets"), f"?w=3&ttl_s={self.TTL_S}"
        method, body = ("POST", json.dumps({"add": self.TEXT})) if is_set else ("PUT", self.TEXT)
        return (await self._ask(kind, key, method, query, body)).is_ok

    async def _extend(self, kind, key, ttl_s):
        """Whether it was answered. A key that is missing now will be missing in the end too."""
        if kind == "redis":
            lines = await ask_redis(self._homes[kind, key], f"EXPIRE {key} {ttl_s}")
            return lines in ([":0"], [":1"])
        rest, body = ("", '{"add": "x"}') if kind.endswith("sets") else ("/touch", "")
        answer = await self._ask(kind, key, "POST", f"{rest}?pw=1&ttl_s={ttl_s}", body)
        return answer.is_ok or answer.status == 404

    async def judge(self):
        for kind, key in self._kept:
            self.counts["extended sessions"] += 1
            if kind == "redis":
                shown = "".join(await ask_redis("n1", f"GET {key}"))
            else:
                shown = (await ask_http("n1", "GET", f"{self._path(kind, key)}?r=3")).body
            if self.TEXT not in shown:
                self.broken("extended", f"{kind}/{key}", f"it shows {shown!r:.80}")


class Shoppers(GuardClients):
    """Write, delete and write a key through two nodes that reach none of its primaries."""

    async def step(self, second):
        triggers, began_s = self.triggers, self.world.loop.time()
        nodes = [node for node in self.plan.cut_off if node in triggers.storing]
        if len(nodes) != 2 or not triggers.healthy_beside(nodes[0], began_s).issuperset(nodes):
            return
        key, (one, other) = f"k{second}", self.rng.sample(nodes, 2)
        primaries = self.world.node(one).view.primaries(
            encode_key(Key(b"carts", b"b", key.encode()))
        )
        path = f"/types/carts/buckets/b/keys/{key}"
        answers = [
            await ask_http(one, "PUT", path, "deleted value"),
            await ask_http(other, "DELETE", path),
            await ask_http(one, "PUT", f"{path}?returnbody=true", "new value"),
        ]
        if not all(answer.is_ok for answer in answers):
            return
        is_alone = {*primaries}.isdisjoint(nodes)
        self.counts["writes without a primary"] += is_alone
        if {answer.is_from_stand_ins for answer in answers} != {is_alone}:
            self.broken("stand-ins", key, f"the primaries are {primaries}: {answers}")
        if "deleted value" in answers[-1].body:
            self.broken("stand-ins", key, f"the answer has a deleted value: {answers[-1]}")


CLIENTS = (Balancers, SloppyWriters, Sessions, Shoppers)
