"""The clients of the light application and of the heavy job, which all use the same node.

rejected application   the application is never rejected for overload
half-close             a half-close right after a request withdraws a write only if that has to wait
                       noticeably for memory
"""

import asyncio
import itertools
import re

from chaos.simulation.world import until
from dynamo.api.fairness.delayed_writes import NOTICEABLE_DELAY_S
from dynamo.api.freezes import STALL_S
from dynamo.core.sizes import UNCHARGED_BYTES_MAX
from tests.simulation.support.checks import Violation
from tests.simulation.swarm.neighbours.protocols import PROTOCOL_CLASSES, Outcome
from tests.simulation.swarm.neighbours.writes import DELIVERY_S_MAX, Write

NODE = "n1"
RESPONSE_S_MAX = 90.0

SHAPES = {
    # job: (keys per request, value sizes in bytes)
    "small": (1, (10, 20_000)),
    "multi-key": (5, (10,)),
    "large": (1, (70_000, 270_000, 270_000)),
    "large multi-key": (2, (70_000, 270_000)),
    "stalled upload": (1, (20_000, 270_000)),
}

_CAUSED_BY_FAULT = re.compile("frozen|unsatisfied|outcome unknown|coordinating the write")
_DISCONNECTED = (ConnectionError, asyncio.IncompleteReadError)


class _Client:
    """Sends one request at a time, and reuses its connection if possible."""

    def __init__(self, world, name, protocol, seen):
        self.violations = []
        self._world = world
        self._name = name
        self._protocol = protocol
        self._seen = seen
        self._rng = world.rng(name)
        self._new_names = (f"{name}-{number}" for number in itertools.count())
        self._reader = None
        self._writer = None

    async def run(self, stop):
        """Send requests until `stop` is set. The connection stays open."""
        while not stop.is_set():
            await asyncio.sleep(self._rng.uniform(0, 0.05))
            if self._writer is None or self._writer.is_closing():
                connection = await asyncio.open_connection(NODE, self._protocol.port)
                self._reader, self._writer = connection
                await self._protocol.prepare(*connection)
            async with asyncio.timeout(RESPONSE_S_MAX):
                await self._send_request()

    def close(self):
        self._writer.close()

    async def _send_request(self):
        raise NotImplementedError

    async def _read_outcomes(self, count):
        try:
            return await self._protocol.read_outcomes(self._reader, self._writer, count)
        except _DISCONNECTED:
            self._writer.transport.abort()
            return [Outcome("disconnected")] * count

    def _report(self, rule, text):
        text = f"at {self._world.loop.time():.3f} s: {text}"
        self.violations.append(Violation(rule=rule, key=self._name, text=text))


class ApplicationClient(_Client):
    """Reads and writes small values in its own bucket."""

    def __init__(self, world, protocol, plan, seen):
        super().__init__(world, f"{protocol}-application", PROTOCOL_CLASSES[protocol]("1"), seen)
        self._has_faults = plan.has_faults

    async def _send_request(self):
        operation, value = self._rng.choice((("get", ""), ("get", ""), ("put", "x")))
        self._writer.write(self._protocol.encode(operation, [next(self._new_names)], value))
        (outcome,) = await self._read_outcomes(1)
        self._seen["application requests"] += 1
        is_excused = self._has_faults and _CAUSED_BY_FAULT.search(outcome.error)
        if outcome.error and not is_excused:
            self._report("rejected application", outcome.error)


class JobClient(_Client):
    """Stores new keys, reads or deletes some of them, and abandons some of its requests."""

    def __init__(self, world, number, plan, checker, seen):
        protocol = plan.protocols[number % len(plan.protocols)]
        super().__init__(world, f"{protocol}{number}", PROTOCOL_CLASSES[protocol]("0"), seen)
        self._job = self._rng.choice(plan.jobs)
        self._endings = plan.endings
        self._checker = checker
        self._stored_names = []

    async def _send_request(self):
        operation, names, value = self._draw_request()
        ending = self._rng.choice(self._endings) if self._rng.random() < 0.5 else "wait"
        patience_s = self._rng.choice((0.03, 0.12, 0.3))
        limits_s = {}
        writes = [
            Write(
                name=name,
                operation=operation,
                description=f"{self._job}, {len(value)} bytes, {ending}",
                sent_s=self._world.loop.time(),
                limits_s=limits_s,
            )
            for name in names
        ]
        if operation != "get":
            for write in writes:
                self._checker.add(self._protocol.key(write.name), write)
        options = self._time_limit_options(ending, patience_s)
        if "deadline_ms" in options:
            limits_s["deadline"] = self._world.loop.time() + patience_s
        data = self._protocol.encode(operation, names, value, **options)
        sending = asyncio.create_task(self._send(data, ending, patience_s, limits_s))
        outcomes = await self._read_outcomes(len(names))
        if sending.done():
            sending.result()
        sending.cancel()
        has_failed = any(outcome.error for outcome in outcomes)
        if ending.endswith("half-close") or (has_failed and self._job == "stalled upload"):
            self.close()
        for write, outcome in zip(writes, outcomes, strict=True):
            write.outcome = outcome
            self._seen[f"job {operation} {'failed' if outcome.error else 'ok'}"] += 1
            if ending == "half-close" and "while the write was queued" in outcome.error:
                self._check_rejected_half_close(write)
        self._stored_names = names if operation == "put" and not has_failed else []
        if has_failed:
            await asyncio.sleep(0.1)

    def _check_rejected_half_close(self, write):
        """Only a node that has just stalled cannot tell when the input ended."""
        may_wait_for_memory = max(SHAPES[self._job][1]) > UNCHARGED_BYTES_MAX
        if may_wait_for_memory and self._world.loop.time() - write.sent_s > NOTICEABLE_DELAY_S:
            return
        if self._world.machines[NODE].thawed_s + STALL_S < write.sent_s:
            self._report("half-close", write)

    def _draw_request(self):
        if self._stored_names and self._rng.random() < 0.6:
            return self._rng.choice(("get", "delete", "delete")), self._stored_names, ""
        count, sizes = SHAPES[self._job]
        return "put", list(itertools.islice(self._new_names, count)), "x" * self._rng.choice(sizes)

    def _time_limit_options(self, ending, patience_s):
        patience_ms = int(patience_s * 1000)
        if self._protocol.has_time_limits and ending == "timeout":
            return {"timeout_ms": patience_ms}
        if self._protocol.has_time_limits and ending == "deadline":
            return {"deadline_ms": self._world.node(NODE).cluster_ms() + patience_ms}
        return {}

    async def _send(self, data, ending, patience_s, limits_s):
        """Send a request, and give up on it unless the response cancels this task first."""
        transport = self._writer.transport
        clock_s = self._world.loop.time
        if self._job == "stalled upload":
            transport.write(data[:-5])
            data = data[-5:]
            await asyncio.sleep(self._rng.choice((0.1, 0.1, 0.5, 4.0)))
            if ending == "close" and self._rng.random() < 0.5:
                limits_s["abandoned write"] = clock_s()
                transport.close()
                return
        transport.write(data)
        if ending == "half-close":
            transport.write_eof()
        elif ending == "reset":
            await asyncio.sleep(patience_s)
            limits_s["abandoned write"] = clock_s()
            transport.abort()
        elif ending == "timeout" and self._protocol.has_time_limits:
            await self._wait_until_received()
            limits_s["timeout"] = clock_s() + patience_s
        elif ending in ("close", "late half-close"):
            # An end of input that directly follows the request would be an ordinary half-close.
            await self._wait_until_received()
            await asyncio.sleep(patience_s)
            limits_s["abandoned write"] = clock_s()
            if ending == "close":
                transport.close()
            else:
                transport.write_eof()

    async def _wait_until_received(self):
        pipe = self._writer.transport.outgoing
        machine = self._world.machines[NODE]

        def is_received():
            return not pipe.bytes_under_way and not machine.is_paused and pipe.receiver.is_reading()

        await until(is_received, within_s=RESPONSE_S_MAX)
        await asyncio.sleep(DELIVERY_S_MAX)
