"""The memory of transfers that are under way in pieces."""

import asyncio

import pytest

from dynamo.errors import BadRequest, NotReady, Overloaded
from dynamo.node.transfers.staging import (
    SMALL_BYTES_MAX,
    STAGED_BYTES_MAX,
    TRANSFER_BYTES_MAX,
    TRANSFERS_MAX,
    StagingArea,
)

pytestmark = pytest.mark.core


@pytest.fixture
async def staging():
    return StagingArea(asyncio.get_running_loop(), stalled_after_s=10)


async def test_single_transfer_may_exceed_the_limit_but_a_second_may_not(staging):
    staging.reserve("first", STAGED_BYTES_MAX + 1)
    with pytest.raises(Overloaded):
        staging.reserve("second", SMALL_BYTES_MAX + 1)
    staging.drop("first")
    staging.reserve("second", SMALL_BYTES_MAX + 1)
    assert staging.reserved_bytes == SMALL_BYTES_MAX + 1


async def test_large_transfers_leave_room_for_a_limited_number_of_small_ones(staging):
    staging.reserve("large", STAGED_BYTES_MAX)
    for number in range(TRANSFERS_MAX - 1):
        staging.reserve(number, 1)
    with pytest.raises(Overloaded):
        staging.reserve("one more", 1)


@pytest.mark.parametrize("size_bytes", [-1, 0, TRANSFER_BYTES_MAX + 1])
async def test_invalid_size_is_rejected(staging, size_bytes):
    with pytest.raises(BadRequest):
        staging.reserve("name", size_bytes)
    assert staging.reserved_bytes == 0


async def test_transfer_expires_only_after_its_latest_piece(staging):
    dropped = []
    transfer = staging.reserve("name", 10, kept_s=60)
    transfer.on_dropped = lambda: dropped.append("name")
    await asyncio.sleep(50)
    transfer.add_piece(0, b"x", asyncio.get_running_loop().time())
    await asyncio.sleep(50)
    assert staging.get("name") is transfer
    await asyncio.sleep(11)
    assert (staging.get("name"), staging.reserved_bytes, dropped) == (None, 0, ["name"])


async def test_stalled_transfer_gives_way_unless_a_task_owns_it(staging):
    half = STAGED_BYTES_MAX // 2
    staging.reserve("owned", half)
    staging.reserve("stalled", half, kept_s=60)
    await asyncio.sleep(11)
    staging.reserve("new", half)
    assert [name for name in ("owned", "stalled", "new") if staging.get(name)] == ["owned", "new"]


async def test_pieces_may_repeat_but_not_leave_a_gap_or_exceed_the_size(staging):
    transfer = staging.reserve("name", 6)
    transfer.add_piece(0, b"abc", 0)
    transfer.add_piece(2, b"cd", 0)
    for offset, data in ((5, b"f"), (-1, b"x"), (4, b"efg")):
        with pytest.raises(NotReady):
            transfer.add_piece(offset, data, 0)
    assert transfer.data == b"abcd"
