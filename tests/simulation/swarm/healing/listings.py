"""The invariant of complete listings: a listing, count or query has every acknowledged key.

Otherwise it fails, or is marked as partial if it has `allow_partial`. This is checked all the time:
during a fault, at the moment when it ends, and while its hints are pending. It may not fail if
all nodes respond, even if full disks keep hints from being delivered.
"""

import asyncio
import json

from tests.simulation.support.checks import Violation

TYPE = "/types/siblings"
BUCKET = f"{TYPE}/buckets/listed"
KEYS_PER_FAULT = 12
PAUSE_S_MAX = 1.0

_HEADERS = {"Content-Type": "text/plain", "X-Riak-Index-state_bin": "new"}
_PATHS = (
    f"{BUCKET}/keys?keys=true",
    f"{BUCKET}/keys?keys=true&prefix=k",
    f"{BUCKET}/keys?keys=true&sloppy_quorum=false",
    f"{BUCKET}/index/state_bin/new?max_results=all",
    f"{BUCKET}/count?",
    f"{TYPE}/buckets?buckets=true",
)


class ListingCheck:
    """Creates keys and buckets during faults, and lists them through any node."""

    def __init__(self, world, ports, seen):
        self._world = world
        self._ports = ports
        self._seen = seen
        self._rng = world.rng("listings")
        self._sent_count = 0
        self._keys = set()
        self._buckets = set()
        self.violations = []

    async def write(self, nodes, duration_s):
        """Create keys through `nodes`, at random times within `duration_s`."""

        async def put(path, name, acknowledged):
            await asyncio.sleep(self._rng.uniform(0, duration_s))
            reply = await self._ports.ask(self._rng.choice(nodes), "PUT", path, _HEADERS, b"x")
            if reply.status == 204:
                acknowledged.add(name)

        names = [f"k{self._sent_count + at}" for at in range(KEYS_PER_FAULT)]
        self._sent_count += KEYS_PER_FAULT
        await asyncio.gather(
            *(put(f"{BUCKET}/keys/{name}", name, self._keys) for name in names),
            *(put(f"{TYPE}/buckets/{name}/keys/k", name, self._buckets) for name in names[:4]),
        )

    async def run(self):
        """Send listings until cancelled. None waits for the previous one."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                await asyncio.sleep(self._rng.uniform(0, PAUSE_S_MAX))
                path = self._rng.choice(_PATHS) + self._rng.choice(("", "&allow_partial=true"))
                tasks.create_task(self._check(self._rng.choice(self._world.names), path))

    async def check_after_handoff(self):
        """In a healthy cluster without hints, every kind of listing succeeds."""
        for path in _PATHS:
            if not await self._check(self._rng.choice(self._world.names), path):
                self._report("failed listing", path)

    async def check_with_full_disks(self):
        """Listings succeed while several nodes refuse their hints, unless they are strict."""
        names = [node.view.me for node in self._world.running_nodes()]
        full = self._rng.sample(names, min(self._rng.choice((2, 3)), len(names) - 2))
        for name in full:
            self._world.machines[name].disk.full = True
        await self.write(names, PAUSE_S_MAX)
        for path in (*_PATHS, f"{BUCKET}/bulk/range?index=state_bin&start=new"):
            is_complete = await self._check(self._rng.choice(names), path)
            if not is_complete and "sloppy_quorum=false" not in path:
                self._report("failed listing", f"{path}, with full disks on {full}")
        for name in full:
            self._world.machines[name].disk.full = False

    async def _check(self, node, path):
        """Returns whether the result was presented as complete."""
        expected = set(self._buckets if "buckets=" in path else self._keys)
        reply = await self._ports.ask(node, "GET", path)
        if reply.status != 200:
            self._seen["listings: failed"] += 1
            if reply.status not in (0, 503):
                self._report("failed listing", f"{path} at {node}: {reply.status} {reply.body}")
            return False
        document = json.loads(reply.body)
        if document.pop("partial", False) and "allow_partial" in path:
            self._seen["listings: partial"] += 1
            return False
        self._seen["listings: complete"] += 1
        if "/range" in path:
            result = [row["key"] for row in document["results"] if "error" not in row]
        else:
            [result] = document.values()
        is_complete = result >= len(expected) if "/count" in path else expected <= set(result)
        if not is_complete:
            self._report(
                "incomplete listing", f"{path} at {node}: {result}, not {sorted(expected)}"
            )
        return True

    def _report(self, rule, text):
        text = f"at {self._world.loop.time():.3f} s: {text}"
        self.violations.append(Violation(rule=rule, key="*", text=text))
