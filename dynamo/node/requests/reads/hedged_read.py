"""A read that asks only as many primaries as its quorum needs, the quickest ones.

It decides one case alone: all of them answer in their usual time, from complete copies, with the
same clock, and this counts as an answer (`notfound_ok`). In any other case it hands its answers to
a `Read`, which asks the remaining primaries at once and decides by its tally.

So it behaves like a read of all primaries whose other requests are slow, and has the same
guarantees. A peer that stalls costs its 95th percentile and one round trip to another.
"""

import asyncio

from dynamo.core.cluster.ring import Route
from dynamo.core.codec import clock_of, decode_siblings
from dynamo.core.ids import NodeId
from dynamo.core.needs import fewest, needs_of
from dynamo.core.quorum import ReadQuorum
from dynamo.core.receipts import Account
from dynamo.core.siblings import Siblings
from dynamo.errors import CodecError, DeadlineExceeded, DynamoError
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.replica.replica import Replica
from dynamo.node.requests.environment import Environment
from dynamo.node.requests.reads.get_batches import GetBatches
from dynamo.node.requests.reads.late_checks import LateChecks
from dynamo.node.requests.reads.latencies import Choice, Latencies
from dynamo.node.requests.reads.read import Read
from dynamo.node.requests.tracing import Replies, untraced_account
from dynamo.rpc.messages.replicas import Held


class Hedging:
    """Begins hedged reads, and has what they share."""

    def __init__(self, env: Environment, view: ClusterView, replica: Replica) -> None:
        self.env = env
        self._view = view
        self._replica = replica
        self._latencies = Latencies(env.me, self._zone_of)
        self._batches = GetBatches(env, self._latencies)
        self.checks = LateChecks(env, view, self._latencies)

    def begin(self, key: bytes, route: Route, quorum: ReadQuorum) -> "HedgedRead | None":
        """Begin a read, unless all nodes have to be asked.

        They have to with stand-ins, if the own copy does not count, and if machines are counted.
        """
        choice, epoch = self.choose(route, quorum), route.epoch
        if choice is None:
            return None
        read = HedgedRead(self, key, route, quorum, choice)
        source = choice.source
        if source != self.env.me:
            self._batches.ask(source, key, False, epoch, read)
        elif (state := self._replica.own_copy(key)) is not None:
            read.held(source, state, read.began_s)
        else:
            return None
        for node in choice.witnesses:
            self._batches.ask(node, key, True, epoch, read)
        return read

    def choose(self, route: Route, quorum: ReadQuorum) -> Choice | None:
        """The fewest and quickest primaries that meet a quorum; None if all have to be asked."""
        preference = route.preference
        enough = fewest(needs_of(quorum, route.slots, preference.sets, preference.machines))
        if enough is None or self.env.me in preference.newcomers:
            return None
        needed, among = enough
        if among is None:
            return self._latencies.choose(route.slots, needed)
        return self._latencies.choose_among(route.slots, needed, among)

    def _zone_of(self, node: NodeId) -> str:
        placement = self._view.ring.placement
        seat = None if placement is None else placement.members.get(node)
        return "" if seat is None else seat.zone


class HedgedRead:
    """One read and the answers to it.

    Attributes:
        began_s: by the stopwatch.
        done: as of a `Read`.
    """

    __slots__ = (
        "_answers",
        "_choice",
        "_hedging",
        "_key",
        "_of_all",
        "_quorum",
        "_route",
        "began_s",
        "done",
    )

    def __init__(
        self, hedging: Hedging, key: bytes, route: Route, quorum: ReadQuorum, choice: Choice
    ) -> None:
        self._hedging = hedging
        self._key = key
        self._route = route
        self._quorum = quorum
        self._choice = choice
        self._answers: dict[NodeId, tuple[bytes, float]] = {}
        self._of_all: Read | None = None
        self.began_s = hedging.env.stopwatch_s()
        self.done: asyncio.Future[Siblings] = hedging.env.loop.create_future()

    def held(self, node: NodeId, data: bytes, came_s: float) -> None:
        """The source holds this state, or a witness this clock."""
        if self._of_all is not None:
            self._of_all.on_reply(node, Held(data))
            return
        self._answers[node] = data, came_s
        counts = data or self._quorum.notfound_ok
        is_last = len(self._answers) > len(self._choice.witnesses)
        if not counts or (is_last and not self._answer_if_equal()):
            self._ask_all(needs_object=False)

    def _answer_if_equal(self) -> bool:
        answers, choice = self._answers, self._choice
        encoded = answers[choice.source][0]
        try:
            clock = clock_of(encoded)
            for node in choice.witnesses:
                if answers[node][0] != clock:
                    return False
            state = decode_siblings(encoded)
        except CodecError:
            return False
        if not self.done.done():
            self.done.set_result(state)
        for node in choice.spares:
            if node not in self._route.preference.newcomers:
                self._hedging.checks.expect(node, self._key, clock, self._quorum.n)
        return True

    def skipped(self, node: NodeId) -> None:
        """The node has to be asked for this key alone."""
        self._ask_all(needs_object=False).ask(node)

    def failed(self, node: NodeId, reply: DynamoError) -> None:
        """The node refused, or did not answer."""
        self._ask_all(needs_object=node == self._choice.source).on_reply(node, reply)

    def hedge(self) -> None:
        """A node takes longer than usual."""
        if self._of_all is None and self._choice.spares:
            self._hedging.env.counters.reads_hedged += 1
            self._ask_all(needs_object=self._choice.source not in self._answers)

    def _ask_all(self, *, needs_object: bool) -> Read:
        if self._of_all is None:
            source, _, spares = self._choice
            object_from = {source, *spares[:1]} if needs_object else {source}
            self._of_all = Read(self._hedging.env, self._key, self._route, self._quorum)
            self._of_all.take_over(self.done, self.began_s, object_from, self._answers, spares)
        return self._of_all

    def primaries(self) -> int:
        """The number of primaries that have answered from a complete copy of the partition."""
        return len(self._answers) if self._of_all is None else self._of_all.primaries()

    def is_unanimous(self) -> bool:
        """Whether all nodes that have answered hold the same."""
        return self._of_all is None or self._of_all.is_unanimous()

    def account(self) -> Account:
        """What the nodes have answered so far."""
        if self._of_all is not None:
            return self._of_all.account()
        source, witnesses, _ = self._choice
        replies: Replies = {**self._answers}
        if source in replies:
            state, came_s = self._answers[source]
            try:
                replies[source] = clock_of(state), came_s
            except CodecError as error:
                replies[source] = error, came_s
        slots = [(node, None) for node in (source, *witnesses)]
        return untraced_account(self._hedging.env.me, self.began_s, slots, {}, replies)

    def expire(self) -> None:
        """The deadline of the request has passed."""
        if not self.done.done():
            self.done.set_exception(DeadlineExceeded(definite=True))
