"""Publishers and subscribers for swarm simulations, and the invariants for message delivery.

arrives     a message reaches each confirmed subscription, if the two nodes are connected
once        a message arrives at most once and in its publisher's order, regardless of failures
subscribed  it arrives only between the confirmations of a matching subscribe and its unsubscribe
late        it never arrives long after the reply to its PUBLISH
refused     it never arrives if its command, MULTI or script returned an error
count       PUBLISH counts every subscription that it must reach, and no others in a healthy cluster
"""

import asyncio
import math
from contextlib import suppress
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from functools import partial
from itertools import count

from chaos.simulation.process import ProcessDied
from dynamo.core.ids import Key
from dynamo.rpc.handshake import HANDSHAKE_S_MAX
from tests.simulation.support.redis_clients import Error
from tests.simulation.support.service import ANY, HEALTHY, SETTLED_S
from tests.simulation.support.sockets import RedisSocket
from tests.simulation.swarm.features.clients import FeatureClients

CHANNELS = ("a1", "a2", "b1")
TOPICS = (*CHANNELS, "a*", "*1")
DATABASE = 9
LATE_S = 4.0
"""A SUBSCRIBE holds the messages of its connection back for up to 3 s."""

_PUBLISH = "local n = redis.call('publish', ARGV[1], ARGV[2])"
_FORMS = {
    "PUBLISH": lambda *sent: [("PUBLISH", *sent)],
    "MULTI": lambda *sent: [("MULTI",), ("PUBLISH", *sent), ("INCR", "n"), ("EXEC",)],
    "no key": lambda *sent: [("EVAL", f"{_PUBLISH} return n", 0, *sent)],
    "script": lambda *sent: [
        ("EVAL", f"{_PUBLISH} redis.call('incr','n') return n", 1, "n", *sent)
    ],
    "failing": lambda *sent: [("EVAL", f"{_PUBLISH} error('no')", 1, "n", *sent)],
}


@dataclass(eq=False)
class _Subscription:
    socket: RedisSocket
    topic: str
    confirmed_s: float = math.inf
    is_ending: bool = False
    ended_s: float = math.inf
    heard_until_s: float = math.inf
    last: dict = field(default_factory=dict)  # the number of each publisher's last message


@dataclass
class _Sent:
    socket: RedisSocket
    channel: str
    form: str
    began_s: float
    answered_s: float = math.inf
    refusal: str = ""
    owed: list = field(default_factory=list)
    reached: list = field(default_factory=list)


class PubSubClients(FeatureClients):
    """Two publishers and three subscribers, which move from node to node."""

    def __init__(self, world, plan):
        super().__init__(world, plan)
        self.keys.append(Key(b"redis", b"%d" % DATABASE, b"n"))
        self._now_s, self._numbers = world.loop.time, count()
        self._sent, self._subscriptions = {}, []

    @classmethod
    def adapt(cls, plan, rng):
        settings = replace(plan.options.settings, redis_port=6379)
        return replace(plan, options=replace(plan.options, settings=settings))

    async def run(self, until_s):
        visits = [self._publisher] * 2 + [self._subscriber] * 3
        with suppress(TimeoutError):  # a frozen node answers nobody
            async with asyncio.timeout_at(until_s), asyncio.TaskGroup() as group:
                for visit in visits:
                    group.create_task(self.repeat(partial(self._visit, visit), until_s, 0.2))

    async def judge(self):
        await self._visit(self._subscriber)  # all is well, so some messages are owed in any world
        await asyncio.sleep(LATE_S)
        for number, sent in self._sent.items():
            if sent.refusal and sent.reached:
                self.broken("refused", sent.channel, f"{number} arrived despite {sent.refusal}")
            for one in sent.owed:
                if one not in sent.reached and one.heard_until_s > sent.answered_s:
                    text = f"{number} of {sent.socket.node} missed {one.topic} at {one.socket.node}"
                    self.broken("arrives", sent.channel, text)
            self.counts["messages owed"] += len(sent.owed)
            self.counts["messages arrived"] += len(sent.reached)

    async def _visit(self, work):
        socket = RedisSocket(self.world, self.rng.choice(self.world.names))
        try:
            with suppress(ProcessDied):
                await socket.ask("SELECT", DATABASE)
                await work(socket)
        finally:
            socket.close()

    # -- subscribers -----------------------------------------------------------------------------

    async def _subscriber(self, socket):
        held, answered_s = {}, self._now_s()
        socket.on_push = partial(self._on_push, held)
        try:
            for topic in self.rng.choices(TOPICS, k=12):
                await self._toggle(socket, held, topic)
                answered_s = self._now_s()
                await self._visit(self._publish)  # at once, before any news could spread
                await asyncio.sleep(self.rng.expovariate(1.0))
            while held:
                await self._toggle(socket, held, min(held))
        finally:
            for one in held.values():  # what came after the last reply may have been held back
                one.is_ending, one.heard_until_s = True, answered_s

    async def _toggle(self, socket, held, topic):
        kind, began_s = "P" * ("*" in topic), self._now_s()
        if topic in held:
            held[topic].is_ending = True
            await socket.ask(f"{kind}UNSUBSCRIBE", topic)
            return
        held[topic] = _Subscription(socket, topic)
        self._subscriptions.append(held[topic])
        reply = await socket.ask(f"{kind}SUBSCRIBE", topic)
        if failure := isinstance(reply, Error) and reply:
            self._subscriptions.remove(held.pop(topic))
        self.world.service.note("SUBSCRIBE", socket.node, began_s, failure, spare=ANY)

    def _on_push(self, held, push):
        kind, one, now_s = push[0].removeprefix("p"), held.get(push[1]), self._now_s()
        self.world.trace.note_readable_event(f"{push} at {one and one.socket.node}")
        if kind == "subscribe":
            one.confirmed_s = now_s
        elif kind == "unsubscribe":
            held.pop(one.topic).ended_s = now_s
        elif one is None or one.confirmed_s > now_s or not fnmatchcase(push[-2], one.topic):
            self.broken("subscribed", push[-2], f"{push} came outside of its subscription")
        else:
            self._on_message(one, int(push[-1]))

    def _on_message(self, one, number):
        sent, node = self._sent[number], one.socket.node
        if number <= (last := one.last.get(sent.socket, -1)):
            self.broken("once", sent.channel, f"{number} came after {last} at {node}")
        if self._now_s() > max(sent.answered_s, self.world.machines[node].thawed_s) + LATE_S:
            self.broken("late", sent.channel, f"{number} was answered at {sent.answered_s:.3f}")
        one.last[sent.socket] = number
        sent.reached.append(one)

    # -- publishers ------------------------------------------------------------------------------

    async def _publisher(self, socket):
        for _ in range(10):
            await self._publish(socket, self.rng.choice((["PUBLISH"], [*_FORMS])))
            await asyncio.sleep(self.rng.expovariate(2.0))

    async def _publish(self, socket, forms=("PUBLISH",)):
        commands, by_reply = [], {}
        for form in self.rng.choices(forms, k=self.rng.randint(1, 4)):
            sent = _Sent(socket, self.rng.choice(CHANNELS), form, self._now_s())
            self._sent[number := next(self._numbers)] = sent
            commands += _FORMS[form](sent.channel, number)
            by_reply[len(commands) - 1] = sent
        replies = await socket.pipeline(*commands)
        self.world.trace.note_readable_event(
            f"messages up to {number} at {socket.node}: {replies!s:.300}"
        )
        for at, sent in by_reply.items():
            self._answered(sent, replies[at][0] if isinstance(replies[at], list) else replies[at])
        if len(forms) == 1:
            self.world.service.note("PUBLISH", socket.node, sent.began_s, sent.refusal, spare=ANY)

    def _answered(self, sent, reply):
        sent.answered_s = self._now_s()
        if isinstance(reply, Error):
            sent.refusal = reply
            return
        possible = [
            one
            for one in self._subscriptions
            if one.ended_s >= sent.began_s
            and one.socket.process.alive
            and fnmatchcase(sent.channel, one.topic)
        ]
        sent.owed = [
            one
            for one in possible
            if one.confirmed_s <= sent.began_s
            and not one.is_ending
            and self._were_connected({sent.socket.node, one.socket.node}, sent.began_s)
        ]
        is_healthy = self.world.service.state(sent.socket.node, sent.began_s, ANY) == HEALTHY
        least = len(sent.owed) if is_healthy or sent.form != "script" else 0  # its primary counts
        if not least <= reply <= (len(possible) if is_healthy else math.inf):
            text = f"{sent.socket.node} counts {reply}, not {least} to {len(possible)}"
            self.broken("count", sent.channel, f"{text}, at {sent.began_s:.3f}")

    def _were_connected(self, nodes, since_s):
        """Faults of other nodes excuse nothing."""
        machines = [self.world.machines[node] for node in nodes]
        links = self.world.network.links_among(nodes)
        return len(nodes) == 1 or (
            all(one.is_serving and not one.is_paused for one in machines)
            and not any(link.cut for link in links)
            and all(one.changed_s < since_s - SETTLED_S for one in (*machines, *links))
            and not self._cannot_reconnect(nodes, links)
        )

    def _cannot_reconnect(self, nodes, links):
        """Whether two nodes have lost each other, and their link is too slow for a handshake."""
        one, other = nodes
        is_lost = (
            other not in self.world.node(one).view.reachable
            or one not in self.world.node(other).view.reachable
        )
        round_trip_s = sum(link.base_s for link in links if link.source != link.target)
        return is_lost and 2 * round_trip_s > HANDSHAKE_S_MAX
