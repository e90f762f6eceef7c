"""Rule 7 of `dynamo/core/objects/overwrites.py`, which needs more exact timing than a plan has."""

import asyncio
import json
from dataclasses import replace

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Key
from dynamo.node.updates.last_winners import LastConditionalWrites
from dynamo.rpc.messages.replicas import ForwardPut
from dynamo.rpc.peers import Peers
from tests.planted import update_bugs as bugs
from tests.planted.replacing import replaced
from tests.simulation.support.copies import primaries
from tests.simulation.support.one_object import split
from tests.simulation.support.scenario import in_world
from tests.simulation.swarm.conditions.http_ports import HttpPorts, path_of

pytestmark = pytest.mark.simulation

OPTIONS = WorldOptions(nodes=3, partitions=8, weather=LatencyProfile(spike_share=0))
KEY = Key(b"default", b"b", b"k")
PATH = f"{path_of(KEY)}/versions"
REPAIRS = ("hinted_handoff", "read_repair", "anti_entropy")
NOTICED_S = 3.0


async def interrupt_update_of_a_value_on_one_replica(world):
    """Returns the words in the key's final values."""

    async def append(node, word, query="", *, is_conditional=True):
        read = await ports.ask(node, "GET", f"{PATH}?{query}")
        document = json.loads(read.body)
        words = [entry["value"] for entry in document["values"]]
        body = json.dumps({"value": " ".join([*words, word]), "context": document["context"]})
        headers = {"If-Match": read.headers["etag"]} if is_conditional else {}
        return (await ports.ask(node, "PUT", f"{PATH}?{query}", headers, body.encode())).status

    def cut_off_before_sending(record):
        def cut_off(*arguments):
            record(*arguments)
            split(world, [first], Cut.DROP)

        return cut_off

    await world.start_all()
    ports = HttpPorts(world)
    first, second, _ = primaries(world.node("n1"), KEY)
    assert await append(first, "created", "w=all", is_conditional=False) == 200

    world.switch_repairs(dict.fromkeys(REPAIRS, False))
    split(world, [first], Cut.REFUSE)
    assert await append(first, "alone", "r=1&w=1&dw=1", is_conditional=False) == 200
    await asyncio.sleep(NOTICED_S)
    await world.heal_all()

    with replaced(LastConditionalWrites, "record", cut_off_before_sending):
        assert await append(first, "interrupted", "r=all") != 200
    await asyncio.sleep(NOTICED_S)
    assert await append(second, "later") == 200

    await world.heal_all()
    final = json.loads((await ports.ask(first, "GET", f"{PATH}?r=all&pr=all")).body)
    return {word for entry in final["values"] for word in entry["value"].split()}


def test_superseded_update_does_not_take_an_acknowledged_write_with_it():
    words = in_world(1, OPTIONS, interrupt_update_of_a_value_on_one_replica)
    assert words == {"created", "alone", "later"}


def test_acknowledged_write_is_lost_without_a_write_back():
    with bugs.update_replaces_write_that_no_majority_has():
        words = in_world(1, OPTIONS, interrupt_update_of_a_value_on_one_replica)
    assert words == {"created", "later"}


async def abandon_overwrite_at_a_frozen_coordinator(world):
    """Returns the key's final values."""
    await world.start_all()
    await asyncio.sleep(1)
    ports = HttpPorts(world)
    nodes = primaries(world.node("n1"), KEY)
    sender = next(name for name in world.names if name not in nodes)
    text = {"Content-Type": "text/plain"}
    first = await ports.ask(sender, "PUT", f"{path_of(KEY)}?w=3&returnbody=true", text, b"first")
    forwarded = asyncio.get_running_loop().create_future()

    def freezing(send):
        def freeze_and_send(peers, node, request, *arguments):
            if isinstance(request, ForwardPut) and not forwarded.done():
                world.pause(node)
                forwarded.set_result(node)
            send(peers, node, request, *arguments)

        return freeze_and_send

    with replaced(Peers, "send", freezing):
        overwrite = asyncio.create_task(ports.ask(sender, "PUT", path_of(KEY), text, b"overwrite"))
        coordinator = await forwarded
    world.crash(sender)  # so that no other coordinator gets the overwrite
    await overwrite
    world.loop.call_later(1.5, world.resume, coordinator)
    await asyncio.sleep(0.1)  # writes that arrive together may replace each other
    other = next(name for name in nodes if name != coordinator)
    for name in nodes:  # the overwrite must be the first request that the coordinator handles
        world.network.cut(name, coordinator, Cut.STALL)
    condition = text | {"If-Match": first.headers["etag"]}
    assert (await ports.ask(other, "PUT", path_of(KEY), condition, b"update")).status == 204
    assert world.machines[coordinator].is_paused
    await asyncio.sleep(1.5)
    await world.heal_all()
    reply = await ports.ask(other, "GET", f"{PATH}?r=all&pr=all")
    return {entry["value"] for entry in json.loads(reply.body)["values"]}


def test_overwrite_that_waited_at_a_frozen_coordinator_supersedes_no_update():
    options = replace(OPTIONS, nodes=4)
    assert "update" in in_world(1, options, abandon_overwrite_at_a_frozen_coordinator)
    with bugs.slowly_forwarded_overwrite_is_not_returned():
        assert in_world(1, options, abandon_overwrite_at_a_frozen_coordinator) == {"overwrite"}
