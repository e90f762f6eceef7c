"""Failover when endpoints reject, fail or do not respond, on virtual time."""

import asyncio
from dataclasses import dataclass, field

import pytest

from chaos.simulation.loop import VirtualLoop, simulate
from dynamo.client.errors import Lost, Unavailable, Unreachable
from dynamo.client.network.endpoints import EndpointSelector
from dynamo.client.network.failover import Failover
from dynamo.client.requests import ClientRequest, EndpointAttempt
from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError, QuorumError

pytestmark = pytest.mark.core

READ = ClientRequest(method="GET", path="/")
WRITE = ClientRequest(method="PUT", path="/")
IDEMPOTENT = ClientRequest(method="PUT", path="/", is_idempotent=True)

REFUSED = Unreachable("refused")
UNSATISFIED = QuorumError("R", needed=2, got=1, definite=True)
LONGER_S_MAX = 1.0


@dataclass
class Node:
    """Answers after `takes_s`, with `error` if it has one; says nothing at all while silent."""

    takes_s: float = 0.0
    error: DynamoError | None = None
    silent: bool = False
    asked: int = 0
    pinged: int = 0

    async def answer(self, attempt: EndpointAttempt) -> str:
        self.asked += 1
        try:
            async with asyncio.timeout(attempt.answer_s):
                await asyncio.sleep(self.takes_s if not self.silent else 1e6)
        except TimeoutError:
            raise DeadlineExceeded(f"no answer from {attempt.url}") from None
        if self.error is not None:
            raise self.error
        return attempt.url

    async def ping(self) -> bool:
        self.pinged += 1
        await asyncio.sleep(1e6 if self.silent else 0.001)
        return not isinstance(self.error, Unreachable)


@dataclass
class Cluster:
    nodes: dict[str, Node]
    timeout_s: float = 10.0
    rest_s: float = 2.0
    failover: Failover = field(init=False)

    def __post_init__(self) -> None:
        endpoints = EndpointSelector(list(self.nodes), rest_s=self.rest_s)
        self.failover = Failover(endpoints, lambda url: self.nodes[url].ping())

    async def ask(self, request: ClientRequest) -> tuple[str, float]:
        """Who answered, and after how many seconds."""
        start_s = asyncio.get_running_loop().time()
        url = await self.failover.send_with_failover(
            request,
            start_s + self.timeout_s,
            lambda attempt: self.nodes[attempt.url].answer(attempt),
        )
        return url, asyncio.get_running_loop().time() - start_s


def cluster(*nodes: Node) -> Cluster:
    return Cluster({f"http://n{number}:1": node for number, node in enumerate(nodes, start=1)})


@pytest.mark.parametrize("request_", [READ, WRITE, IDEMPOTENT], ids=["read", "write", "idempotent"])
@pytest.mark.parametrize("silent", [1, 4])
def test_unresponsive_endpoints_add_less_than_one_second(
    request_: ClientRequest, silent: int
) -> None:
    async def main(loop: VirtualLoop) -> None:
        there = cluster(*(Node(silent=True) for _ in range(silent)), Node())
        for _ in range(3):
            url, took_s = await there.ask(request_)
            assert url == f"http://n{silent + 1}:1"
            assert took_s < LONGER_S_MAX

    simulate(main)


def test_read_retries_recovered_endpoint_if_last_endpoint_hangs() -> None:
    async def main(loop: VirtualLoop) -> None:
        overloaded = Node(silent=True)
        loop.call_later(1.5, setattr, overloaded, "silent", False)
        url, took_s = await cluster(overloaded, Node(silent=True)).ask(READ)
        assert url == "http://n1:1"
        assert took_s < 5

    simulate(main)


def test_unresponsive_endpoint_is_probed_in_background() -> None:
    async def main(loop: VirtualLoop) -> None:
        deaf = Node(silent=True)
        there = cluster(deaf, Node())
        await there.ask(READ)
        for _ in range(100):
            await asyncio.sleep(0.5)
            assert (await there.ask(READ))[1] == 0.0
        assert deaf.asked == 1

        deaf.silent = False
        answered = set()
        for _ in range(10):
            await asyncio.sleep(0.5)
            url, took_s = await there.ask(READ)
            answered.add(url)
            assert took_s == 0.0
        assert len(answered) == 2

    simulate(main)


def test_read_does_not_fail_over_from_slow_but_responsive_endpoint() -> None:
    async def main(loop: VirtualLoop) -> None:
        slow, other = Node(takes_s=4.0), Node()
        assert await cluster(slow, other).ask(READ) == ("http://n1:1", 4.0)
        assert (slow.asked, other.asked) == (1, 0)

    simulate(main)


def test_read_fails_over_if_endpoint_stops_responding() -> None:
    async def main(loop: VirtualLoop) -> None:
        slow = Node(takes_s=4.0)
        there = cluster(slow, Node())
        reading = asyncio.create_task(there.ask(READ))
        await asyncio.sleep(2.0)
        slow.silent = True
        url, took_s = await reading
        assert url == "http://n2:1"
        assert took_s < 2.0 + 2 * LONGER_S_MAX

    simulate(main)


def test_sent_write_does_not_fail_over() -> None:
    async def main(loop: VirtualLoop) -> None:
        lost = Lost("ended", definite=False)
        failing, other = Node(error=lost), Node()
        with pytest.raises(Lost):
            await cluster(failing, other).ask(WRITE)
        assert other.asked == 0

    simulate(main)


def test_last_endpoint_gets_remaining_time() -> None:
    async def main(loop: VirtualLoop) -> None:
        paused = [Node(silent=True), Node(takes_s=8.0)]
        there = cluster(*paused)
        assert (await there.ask(READ))[0] == "http://n2:1"

    simulate(main)


def test_concurrent_requests_share_one_ping() -> None:
    async def main(loop: VirtualLoop) -> None:
        deaf = Node(silent=True)
        there = cluster(deaf, Node())
        await asyncio.gather(*(there.ask(READ) for _ in range(100)))
        assert deaf.pinged == 1

    simulate(main)


def test_single_endpoint_is_never_pinged() -> None:
    async def main(loop: VirtualLoop) -> None:
        alone = Node(error=UNSATISFIED)
        there = cluster(alone)
        for request in (READ, WRITE):
            with pytest.raises(QuorumError):
                await there.ask(request)
            await asyncio.sleep(10.0)
        assert (alone.asked, alone.pinged) == (2, 0)

    simulate(main)


@pytest.mark.parametrize(
    "errors",
    [
        (UNSATISFIED, REFUSED, REFUSED),
        (REFUSED, UNSATISFIED, REFUSED),
        (REFUSED, Unavailable(503, "joining", acks=None, definite=True), UNSATISFIED),
        (UNSATISFIED, Unavailable(503, "joining", acks=None, definite=True), REFUSED),
    ],
)
def test_most_informative_error_is_raised(errors: tuple[DynamoError, ...]) -> None:
    async def main(loop: VirtualLoop) -> None:
        with pytest.raises(QuorumError) as caught:
            await cluster(*(Node(error=error) for error in errors)).ask(READ)
        others = [str(error) for error in errors if error is not UNSATISFIED]
        assert caught.value.__notes__[-2:] == others

    simulate(main)


def test_node_error_is_not_delayed_by_unresponsive_endpoints() -> None:
    async def main(loop: VirtualLoop) -> None:
        there = cluster(Node(error=UNSATISFIED), Node(silent=True), Node(silent=True))
        for request in (READ, WRITE, READ):
            start_s = loop.time()
            with pytest.raises(QuorumError):
                await there.ask(request)
            assert loop.time() - start_s < LONGER_S_MAX

    simulate(main)


def test_unknown_outcome_takes_precedence_over_other_errors() -> None:
    async def main(loop: VirtualLoop) -> None:
        lost = Lost("ended", definite=False)
        with pytest.raises(Lost):
            await cluster(Node(error=lost), Node(error=UNSATISFIED)).ask(IDEMPOTENT)

    simulate(main)


def test_bad_request_does_not_fail_over() -> None:
    async def main(loop: VirtualLoop) -> None:
        other = Node()
        with pytest.raises(BadRequest):
            await cluster(Node(error=BadRequest("no")), other).ask(READ)
        assert other.asked == 0

    simulate(main)


def test_close_cancels_background_tasks() -> None:
    async def main(loop: VirtualLoop) -> None:
        there = cluster(Node(silent=True), Node())
        waiting = asyncio.create_task(there.ask(READ))
        await asyncio.sleep(0.5)
        await there.failover.close()
        assert (await waiting)[0] == "http://n2:1"
        assert asyncio.all_tasks() == {asyncio.current_task()}

    simulate(main)
