"""Gossip record registries converge, regardless of the order of exchanges."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.cluster.gossip_records import (
    GOSSIP_RECORD_BYTES_MAX,
    NAME_BYTES_MAX,
    PIECE_BYTES_MAX,
    PIECE_GOSSIP_RECORDS_MAX,
    GossipRecord,
    GossipRecordExchange,
    GossipRecordRegistry,
    decode_gossip_record,
    encode_gossip_record,
    encode_one_gossip_batch,
    fits_one_gossip_batch,
)
from dynamo.errors import CodecError, ProtocolError

_GOSSIP_RECORDS = st.lists(
    st.builds(
        GossipRecord,
        name=st.sampled_from([b"ma", b"mb", b"pc"]),
        version=st.binary(min_size=1, max_size=2),
        body=st.binary(max_size=2),
    ),
    max_size=12,
)


def test_merge_keeps_higher_version() -> None:
    registry = GossipRecordRegistry()
    assert registry.merge(GossipRecord(b"ma", b"\x02", b"new"))
    assert not registry.merge(GossipRecord(b"ma", b"\x01", b"old"))
    assert not registry.merge(GossipRecord(b"ma", b"\x02", b"new"))
    assert registry.get(b"ma") == GossipRecord(b"ma", b"\x02", b"new")


def both(one: GossipRecord, other: GossipRecord) -> GossipRecord:
    """A join of gossip records whose bodies are sets of bytes."""
    body = bytes(sorted({*one.body, *other.body}))
    return GossipRecord(one.name, max(one.version, other.version), body)


def test_merge_uses_join_function_of_record_kind() -> None:
    registry = GossipRecordRegistry(joins={b"p": both})
    assert registry.merge(GossipRecord(b"pa", b"1", b"x"))
    assert registry.merge(GossipRecord(b"pa", b"0", b"yy"))
    assert not registry.merge(GossipRecord(b"pa", b"1", b"y"))
    assert registry.get(b"pa") == GossipRecord(b"pa", b"1", b"xy")
    assert registry.size_bytes == 5


@given(_GOSSIP_RECORDS, st.randoms())
def test_registry_is_independent_of_merge_order(
    gossip_records: list[GossipRecord], random: st.DrawFn
) -> None:
    shuffled = list(gossip_records)
    random.shuffle(shuffled)  # type: ignore[attr-defined]
    one, other = GossipRecordRegistry(gossip_records), GossipRecordRegistry(shuffled)
    assert set(one) == set(other)
    assert one.hash == other.hash


_MANY = st.lists(
    st.builds(
        GossipRecord,
        name=st.integers(0, 40).map(lambda number: b"p%d" % number),
        version=st.binary(min_size=1, max_size=1),
        body=st.binary(max_size=30),
    ),
    max_size=40,
)


def exchange(one: GossipRecordRegistry, other: GossipRecordRegistry, bytes_max: int) -> int:
    """Complete an exchange between two registries. Returns the number of batches."""
    trade = GossipRecordExchange(one, *other.digest(), bytes_max=bytes_max)
    pieces = 0
    while any(piece := trade.next_batch()):
        given, wanted = piece
        for encoded in given:
            other.merge(decode_gossip_record(encoded))
        known = (other.get(name) for name in wanted)
        answer = encode_one_gossip_batch(
            (record for record in known if record is not None), bytes_max
        )
        gossip_records = [decode_gossip_record(encoded) for encoded in answer]
        for record in gossip_records:
            one.merge(record)
        trade.record_received(record.name for record in gossip_records)
        for sent in (given, answer):
            assert len(sent) <= 1 or sum(map(len, sent)) <= bytes_max
        pieces += 1
    return pieces


@pytest.mark.parametrize("joined", [False, True])
@given(mine=_MANY, theirs=_MANY, bytes_max=st.integers(1, 2000))
def test_batched_exchange_converges_to_union(
    mine: list[GossipRecord], theirs: list[GossipRecord], bytes_max: int, joined: bool
) -> None:
    joins = {b"p": both} if joined else {}
    one, other = GossipRecordRegistry(mine, joins=joins), GossipRecordRegistry(theirs, joins=joins)
    assert exchange(one, other, bytes_max) <= len(one) + len(other)
    assert set(one) == set(other) == set(GossipRecordRegistry([*mine, *theirs], joins=joins))
    assert one.hash == other.hash
    assert one.size_bytes == sum(len(field) for record in one for field in record)


def test_next_exchange_completes_interrupted_one() -> None:
    gossip_records = [GossipRecord(b"p%d" % number, b"1", bytes(100)) for number in range(50)]
    one, other = (
        GossipRecordRegistry(gossip_records[:25]),
        GossipRecordRegistry(gossip_records[25:]),
    )
    trade = GossipRecordExchange(one, *other.digest(), bytes_max=1000)
    for encoded in trade.next_batch()[0]:
        other.merge(decode_gossip_record(encoded))
    assert 25 < len(other) < 50
    exchange(one, other, 1000)
    assert one.hash == other.hash == GossipRecordRegistry(gossip_records).hash


def test_exchange_skips_records_received_from_other_nodes() -> None:
    gossip_records = [GossipRecord(b"p%d" % number, b"1", b"x") for number in range(3)]
    one = GossipRecordRegistry()
    trade = GossipRecordExchange(one, *GossipRecordRegistry(gossip_records).digest())
    one.merge(gossip_records[1])
    assert trade.next_batch() == ([], [b"p0", b"p2"])


def test_member_records_are_sent_first() -> None:
    gossip_records = [
        GossipRecord(name, b"1", b"x") for name in (b"tt", b"pb", b"ma", b"pa", b"mb")
    ]
    given, _ = GossipRecordExchange(GossipRecordRegistry(gossip_records), [], []).next_batch()
    assert [decode_gossip_record(encoded).name[:1] for encoded in given] == [
        b"m",
        b"m",
        b"p",
        b"p",
        b"t",
    ]


def test_exchange_fails_if_peer_omits_announced_records() -> None:
    trade = GossipRecordExchange(GossipRecordRegistry(), [b"p1", b"p2"], [b"12345678"] * 2)
    assert trade.next_batch() == ([], [b"p1", b"p2"])
    with pytest.raises(ProtocolError):
        trade.record_received([b"p3"])


def test_batch_is_bounded_but_never_empty() -> None:
    small = [
        GossipRecord(b"p%d" % number, b"1", b"") for number in range(PIECE_GOSSIP_RECORDS_MAX + 1)
    ]
    assert len(encode_one_gossip_batch(small)) == PIECE_GOSSIP_RECORDS_MAX
    large = [GossipRecord(b"p%d" % number, b"1", bytes(200_000)) for number in range(9)]
    assert len(encode_one_gossip_batch(large)) == PIECE_BYTES_MAX // 200_000
    assert len(encode_one_gossip_batch(large, bytes_max=10)) == 1
    assert fits_one_gossip_batch(encode_one_gossip_batch(large))
    assert not fits_one_gossip_batch([encode_gossip_record(record) for record in large])
    assert not fits_one_gossip_batch([encode_gossip_record(record) for record in small])


@given(_GOSSIP_RECORDS, _GOSSIP_RECORDS)
def test_registry_hashes_are_equal_only_for_equal_contents(
    mine: list[GossipRecord], theirs: list[GossipRecord]
) -> None:
    one, other = GossipRecordRegistry(mine), GossipRecordRegistry(theirs)
    assert (one.hash == other.hash) == (set(one) == set(other))


def test_equal_registries_exchange_nothing() -> None:
    registry = GossipRecordRegistry([GossipRecord(b"ma", b"1", b"x")])
    assert GossipRecordExchange(registry, *registry.digest()).next_batch() == ([], [])


@given(st.builds(GossipRecord, name=st.binary(min_size=2), version=st.binary(), body=st.binary()))
def test_record_encoding_round_trips(record: GossipRecord) -> None:
    assert decode_gossip_record(encode_gossip_record(record)) == record


@given(st.binary(max_size=200))
def test_decode_gossip_record_raises_only_codec_error_on_arbitrary_bytes(data: bytes) -> None:
    try:
        record = decode_gossip_record(data)
    except CodecError:
        return
    assert isinstance(record, GossipRecord)


def test_oversized_record_is_rejected() -> None:
    with pytest.raises(CodecError):
        decode_gossip_record(
            encode_gossip_record(GossipRecord(b"mx", b"1", bytes(GOSSIP_RECORD_BYTES_MAX)))
        )


@pytest.mark.parametrize("name", [b"", b"x", b"x" * (NAME_BYTES_MAX + 1)])
def test_record_with_invalid_name_length_is_rejected(name: bytes) -> None:
    with pytest.raises(CodecError):
        decode_gossip_record(encode_gossip_record(GossipRecord(name, b"1", b"")))
