import pytest
from hypothesis import given
from hypothesis import strategies as st

from chaos.checkers.recordings.values import (
    SEPARATOR,
    TaggedValue,
    parse_value_name,
    verified_value_name,
)

LONG = TaggedValue(key="k1", client="a1", number=7, filler_bytes=40_000)
OTHER = TaggedValue(key="k1", client="a1", number=8, filler_bytes=40_000)
BLOCK = 4096

texts = st.text(st.characters(exclude_characters=SEPARATOR, exclude_categories=["Cs"]))


@given(texts, texts, st.integers(0, 10**9), texts, st.integers(0, 3_000_000))
def test_tagged_value_round_trip(
    key: str, client: str, number: int, payload: str, filler_bytes: int
) -> None:
    value = TaggedValue(
        key=key, client=client, number=number, payload=payload, filler_bytes=filler_bytes
    )
    assert parse_value_name(str(value)) == value
    assert verified_value_name(value.body) == str(value)
    assert len(value.body) >= filler_bytes


def test_legacy_value_format_is_parsed() -> None:
    old = "k1|a1|7|3,4|eb21054e"
    assert parse_value_name(old) == TaggedValue(key="k1", client="a1", number=7, payload="3,4")
    assert verified_value_name(old.encode()) == old


@given(st.data())
def test_parse_returns_none_for_corrupt_or_truncated_value(data: st.DataObject) -> None:
    text = str(TaggedValue(key="k1", client="a1", number=7, payload="3,4"))
    at = data.draw(st.integers(0, len(text) - 1))
    other = data.draw(st.characters(codec="ascii").filter(lambda letter: letter != text[at]))
    assert parse_value_name(text[:at] + other + text[at + 1 :]) is None
    assert parse_value_name(text[:at]) is None


def test_parse_returns_none_for_foreign_text() -> None:
    for text in ("", "hello", "a|b|c|d|e", "k|c|1||zzzzzzzz", "||||"):
        assert parse_value_name(text) is None


def block(value: TaggedValue, number: int) -> bytes:
    return value.body[number * BLOCK :][:BLOCK]


DAMAGED = {
    "without a filler": str(LONG).encode(),
    "cut": LONG.body[: 4 * BLOCK],
    "one byte short": LONG.body[:-1],
    "longer": LONG.body + b"x",
    "twice": LONG.body * 2,
    "without its beginning": LONG.body[BLOCK:],
    "a block twice": LONG.body.replace(block(LONG, 3), block(LONG, 2)),
    "two blocks exchanged": LONG.body.replace(
        block(LONG, 2) + block(LONG, 3), block(LONG, 3) + block(LONG, 2)
    ),
    "a block of another value": LONG.body.replace(block(LONG, 3), block(OTHER, 3)),
    "a block of zeros": LONG.body.replace(block(LONG, 3), bytes(BLOCK)),
    "the filler of another value": str(LONG).encode() + OTHER.body[len(str(OTHER)) :],
}


@pytest.mark.parametrize("damage", DAMAGED)
def test_damaged_long_value_fails_verification(damage: str) -> None:
    assert DAMAGED[damage] != LONG.body
    text = verified_value_name(DAMAGED[damage])
    assert parse_value_name(text) is None
    assert len(text) < 1000


def test_truncated_value_is_described_by_expected_and_actual_size() -> None:
    begins = verified_value_name(LONG.body[:16_384])[:60]
    assert "40000" in begins
    assert str(16_384 - len(str(LONG)) - 1) in begins
