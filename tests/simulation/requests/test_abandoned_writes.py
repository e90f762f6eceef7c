"""A write whose client has left replaces nothing that was written after it arrived."""

import asyncio
import json
import re
from contextlib import closing
from itertools import product
from uuid import UUID

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import HTTP_PORT, serve_clients
from chaos.simulation.links import LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Key
from tests.simulation.support.copies import primaries
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.late.keys import send
from tests.support.http_client import HttpClient

pytestmark = pytest.mark.simulation

OPTIONS = WorldOptions(nodes=5, partitions=8, weather=LatencyProfile(spike_share=0))
BUCKET = "/buckets/b"
PATH = f"{BUCKET}/keys/k"
SLOW_S = 0.3
SENT_S = 0.35
"""By this time a slow primary has sent the write to its peers, where it has not arrived yet."""
FORWARDED_S = 0.8
"""By this time a slow node has read the key and forwarded the write, which has not arrived yet."""
FIRST = "X-Dynamo-Attempt: 1"
TEXT = "Content-Type: text/plain"
JSON = "Content-Type: application/json"
WRITES = {
    "put": ("PUT", PATH, TEXT, "<late>"),
    "delete": ("DELETE", PATH, TEXT, ""),
    "bulk put": (
        "POST",
        f"{BUCKET}/bulk/put",
        JSON,
        json.dumps({"items": [{"key": "k", "value": "<late>"}]}),
    ),
    "bulk delete": ("POST", f"{BUCKET}/bulk/delete", JSON, json.dumps({"keys": ["k"]})),
}


def encode(method, path, header, body):
    head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{header}\r\n"
    return f"{head}Content-Length: {len(body)}\r\n\r\n{body}".encode()


class SlowNode:
    """A key, and a node whose messages to its peers can be delayed."""

    def __init__(self, world, *, is_primary):
        self._world = world
        holders = primaries(world.node("n1"), Key(b"default", b"b", b"k"))
        self._slow = holders[2] if is_primary else min({*world.names} - {*holders})
        self._other = holders[0]

    def delay(self, delay_s):
        for peer in self._world.names:
            if peer != self._slow:
                self._world.network.link(self._slow, peer).base_s = delay_s

    def stall(self, duration_s):
        self._world.pause(self._slow)
        self._world.loop.call_later(duration_s, self._world.resume, self._slow)

    def with_idempotency_key(self, method, path, header, body):
        key = UUID(int=self._world.node(self._slow).cluster_ms() << 80 | 7 << 76 | 2 << 62)
        return encode(method, path, f"{header}\r\nIdempotency-Key: {key}\r\n{FIRST}", body)

    async def connect(self):
        return HttpClient(*await asyncio.open_connection(self._slow, HTTP_PORT))

    async def write_elsewhere(self, method, body=b""):
        headers = {"If-Match": "*"} if method == "POST" else {}  # POST stands for an update
        response = await send(self._other, method, PATH, headers, body)
        assert response.status in (204, 404), response

    async def final_values(self):
        await asyncio.sleep(3 * SLOW_S)
        self.delay(0.001)
        await asyncio.sleep(3)
        response = await send(self._other, "GET", f"{PATH}?r=all")
        return re.findall(r"<(\w+)>", response.text)


def run(scenario, *, is_primary=True):
    async def main(world):
        serve_clients(world)
        await world.start_all()
        await asyncio.sleep(1)
        with application(world):
            return await scenario(SlowNode(world, is_primary=is_primary))

    return in_world(1, OPTIONS, main)


def values_after_abandoning(
    request, patience_s, later, *, exists=True, is_primary=True, resets=True
):
    """Send a request to the slow node, close the connection, and write through another node.

    Without `resets`, the close remains indistinguishable from a half-close, as behind a proxy.
    """

    async def scenario(node):
        if exists:
            await node.write_elsewhere("PUT", b"<first>")
        client = await node.connect()
        node.delay(SLOW_S)
        with closing(client.writer):
            client.writer.write(request)
            await asyncio.sleep(patience_s)
            (client.writer.close if resets else client.writer.write_eof)()
            await asyncio.sleep(0.01)
            await node.write_elsewhere(later, b"" if later == "DELETE" else b"<new>")
            return await node.final_values()

    return run(scenario, is_primary=is_primary)


@pytest.mark.parametrize(("write", "patience_s"), [*product(WRITES, (0, 0.15))])
@pytest.mark.parametrize("resets", [True, False])
def test_write_that_is_abandoned_during_its_read_spares_a_later_put(write, patience_s, resets):
    request = encode(*WRITES[write])
    assert values_after_abandoning(request, patience_s, "PUT", resets=resets) == ["new"]


@pytest.mark.parametrize(("patience_s", "exists"), [(0, True), (0.15, True), (0.15, False)])
def test_abandoned_put_does_not_undo_a_later_delete(patience_s, exists):
    request = encode(*WRITES["put"])
    assert values_after_abandoning(request, patience_s, "DELETE", exists=exists) == []


@pytest.mark.parametrize(("patience_s", "is_primary"), [(SENT_S, True), (FORWARDED_S, False)])
def test_put_that_is_abandoned_in_flight_does_not_supersede_a_later_update(patience_s, is_primary):
    request = encode(*WRITES["put"])
    assert "new" in values_after_abandoning(request, patience_s, "POST", is_primary=is_primary)


def values_after_overtaking(write, after_s, *, is_primary, is_half_closed=False, delay_s=SLOW_S):
    """Update the key while a client waits for its write at the slow node."""

    async def scenario(node):
        await node.write_elsewhere("PUT", b"<first>")
        client = await node.connect()
        node.delay(delay_s)
        with closing(client.writer):
            client.writer.write(encode(*WRITES[write]))
            if is_half_closed:
                client.writer.write_eof()
            await asyncio.sleep(after_s)
            await node.write_elsewhere("POST", b"<new>")
            status = (await client.hear()).status
        return status, await node.final_values()

    return run(scenario, is_primary=is_primary)


@pytest.mark.parametrize(("write", "values"), [("put", ["late"]), ("delete", [])])
@pytest.mark.parametrize(("after_s", "is_primary"), [(0.1, True), (0.1, False), (0.45, False)])
def test_awaited_write_supersedes_an_update_that_overtakes_it(write, values, after_s, is_primary):
    assert values_after_overtaking(write, after_s, is_primary=is_primary) == (204, values)


@pytest.mark.parametrize("is_primary", [False, True])
@pytest.mark.parametrize(
    ("delay_s", "after_s"), [*product([0.7], (0.1, 0.8, 1.4, 2.05, 2.6)), (1.2, 2.3)]
)
def test_long_delay_does_not_make_an_awaited_put_a_sibling(delay_s, after_s, is_primary):
    status, values = values_after_overtaking("put", after_s, is_primary=is_primary, delay_s=delay_s)
    assert (status, len(values)) == (204, 1)


@pytest.mark.parametrize("write", ["put", "delete"])
@pytest.mark.parametrize("after_s", [0.45, 0.7])
def test_overtaken_write_of_a_client_that_may_have_left_is_refused(write, after_s):
    outcome = values_after_overtaking(write, after_s, is_primary=False, is_half_closed=True)
    assert outcome == (503, ["new"])


def values_after_closing_during_a_stall(write, *, has_begun):
    async def scenario(node):
        await node.write_elsewhere("PUT", b"<first>")
        client = await node.connect()
        await asyncio.sleep(0.01)
        with closing(client.writer):
            if has_begun:
                node.delay(0.01)
                client.writer.write(encode(*WRITES[write]))
                await asyncio.sleep(0.005)
            node.stall(0.8)
            if not has_begun:
                client.writer.write(encode(*WRITES[write]))
        await asyncio.sleep(0.05)
        await node.write_elsewhere("PUT", b"<new>")
        return await node.final_values()

    return run(scenario)


@pytest.mark.parametrize(("write", "has_begun"), [*product(("put", "delete"), (False, True))])
def test_write_that_is_abandoned_during_a_stall_spares_a_later_put(write, has_begun):
    assert values_after_closing_during_a_stall(write, has_begun=has_begun) == ["new"]


@pytest.mark.parametrize(("after_s", "status"), [(0.05, 503), (0.15, 204)])
def test_half_close_counts_as_a_close_only_just_after_a_stall(after_s, status):
    async def scenario(node):
        await node.write_elsewhere("PUT", b"<first>")
        node.stall(0.8)
        await asyncio.sleep(0.8 + after_s)
        client = await node.connect()
        with closing(client.writer):
            client.writer.write(encode(*WRITES["put"]))
            client.writer.write_eof()
            return (await client.hear()).status

    assert run(scenario) == status


def test_pipelined_put_does_not_start_after_a_late_close():
    request = encode("GET", PATH, TEXT, "") + encode(*WRITES["put"])
    assert values_after_abandoning(request, 0.15, "PUT") == ["new"]


@pytest.mark.parametrize("write", ["put", "delete"])
def test_write_that_is_abandoned_while_it_is_forwarded_spares_a_later_put(write):
    request = encode(*WRITES[write])
    assert values_after_abandoning(request, FORWARDED_S, "PUT", is_primary=False) == ["new"]


@pytest.mark.parametrize(("write", "values"), [("put", ["late"]), ("delete", [])])
@pytest.mark.parametrize(("delay_s", "pause_s"), [(0.1, 0), (0.1, 0.1), (0.7, 0.1), (0.7, 1.1)])
@pytest.mark.parametrize("is_primary", [False, True])
def test_half_closed_client_is_served_over_slow_links(write, values, delay_s, pause_s, is_primary):
    async def scenario(node):
        await node.write_elsewhere("PUT", b"<first>")
        client = await node.connect()
        node.delay(delay_s)
        with closing(client.writer):
            client.writer.write(encode(*WRITES[write]))
            await asyncio.sleep(pause_s)
            client.writer.write_eof()
            assert (await client.hear()).status == 204
        return await node.final_values()

    assert run(scenario, is_primary=is_primary) == values


@pytest.mark.parametrize("write", WRITES)
def test_half_closed_write_spares_what_was_written_during_its_claim(write):
    async def scenario(node):
        await node.write_elsewhere("PUT", b"<first>")
        client = await node.connect()
        node.delay(SLOW_S)
        with closing(client.writer):
            client.writer.write(node.with_idempotency_key(*WRITES[write]))
            await asyncio.sleep(0.05)
            client.writer.write_eof()
            node.delay(0.001)
            await node.write_elsewhere("PUT", b"<new>")
            return await node.final_values()

    assert run(scenario) == ["new"]


@pytest.mark.parametrize("write", ["put", "delete"])
def test_half_closed_write_is_served_after_a_slow_claim(write):
    async def scenario(node):
        await node.write_elsewhere("PUT", b"<first>")
        client = await node.connect()
        node.delay(1.2)
        with closing(client.writer):
            client.writer.write(node.with_idempotency_key(*WRITES[write]))
            client.writer.write_eof()
            return (await client.hear()).status

    assert run(scenario) == 204


def test_abandoned_touch_does_not_expire_a_later_put():
    request = encode("POST", f"{PATH}/touch?ttl_s=1", TEXT, "")
    assert values_after_abandoning(request, 0.15, "PUT") == ["new"]


REMOVED_RULES = {
    "dynamo.api.freezes.FreezeGuard.has_just_stalled": (
        lambda _: False,
        lambda: values_after_closing_during_a_stall("put", has_begun=False),
        ["late"],
    ),
    "dynamo.node.requests.writes.put.PutSteps.mark_if_abandoned": (
        lambda *_: None,
        lambda: values_after_abandoning(encode(*WRITES["put"]), SENT_S, "POST"),
        ["late"],
    ),
    "dynamo.node.requests.writes.version_generator.require_no_conditional_write": (
        lambda *_: None,
        lambda: values_after_abandoning(
            encode(*WRITES["put"]), FORWARDED_S, "POST", is_primary=False
        ),
        ["late"],
    ),
    "dynamo.http.server.sender.ReplySender.probe": (
        lambda _: None,
        lambda: values_after_abandoning(encode(*WRITES["put"]), 0.15, "DELETE", exists=False),
        ["late"],
    ),
    "dynamo.node.requests.writes.put.require_no_later_write": (
        lambda *_: None,
        lambda: values_after_abandoning(encode(*WRITES["put"]), 0, "PUT", resets=False),
        ["late"],
    ),
    "dynamo.node.requests.writes.delete.require_no_later_write": (
        lambda *_: None,
        lambda: values_after_abandoning(encode(*WRITES["delete"]), 0, "PUT", resets=False),
        [],
    ),
    "dynamo.node.requests.writes.put.PutRequest.redate": (
        lambda *_: None,
        lambda: sorted(values_after_overtaking("put", 2.05, is_primary=False, delay_s=0.7)[1]),
        ["late", "new"],
    ),
    "dynamo.core.objects.late_writes.OVERTAKEN_MS_MIN": (
        60_000,
        lambda: values_after_abandoning(
            encode(*WRITES["put"]), FORWARDED_S, "PUT", is_primary=False
        ),
        ["late"],
    ),
}


@pytest.mark.parametrize("name", REMOVED_RULES)
def test_outcome_is_wrong_without_each_rule(monkeypatch, name):
    replacement, find_values, values = REMOVED_RULES[name]
    monkeypatch.setattr(name, replacement)
    assert find_values() == values
