"""Fact registries converge, regardless of the order of exchanges."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo.core.cluster.facts import (
    FACT_BYTES_MAX,
    NAME_BYTES_MAX,
    PIECE_BYTES_MAX,
    PIECE_FACTS_MAX,
    Fact,
    FactExchange,
    FactRegistry,
    decode_fact,
    encode_fact,
    encode_one_gossip_batch,
    fits_one_gossip_batch,
)
from dynamo.errors import CodecError, ProtocolError

_FACTS = st.lists(
    st.builds(
        Fact,
        name=st.sampled_from([b"ma", b"mb", b"pc"]),
        version=st.binary(min_size=1, max_size=2),
        body=st.binary(max_size=2),
    ),
    max_size=12,
)


def test_merge_keeps_higher_version() -> None:
    registry = FactRegistry()
    assert registry.merge(Fact(b"ma", b"\x02", b"new"))
    assert not registry.merge(Fact(b"ma", b"\x01", b"old"))
    assert not registry.merge(Fact(b"ma", b"\x02", b"new"))
    assert registry.get(b"ma") == Fact(b"ma", b"\x02", b"new")


def both(one: Fact, other: Fact) -> Fact:
    """A join of facts whose bodies are sets of bytes."""
    body = bytes(sorted({*one.body, *other.body}))
    return Fact(one.name, max(one.version, other.version), body)


def test_merge_uses_join_function_of_record_kind() -> None:
    registry = FactRegistry(joins={b"p": both})
    assert registry.merge(Fact(b"pa", b"1", b"x"))
    assert registry.merge(Fact(b"pa", b"0", b"yy"))
    assert not registry.merge(Fact(b"pa", b"1", b"y"))
    assert registry.get(b"pa") == Fact(b"pa", b"1", b"xy")
    assert registry.size_bytes == 5


@given(_FACTS, st.randoms())
def test_registry_is_independent_of_merge_order(facts: list[Fact], random: st.DrawFn) -> None:
    shuffled = list(facts)
    random.shuffle(shuffled)  # type: ignore[attr-defined]
    one, other = FactRegistry(facts), FactRegistry(shuffled)
    assert set(one) == set(other)
    assert one.hash == other.hash


_MANY = st.lists(
    st.builds(
        Fact,
        name=st.integers(0, 40).map(lambda number: b"p%d" % number),
        version=st.binary(min_size=1, max_size=1),
        body=st.binary(max_size=30),
    ),
    max_size=40,
)


def exchange(one: FactRegistry, other: FactRegistry, bytes_max: int) -> int:
    """Complete an exchange between two registries. Returns the number of batches."""
    trade = FactExchange(one, *other.digest(), bytes_max=bytes_max)
    pieces = 0
    while any(piece := trade.next_batch()):
        given, wanted = piece
        for encoded in given:
            other.merge(decode_fact(encoded))
        known = (other.get(name) for name in wanted)
        answer = encode_one_gossip_batch((fact for fact in known if fact is not None), bytes_max)
        facts = [decode_fact(encoded) for encoded in answer]
        for fact in facts:
            one.merge(fact)
        trade.record_received(fact.name for fact in facts)
        for sent in (given, answer):
            assert len(sent) <= 1 or sum(map(len, sent)) <= bytes_max
        pieces += 1
    return pieces


@pytest.mark.parametrize("joined", [False, True])
@given(mine=_MANY, theirs=_MANY, bytes_max=st.integers(1, 2000))
def test_batched_exchange_converges_to_union(
    mine: list[Fact], theirs: list[Fact], bytes_max: int, joined: bool
) -> None:
    joins = {b"p": both} if joined else {}
    one, other = FactRegistry(mine, joins=joins), FactRegistry(theirs, joins=joins)
    assert exchange(one, other, bytes_max) <= len(one) + len(other)
    assert set(one) == set(other) == set(FactRegistry([*mine, *theirs], joins=joins))
    assert one.hash == other.hash
    assert one.size_bytes == sum(len(field) for fact in one for field in fact)


def test_next_exchange_completes_interrupted_one() -> None:
    facts = [Fact(b"p%d" % number, b"1", bytes(100)) for number in range(50)]
    one, other = FactRegistry(facts[:25]), FactRegistry(facts[25:])
    trade = FactExchange(one, *other.digest(), bytes_max=1000)
    for encoded in trade.next_batch()[0]:
        other.merge(decode_fact(encoded))
    assert 25 < len(other) < 50
    exchange(one, other, 1000)
    assert one.hash == other.hash == FactRegistry(facts).hash


def test_exchange_skips_records_received_from_other_nodes() -> None:
    facts = [Fact(b"p%d" % number, b"1", b"x") for number in range(3)]
    one = FactRegistry()
    trade = FactExchange(one, *FactRegistry(facts).digest())
    one.merge(facts[1])
    assert trade.next_batch() == ([], [b"p0", b"p2"])


def test_member_records_are_sent_first() -> None:
    facts = [Fact(name, b"1", b"x") for name in (b"tt", b"pb", b"ma", b"pa", b"mb")]
    given, _ = FactExchange(FactRegistry(facts), [], []).next_batch()
    assert [decode_fact(encoded).name[:1] for encoded in given] == [b"m", b"m", b"p", b"p", b"t"]


def test_exchange_fails_if_peer_omits_announced_records() -> None:
    trade = FactExchange(FactRegistry(), [b"p1", b"p2"], [b"12345678"] * 2)
    assert trade.next_batch() == ([], [b"p1", b"p2"])
    with pytest.raises(ProtocolError):
        trade.record_received([b"p3"])


def test_batch_is_bounded_but_never_empty() -> None:
    small = [Fact(b"p%d" % number, b"1", b"") for number in range(PIECE_FACTS_MAX + 1)]
    assert len(encode_one_gossip_batch(small)) == PIECE_FACTS_MAX
    large = [Fact(b"p%d" % number, b"1", bytes(200_000)) for number in range(9)]
    assert len(encode_one_gossip_batch(large)) == PIECE_BYTES_MAX // 200_000
    assert len(encode_one_gossip_batch(large, bytes_max=10)) == 1
    assert fits_one_gossip_batch(encode_one_gossip_batch(large))
    assert not fits_one_gossip_batch([encode_fact(fact) for fact in large])
    assert not fits_one_gossip_batch([encode_fact(fact) for fact in small])


@given(_FACTS, _FACTS)
def test_registry_hashes_are_equal_only_for_equal_contents(
    mine: list[Fact], theirs: list[Fact]
) -> None:
    one, other = FactRegistry(mine), FactRegistry(theirs)
    assert (one.hash == other.hash) == (set(one) == set(other))


def test_equal_registries_exchange_nothing() -> None:
    registry = FactRegistry([Fact(b"ma", b"1", b"x")])
    assert FactExchange(registry, *registry.digest()).next_batch() == ([], [])


@given(st.builds(Fact, name=st.binary(min_size=2), version=st.binary(), body=st.binary()))
def test_record_encoding_round_trips(fact: Fact) -> None:
    assert decode_fact(encode_fact(fact)) == fact


@given(st.binary(max_size=200))
def test_decode_fact_raises_only_codec_error_on_arbitrary_bytes(data: bytes) -> None:
    try:
        fact = decode_fact(data)
    except CodecError:
        return
    assert isinstance(fact, Fact)


def test_oversized_record_is_rejected() -> None:
    with pytest.raises(CodecError):
        decode_fact(encode_fact(Fact(b"mx", b"1", bytes(FACT_BYTES_MAX))))


@pytest.mark.parametrize("name", [b"", b"x", b"x" * (NAME_BYTES_MAX + 1)])
def test_record_with_invalid_name_length_is_rejected(name: bytes) -> None:
    with pytest.raises(CodecError):
        decode_fact(encode_fact(Fact(name, b"1", b"")))
