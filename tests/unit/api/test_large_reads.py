"""Large values are decoded without copies, in steps that yield to the event loop."""

import asyncio

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.api import large_reads
from dynamo.api.large_reads import decode_view_in_steps
from dynamo.core.encoding import codec
from dynamo.core.encoding.codec import decode_siblings, encode_siblings, encode_value
from dynamo.core.objects.views import object_view_of
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY

NOW_MS = 100

values = st.builds(
    Value,
    body=st.binary(max_size=12),
    meta=st.sampled_from([(), (("name", "text"),)]),
    modified_at_ms=st.integers(0, 3),
    expires_at_ms=st.sampled_from([None, NOW_MS - 1, NOW_MS + 1]),
) | st.just(Value(body=b"", content_type="", deleted=True))


def encoded_state(writes):
    state = EMPTY
    for actor, value in writes:
        state = state.write(actor * 8, encode_value(value), {}, 0)
    return encode_siblings(state)


@given(
    st.lists(st.tuples(st.sampled_from([b"a", b"b"]), values), max_size=4),
    st.sampled_from(Conflicts),
)
def test_incremental_view_equals_direct_view(writes, conflicts):
    encoded = encoded_state(writes)
    at_once = object_view_of(decode_siblings(encoded), conflicts, lambda: NOW_MS)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(codec.siblings, "VIEWED_BYTES_MIN", 0)
        patch.setattr(large_reads, "_STEP_BYTES", 3)
        viewed = decode_siblings(encoded)
        in_steps = asyncio.run(decode_view_in_steps(viewed, conflicts, lambda: NOW_MS, False))
    assert in_steps == at_once == object_view_of(viewed, conflicts, lambda: NOW_MS)
    assert all(type(value.body) is bytes for _, value in in_steps.values)
    assert encode_siblings(viewed) == encoded


async def test_decoding_yields_at_least_once_per_megabyte():
    encoded = encoded_state([(b"a", Value(body=bytes(8 * 2**20)))])
    state = decode_siblings(encoded)
    [(_, value)] = state.dots()
    assert value.obj is encoded
    showing, turns = (
        asyncio.create_task(decode_view_in_steps(state, Conflicts.LATEST, int, False)),
        0,
    )
    while not showing.done():
        turns += 1
        await asyncio.sleep(0)
    assert turns >= 8
    assert showing.result().values[0][1].body == bytes(8 * 2**20)
