"""Each cell of the table in docs/reference/promises.md is what a simulated cluster does."""

import asyncio
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import aiohttp
import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients
from chaos.simulation.links import Cut
from chaos.simulation.world import WorldOptions
from dynamo.core.ids import Bucket
from dynamo.settings.schema import ClusterConfig
from tests.simulation.support import guarantee_probes as probes
from tests.simulation.support.scenario import in_world
from tests.simulation.support.sides import split

pytestmark = pytest.mark.simulation

PAGE = Path(__file__).parents[3] / "docs/reference/promises.md"
OPTIONS = WorldOptions(nodes=5, cluster=ClusterConfig(bucket_types=probes.BUCKET_TYPES))
SMALL_SIDE, LARGE_SIDE = ("n1", "n2"), ("n3", "n4", "n5")
DETECTION_S = 6
RECOVERY_S = 8


@dataclass(frozen=True)
class Situation:
    """A column of the table, with the nodes of two clients and the condition on a key."""

    column: str
    near: str
    far: str
    fits: Callable[[list[str]], bool]


def on_side(column, side, primary_count):
    near, far = ("n1", "n3") if side == SMALL_SIDE else ("n3", "n1")
    return Situation(column, near, far, lambda nodes: len(set(nodes) & set(side)) == primary_count)


FAULTS = {
    "none": (lambda world: None, [Situation("Healthy", "n1", "n3", lambda nodes: True)]),
    "crash": (
        lambda world: world.crash("n5"),
        [Situation("One node down", "n1", "n3", lambda nodes: nodes[0] == "n5")],
    ),
    "partition": (
        lambda world: split(world, SMALL_SIDE, LARGE_SIDE, Cut.DROP),
        [
            on_side("Side with 2 primaries", LARGE_SIDE, 2),
            on_side("Side with 2 primaries", SMALL_SIDE, 2),
            on_side("Side with 1 primary", LARGE_SIDE, 1),
            on_side("Side with 1 primary", SMALL_SIDE, 1),
            on_side("Side with no primary", SMALL_SIDE, 0),
        ],
    ),
}


def documented_outcomes():
    """By row and column, the cells of the page's first table, without their links."""
    table = re.search(r"(^\|.*\n)+", PAGE.read_text(), re.M)[0]
    header, _, *rows = (
        [cell.strip() for cell in line.strip("|").split("|")]
        for line in re.sub(r"\[(.*?)\]\(.*?\)", r"\1", table).splitlines()
    )
    return {
        ((request, kind), column): cell
        for requests, kinds, *cells in rows
        for request in re.split(", | or ", requests.lower())
        for kind in re.split(", | or ", kinds.lower())
        for column, cell in zip(header[2:], cells, strict=True)
    }


async def observe(world, http, inject, situations):
    """Run every probe in each situation, all at once. Returns the row, column and outcome."""
    has_begun, has_ended = asyncio.Event(), asyncio.Event()
    stages, outcomes = [], []

    async def run(row, situation, stage, name):
        probe, make_key = probes.PROBES[row]
        trial = probes.Trial(
            world, http, name, situation.near, situation.far, situation.fits, stage
        )
        try:
            outcome = await probe(trial, make_key(trial))
        except Exception as error:
            error.add_note(f"{row}, {situation.column}, through {situation.near}")
            raise
        outcomes.append((row, situation, outcome))
        stage.is_prepared.set()
        stage.is_finished.set()

    async with asyncio.TaskGroup() as tasks:
        for row in probes.PROBES:
            for situation in situations:
                stages.append(probes.Stage(has_begun, has_ended))
                tasks.create_task(run(row, situation, stages[-1], f"cell{len(stages)}"))
        for stage in stages:
            await stage.is_prepared.wait()
        await asyncio.sleep(probes.DELIVERY_S)
        inject(world)
        await asyncio.sleep(DETECTION_S)
        has_begun.set()
        for stage in stages:
            await stage.is_finished.wait()
        world.network.heal_all()
        await world.start_all()
        await asyncio.sleep(RECOVERY_S)
        has_ended.set()
    return outcomes


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("fault", FAULTS)
def test_requests_have_the_documented_outcomes(fault, seed):
    async def scenario(world):
        serve_clients(world)
        await world.start_all()
        database = Bucket(b"redis", b"%d" % probes.MERGING)
        await world.call(
            "n1", lambda node: node.bucket_properties.change(database, probes.MERGING_PROPERTIES)
        )
        await asyncio.sleep(probes.DELIVERY_S)
        with application(world):
            async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as http:
                return await observe(world, http, *FAULTS[fault])

    documented = documented_outcomes()
    differences = [
        f"{row}, {situation.column}, through {situation.near}: observed {outcome}"
        for row, situation, outcome in in_world(seed, OPTIONS, scenario)
        if outcome != documented.get((row, situation.column))
    ]
    assert not differences, "\n".join(sorted(differences))


def test_every_cell_has_a_probe():
    columns = {situation.column for _, situations in FAULTS.values() for situation in situations}
    assert set(documented_outcomes()) == {(row, one) for row in probes.PROBES for one in columns}
