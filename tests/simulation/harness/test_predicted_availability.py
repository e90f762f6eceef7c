"""The lab's availability prediction matches simulated nodes for every request."""

import asyncio
import random
from itertools import permutations

import pytest

from chaos.checkers.predictions.availability import (
    READ,
    WRITE,
    can_be_answered,
    reachability_with_cuts,
)
from chaos.checkers.recordings.modes import ConsistencyMode
from chaos.checkers.recordings.recording import KeyPlacement
from chaos.simulation.links import Cut
from chaos.simulation.world import World, WorldOptions
from dynamo.core.ids import Key, encode_key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.errors import RequestError
from tests.simulation.support.asking import get, key_of, put
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

NOTICED_S = 5.0
MODES = [ConsistencyMode(r=q, w=q, sloppy=sloppy) for q in (1, 2, 3) for sloppy in (False, True)]
MODES += [ConsistencyMode(r=2, w=2, sloppy=True, pr=q, pw=q) for q in (1, 2)]


def _placement(world: World, key: Key) -> KeyPlacement:
    found = next(world.running_nodes()).view.preference_list(encode_key(key), 3)
    return KeyPlacement(
        bucket="b", key=key.key.decode(), primaries=found.primaries, stand_ins=found.stand_ins
    )


async def _answers(world: World, at: str, key: Key, mode: ConsistencyMode, action: str) -> bool:
    try:
        if action == READ:
            await get(
                world, at, key, ReadQuorum(n=mode.n, r=mode.r, pr=mode.pr, sloppy=mode.sloppy)
            )
        else:
            quorum = WriteQuorum(n=mode.n, w=mode.w, pw=mode.pw, sloppy=mode.sloppy)
            await put(world, at, key, f"by {at}", quorum)
    except RequestError:
        return False
    return True


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "kind"), list(enumerate(Cut)))
def test_request_outcomes_match_predicted_availability(seed: int, kind: Cut) -> None:
    async def scenario(world: World) -> None:
        await world.start_all()
        ways = random.Random(seed).sample(list(permutations(world.names, 2)), 4 + seed)
        for source, target in ways:
            world.network.cut(source, target, kind)
        await asyncio.sleep(NOTICED_S)
        reaches = reachability_with_cuts({*ways, *((target, source) for source, target in ways)})
        for number in range(6):
            key = key_of(f"k{number}")
            home = _placement(world, key)
            for mode in MODES:
                for at in world.names:
                    for action in (WRITE, READ):
                        answered = await _answers(world, at, key, mode, action)
                        expected = can_be_answered(home, mode, action, at, reaches)
                        assert answered == expected, f"{action} at {at}, {mode.name}, {home}"

    in_world(seed, WorldOptions(nodes=5), scenario)
