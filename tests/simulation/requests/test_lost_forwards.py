"""A forwarded write is not repeated if its reply is lost, because it may have taken effect."""

import asyncio

import pytest

from chaos.simulation.world import WorldOptions, until
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.errors import OutcomeUnknown
from tests.planted.request_bugs import lost_forward_goes_to_the_next_primary
from tests.simulation.support.asking import get, key_of, put
from tests.simulation.support.copies import holders, primaries
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

KEY = key_of("k")


def write_and_lose_the_reply(*, sloppy):
    """Return the write's result or error, and the number of versions that it created."""

    async def scenario(world):
        await world.start_all()
        owners = primaries(world.node("n1"), KEY)
        [outsider] = {*world.names} - {*owners}

        async def disconnect_once_stored():
            await until(lambda: bool(holders(world, KEY)), within_s=1, every_s=0.0001)
            world.network.reset(outsider, owners[0])

        write = put(world, outsider, KEY, "x", WriteQuorum(n=3, w=3, sloppy=sloppy))
        result, error = await asyncio.gather(
            write, disconnect_once_stored(), return_exceptions=True
        )
        assert error is None
        await asyncio.sleep(1)
        return result, len(await get(world, owners[0], KEY, ReadQuorum(n=3, r=3, sloppy=False)))

    return in_world(1, WorldOptions(nodes=4, partitions=8), scenario)


@pytest.mark.parametrize("sloppy", [True, False])
def test_write_with_lost_reply_is_stored_once_and_has_unknown_outcome(sloppy):
    result, versions = write_and_lose_the_reply(sloppy=sloppy)
    assert versions == 1
    assert isinstance(result, OutcomeUnknown)


def test_planted_second_forward_duplicates_the_write():
    with lost_forward_goes_to_the_next_primary():
        _, versions = write_and_lose_the_reply(sloppy=True)
    assert versions == 2
