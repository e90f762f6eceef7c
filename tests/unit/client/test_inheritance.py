"""`update` preserves whatever its function did not change."""

import gzip
import json
import zlib
from dataclasses import replace

import pytest

from dynamo import JSON, TEXT, Client, Codec, Found, Value
from dynamo.client.codecs import NO_CODEC
from dynamo.client.inheritance import Inheritance
from tests.unit.client.scripted import STORED, node, says

DESCRIBED = Value(
    body=b"1",
    content_type="application/vnd.shop+json",
    content_encoding="identity",
    meta=(("author", "ann"),),
    links=((b"books", b"b1", b"about"),),
    indexes=(("stars_int", "5"),),
)


def updated(codec, changed, *siblings):
    found = Found(siblings=siblings, context=None, codec=codec, resolve=lambda values: values[0])
    return Inheritance(found).encode(changed)


@pytest.mark.parametrize(
    ("codec", "changed"),
    [(NO_CODEC, b"2"), (JSON, 2), (TEXT, "2"), (Codec(json.dumps, json.loads), 2)],
    ids=["none", "json", "text", "custom"],
)
def test_update_preserves_all_attributes_except_body(codec, changed):
    assert updated(codec, changed, DESCRIBED) == replace(DESCRIBED, body=b"2")


def test_explicit_value_object_inherits_no_attributes():
    assert updated(JSON, Value(body=b"2"), DESCRIBED) == Value(body=b"2")


def test_charset_describes_the_new_body():
    stored = Value(body=b"\xe9", content_type="text/html; charset=latin-1")
    assert updated(TEXT, "é", stored).content_type == "text/html; charset=utf-8"
    assert updated(NO_CODEC, b"\xe8", stored).content_type == stored.content_type


@pytest.mark.parametrize("encoding", ["gzip", "X-GZIP"])
def test_gzip_encoding_is_kept_only_for_a_compressed_body(encoding):
    stored = Value(body=gzip.compress(b"a"), content_encoding=encoding)
    assert updated(NO_CODEC, gzip.compress(b"ab"), stored).content_encoding == encoding
    assert updated(NO_CODEC, b"ab", stored).content_encoding == ""


def test_newest_sibling_wins_only_where_siblings_differ():
    older = replace(DESCRIBED, meta=(("author", "ann"), ("lang", "en")))
    newer = Value(body=b"1", meta=(("author", "bob"),), modified_at_ms=1)
    tombstone = Value(body=b"", content_type="", deleted=True, modified_at_ms=2)
    value = updated(JSON, 2, newer, older, tombstone)
    assert dict(value.meta) == {"author": "bob", "lang": "en"}
    assert (value.links, value.content_type) == (older.links, newer.content_type)


def test_attributes_set_by_custom_codec_are_not_inherited():
    def encode(number):
        meta = {"odd": "yes"} if number % 2 else {}
        return Value(body=b"<%d>" % number, content_type="text/x-new", meta=meta)

    stored = replace(DESCRIBED, meta=(("author", "ann"), ("odd", "yes")))
    value = updated(Codec(encode, lambda value: int(value.body.strip(b"<>"))), 2, stored)
    assert (value.content_type, value.content_encoding) == ("text/x-new", "")
    assert value.meta == (("author", "ann"),)


async def test_update_sends_the_format_and_leaves_other_attributes_to_the_node():
    link = '</buckets/books/keys/b1>; riaktag="about"'
    headers = {"Content-Type": "a/b", "Content-Encoding": "x", "X-Riak-Meta-A": "b", "Link": link}
    stored = says(200, b"1", X_Riak_Vclock="AQI=", **headers)
    async with node(stored, STORED) as one, Client(one.url) as client:
        await client.bucket("b").update("k", lambda _: b"2")
    assert [one.requests[1].headers.get(name) for name in headers] == ["a/b", "x", None, None]


def test_deflate_encoding_is_kept_only_for_a_compressed_body():
    stored = Value(body=zlib.compress(b"a"), content_encoding="deflate")
    assert updated(NO_CODEC, zlib.compress(b"ab"), stored).content_encoding == "deflate"
    assert updated(NO_CODEC, b"ab", stored).content_encoding == ""


@pytest.mark.parametrize("amount", [501, 501.5], ids=["exact", "rounded"])
def test_metadata_that_changes_how_the_body_decodes_is_not_inherited(amount):
    def decode(value):
        return int(value.body) * (100 if ("unit", "dollars") in value.meta else 1)

    stored = Value(body=b"5", meta=(("author", "ann"), ("unit", "dollars")))
    value = updated(Codec(lambda cents: Value(body=b"%d" % cents), decode), amount, stored)
    assert value.meta == (("author", "ann"),)


def test_metadata_that_is_part_of_the_object_is_inherited():
    codec = Codec(lambda pair: Value(body=pair[0]), lambda value: (value.body, value.meta))
    assert updated(codec, (b"2", DESCRIBED.meta), DESCRIBED).meta == DESCRIBED.meta


@pytest.mark.parametrize("old", [{}, {"email": "old"}])
def test_encoder_may_modify_or_reject_the_old_object(old):
    def encode(user):
        return Value(body=json.dumps(user).encode(), indexes=(("email_bin", user.pop("email")),))

    stored = replace(DESCRIBED, body=json.dumps(old).encode())
    codec = Codec(encode, lambda value: json.loads(value.body))
    inheritance = Inheritance(Found(siblings=(stored,), context=None, codec=codec))
    assert inheritance.current == old
    assert inheritance.encode({"email": "new"}).indexes == (("email_bin", "new"), *stored.indexes)


@pytest.mark.parametrize("rest", [{"author": "ann", "at": 7}, {"author": "bob", "at": 7}, {}])
def test_metadata_that_the_codec_only_reads_is_inherited(rest):
    def decode(value):
        author = dict(value.meta).get("author")
        return {"text": value.body, "author": author, "at": value.modified_at_ms}

    codec = Codec(lambda page: Value(body=page["text"]), decode)
    assert updated(codec, {"text": b"2"} | rest, DESCRIBED).meta == DESCRIBED.meta
