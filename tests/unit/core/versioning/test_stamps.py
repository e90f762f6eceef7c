"""The order of stamps, and which siblings are visible."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.datatypes.content import Content, ContentNode, Kind
from dynamo.core.datatypes.versions import DatatypeVersion, decode_version, encode_version
from dynamo.core.encoding.codec import (
    STAMPED,
    are_all_stamped,
    encode_siblings,
    encode_value,
    stamp_of,
    stamps_in,
    without_stamp,
)
from dynamo.core.objects.dead_keys import death_ms
from dynamo.core.values import Value
from dynamo.core.versioning import stamps
from dynamo.core.versioning.siblings import EMPTY

OWN, OTHER = stamps.cluster_tag("eu", 1), stamps.cluster_tag("us", 1)
FIRST = stamps.next_paxos_term(b"", 9)
SECOND = stamps.next_paxos_term(FIRST, 1)


def of_set(instant_us, base=b"", cluster=OWN):
    return stamps.stamp_after(base, stamps.ballot_of_plain_set(cluster, instant_us), 5)


def of_update(base, term=FIRST, floor_us=0, serial=5):
    return stamps.stamp_after(base, stamps.ballot_of_ordered_update(OWN, floor_us, term), serial)


def test_update_stamp_sorts_between_its_base_and_next_set():
    first = of_update(base := of_set(10))
    later = [of_update(first, serial=6), of_update(base, SECOND, serial=1), of_set(3, base)]
    assert sorted({base, first, *later}) == [base, first, *later]


def test_update_outranks_sets_only_up_to_its_floor():
    assert of_update(of_set(20), SECOND) < of_update(b"", floor_us=20) < of_set(21)


def test_winning_stamps_keeps_highest_stamp_per_cluster_and_empty_stamp():
    highest = {b"", of_set(2), of_set(1, cluster=OTHER)}
    assert stamps.winning_stamps([of_set(1), *highest]) == highest


@given(st.integers(0, 40), st.integers(1, 300))
def test_stamp_is_found_in_state_of_any_length(actors, counter):
    seen = {bytes([number]) * 8: counter + number for number in range(actors)}
    value = encode_version(DatatypeVersion(seen, stamp=of_set(7)), 0)
    assert stamp_of(encode_value(value)) == decode_version(value).stamp == of_set(7)
    assert without_stamp(encode_value(value)) == encode_value(
        encode_version(DatatypeVersion(seen), 0)
    )


def test_plain_object_body_is_not_mistaken_for_stamp():
    body = bytes([STAMPED, len(of_set(7))]) + of_set(7)
    assert stamp_of(encode_value(Value(body=body, expires_at_ms=0xCD01))) == b""


@given(st.binary(max_size=60))
def test_stamps_in_accepts_arbitrary_bytes(data):
    assert all(stamp in data for stamp in stamps_in(data))


@given(st.none() | st.integers(0, 2**53), st.sampled_from([5, 1_800_000_000_000]), st.booleans())
def test_stamp_does_not_affect_expiry_time(until_ms, now_ms, is_deleted):
    lives = [] if is_deleted else [Content(Kind.STRING, ContentNode(), now_ms, until_ms)]
    values = [
        encode_version(DatatypeVersion({}, lives, 3, stamp=stamp), now_ms)
        for stamp in (of_set(7), b"")
    ]
    stamped, plain = (
        encode_siblings(EMPTY.write(b"a" * 8, encode_value(v), {}, 0)) for v in values
    )
    assert death_ms(stamped) == death_ms(plain)
    assert [*map(are_all_stamped, (stamped, plain, b""))] == [True, False, False]


def test_inherited_stamps_keep_lower_stamps_hidden():
    merging = stamps.inherited_stamps(
        [stamps.inherited_stamps([of_set(5)]), of_set(5, cluster=OTHER), b""]
    )
    later, losers = of_update(of_set(5)), [of_update(of_set(4)), of_set(4, cluster=OTHER)]
    assert stamps.winning_stamps([merging, *losers, later]) == {merging, later}
    assert stamps.winning_stamps([merging, *losers]) == {merging}
    assert stamps.is_plausible_stamp(merging)


def test_latest_timestamp_includes_every_inherited_stamp():
    older = stamps.stamp_after(b"", stamps.ballot_of_plain_set(OWN, 10), 1)
    newer = stamps.stamp_after(b"", stamps.ballot_of_plain_set(OTHER, 20), 1)
    assert stamps.latest_timestamp_us([older, stamps.inherited_stamps([older, newer])]) == 20
