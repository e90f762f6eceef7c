"""Random values, valid and damaged, in the `json` field. Python's own parser is the reference."""

import json
from random import Random

import pytest
from msgspec import Raw
from msgspec.json import Decoder

from dynamo.core.bulk import bulk, embedded_json
from dynamo.core.values import Value
from tests.planted.replacing import replaced
from tests.search import sized

SCALARS = ["null", "true", "0", "-0.0", "1e400", "1.10", "9" * 40, "1E-7"]
CHARACTERS = [
    "a",
    "é",
    "😀",
    "\u2028",
    "[",
    "{",
    ",",
    '\\"',
    "\\\\",
    "\\n",
    "\\ud83d\\ude00",
    "ud8",
]
SPACES = ["", "", " ", "\n", "\r\n\t"]
DAMAGE = [
    *(b"", b",", b"]", b"}", b'"', b"\\", b"\n", b"\0", b"\xff", b"\xed\xa0\x80", b"\xef\xbb\xbf"),
    *(b"NaN", b"0", b"\\ud83d", b"\\udcff", b',"deleted":true'),
]
PUT = Decoder(bulk.PutItem)


def random_string(rng):
    return '"' + "".join(rng.choices(CHARACTERS, k=rng.randrange(4))) + '"'


def random_json(rng, depth=3):
    kind = rng.randrange(4 if depth else 2)
    if kind == 0:
        text = rng.choice(SCALARS)
    elif kind == 1:
        text = random_string(rng)
    else:
        items = [random_json(rng, depth - 1) for _ in range(rng.randrange(4))]
        if kind == 2:
            text = "[" + ",".join(items) + "]"
        else:
            text = "{" + ",".join(f"{random_string(rng)}:{item}" for item in items) + "}"
    return rng.choice(SPACES) + text + rng.choice(SPACES)


def random_body(rng):
    body = random_json(rng).encode()
    if rng.random() < 0.5:
        return body
    at = rng.randrange(len(body) + 1)
    return body[:at] + rng.choice(DAMAGE) + body[at + rng.choice([0, 1, 1000]) :]


def parse(data, **options):
    """Parse strictly, and keep the text of each number."""

    def reject(constant):
        raise ValueError(constant)

    options |= {"parse_int": str, "parse_float": str, "parse_constant": reject}
    return json.loads(data.decode(), **options)


def is_valid(body):
    try:
        document = parse(body, object_pairs_hook=list)
        json.dumps(document, ensure_ascii=False).encode()  # fails for an unpaired surrogate
    except ValueError:
        return False
    return True


def check_seed(seed):
    rng = Random(seed)
    for _ in range(300):
        body = random_body(rng)
        meta = (("by", rng.choice(["ann", "\udcff"])),)
        value = Value(body=body, content_type="application/json", meta=meta)
        entry = bulk.to_json(bulk.bulk_sibling_of(value, 0, as_json=True))
        assert is_valid(entry.replace(b'"by":"\\udcff"', b'"by":""')), ("corrupt response", body)
        if is_valid(body):
            assert parse(entry)["json"] == parse(body), body
            body = body.strip()
        else:
            assert entry == bulk.to_json(bulk.bulk_sibling_of(value, 0)), ("embedded", body)
        sent_back = bulk.value_from_bulk_item(bulk.from_json(entry, PUT))
        assert sent_back == Value(body=body, content_type="application/json", meta=meta)


@pytest.mark.parametrize("seed", range(sized(3, thorough=200)))
def test_exactly_the_valid_values_are_embedded_and_every_entry_can_be_sent_back(seed):
    check_seed(seed)


@pytest.mark.parametrize(
    ("owner", "name", "unchecked"),
    [(embedded_json, "_check_syntax", Raw), (bulk, "embed_json", Decoder(Raw).decode)],
    ids=["syntax", "utf-8"],
)
def test_missing_check_is_detected(owner, name, unchecked):
    with replaced(owner, name, lambda _: unchecked), pytest.raises(AssertionError):
        list(map(check_seed, range(3)))


@pytest.mark.parametrize("seed", range(sized(10, thorough=200)))
def test_depth_limit_ignores_the_brackets_in_strings(seed):
    rng = Random(seed)
    text = "0"
    for _ in range(embedded_json.DEPTH_MAX):
        name = random_string(rng)
        text = rng.choice([f"[{text}]", f"[{name},{text}]", f"{{{name}:{text}}}"])
    assert bytes(embedded_json.embed_json(text.encode())) == text.encode()
    with pytest.raises(ValueError, match="nested"):
        embedded_json.embed_json(f"[{'[],' * rng.randrange(999)}{text}]".encode())
