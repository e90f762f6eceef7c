"""Rule 7 of `dynamo/core/objects/overwrites.py`, which needs more exact timing than a plan has."""

import asyncio
import json

import pytest

from chaos.simulation.links import Cut, LatencyProfile
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Key
from dynamo.node.extensions.updates.last_winners import LastConditionalWrites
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
