"""Which clients lose their connections when others need memory. Sizes are out of 200 bytes."""

from math import inf

import pytest

from dynamo.api.memory.disconnects import (
    BlockedUpload,
    Holder,
    choose_disconnects,
    choose_rejection,
)

MB = 10**6


def uploader(size, stalled_s=3, **fields):
    return Holder(input_bytes=size, stalled_ticks=round(10 * stalled_s), **fields)


def reader(size, stalled_s=5, **fields):
    return Holder(output_bytes=size, stalled_ticks=round(10 * stalled_s), unsent_bytes=1, **fields)


def announced(size, held=0):
    return BlockedUpload(input_bytes=held, others_bytes_max=200 - size, active_bytes_max=200 - size)


def chunked(asked, held=0, **fields):
    """An upload of unknown size, which may reach 50 bytes."""
    return BlockedUpload(
        input_bytes=held, others_bytes_max=200 - asked, active_bytes_max=150, **fields
    )


@pytest.mark.parametrize(
    ("holder", "is_stalled"),
    [
        (uploader(1, 2.9), False),
        (uploader(1, 3), True),
        (reader(1, 4.9), False),
        (reader(1, 5), True),
        (reader(1, 5, delivered_bytes=200_000), True),
        (reader(1, 19.9, delivered_bytes=MB), False),
        (reader(1, 20, delivered_bytes=MB), True),
        (reader(1, 59.9, delivered_bytes=40 * MB), False),
        (reader(1, 60, delivered_bytes=40 * MB), True),
        (reader(1, 10, delivered_bytes=MB, input_bytes=1), False),
    ],
)
def test_client_is_stalled_once_a_slow_one_would_have_shown_progress(holder, is_stalled):
    assert holder.is_stalled == is_stalled


PAUSED = [uploader(40), uploader(42), uploader(41), uploader(37)]
DEADLOCKED = [announced(45, held=40)] * 4 + [chunked(39, held=38, has_borrowed=True)]

CASES = {
    "nobody waits": (PAUSED, [], inf, []),
    "an upload fits exactly": (PAUSED, [announced(40)], inf, []),
    "the largest goes first": (PAUSED, [announced(41)], inf, [1]),
    "as many as necessary": (PAUSED, [announced(83)], inf, [1, 2]),
    "active uploads will finish": ([uploader(90), uploader(90, 1)], [announced(50)], inf, []),
    "the largest waiter must fit": (PAUSED, [announced(1), announced(50)], inf, [1]),
    "one waiter must fit beside the rest": (PAUSED, [announced(30, held=15)] * 2, inf, [1]),
    "unknown size that fits": (PAUSED, [chunked(1)], inf, []),
    "unknown size that has outgrown the rest": (PAUSED, [chunked(41, held=40)], inf, [1]),
    "a waiter that cannot advance spares nobody": (
        [uploader(20)],
        [chunked(1), *[announced(50, held=45)] * 4],
        inf,
        [0],
    ),
    "no disconnect ends a deadlock": ([uploader(2)], DEADLOCKED, inf, []),
    "no connection": ([uploader(99, is_connected=False), uploader(70)], [announced(50)], inf, [1]),
    "a response fits exactly": ([reader(75), reader(75)], [], 150, []),
    "a response does not fit": ([reader(75), reader(76)], [], 150, [1]),
    "active readers will finish": ([reader(100), reader(100, 1)], [], 150, []),
    "uploads do not free output": (PAUSED, [], 0, []),
    "readers do not free input": ([reader(200)], [announced(50)], inf, []),
    "one disconnect frees both": (
        [reader(99, input_bytes=160), reader(99)],
        [announced(50)],
        150,
        [0],
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_only_the_necessary_clients_are_disconnected(case):
    holders, uploads, other_output_bytes_max, expected = CASES[case]
    assert choose_disconnects(dict(enumerate(holders)), uploads, other_output_bytes_max) == expected


@pytest.mark.parametrize(
    ("uploads", "expected"),
    [
        ([], None),
        (DEADLOCKED, 4),
        (DEADLOCKED[1:], None),
        ([chunked(2, held=1, has_borrowed=True), *DEADLOCKED], 5),
        ([announced(45, held=40)] * 5, None),
    ],
)
def test_only_a_deadlocked_borrower_is_rejected(uploads, expected):
    assert choose_rejection(dict(enumerate(uploads))) == expected
