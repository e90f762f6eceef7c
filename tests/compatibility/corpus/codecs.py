"""Programs for custom codecs, metadata and index entries."""

import gzip
import json
from dataclasses import replace

from dynamo import JSON, TEXT, Codec, Value


def metadata(run):
    raw, documents, owner = run.bucket(), run.bucket(codec=JSON), run.word()
    value = Value(body=b"[1]", content_type="application/json", meta=(("author", owner),))
    for name, bucket, change in (
        ("update", documents, lambda old: [*old, 2]),
        ("update with a new Value", documents, lambda _: Value(body=b"[]")),
        ("update with a changed Value", raw, lambda old: replace(old, body=b"[]")),
    ):
        raw.put(name, value)
        run.write(name, bucket.update, name, change)
    run.write("index", documents.put, "k", 1, indexes={"owner_bin": owner, "age_int": run.number()})
    run.step("query", documents.query, "owner_bin", owner)
    run.write("update an indexed key", documents.update, "k", lambda old: old + 1)
    run.write("new terms", documents.update, "k", abs, indexes={"owner_bin": "b", "age_int": 1})
    run.write("content type", documents.put, "typed", 1, content_type="application/ld+json")
    run.write("update a content type", documents.update, "typed", lambda old: old + 1)
    raw.put("latin", "café".encode("latin-1"), content_type="text/plain; charset=latin-1")
    run.write("update Latin-1 text", run.bucket(codec=TEXT).update, "latin", lambda old: old + "東")


def codec_reads_metadata(run):
    def decode(value):
        author = dict(value.meta).get("author")
        return {"text": value.body.decode(), "author": author, "at_ms": value.modified_at_ms}

    def edit(key):
        return pages.update(key, lambda page: page | {"text": run.text()})["text"]

    pages = run.bucket(codec=Codec(lambda page: Value(body=page["text"].encode()), decode))
    run.bucket().put("k", Value(body=b"old", meta=(("author", run.word()),)))
    run.write("update", edit, "k")


def codec_writes_metadata(run):
    def encode(page):
        meta = (("draft", "yes"),) if page["draft"] else ()
        return Value(body=page["text"].encode(), meta=meta, indexes=(("text_bin", page["text"]),))

    def decode(value):
        return {"text": value.body.decode(), "draft": "draft" in dict(value.meta)}

    pages = run.bucket(codec=Codec(encode, decode))
    run.write("put", pages.put, "k", {"text": run.word(), "draft": True})
    run.write("edit", pages.update, "k", lambda page: page | {"text": run.word()})
    run.write("publish", pages.update, "k", lambda page: page | {"draft": False})
    run.write("failing encoder", pages.put, "other", {})


def codec_changes_format(run):
    def decode(value):
        if dict(value.meta).get("format") == "csv":
            return value.body.decode().split(",")
        is_compressed = value.content_encoding == "gzip"
        return json.loads(gzip.decompress(value.body) if is_compressed else value.body)

    lists = run.bucket(codec=Codec(lambda items: Value(body=json.dumps(items).encode()), decode))
    lists.put("csv", Value(body=b"a,b", meta=(("format", "csv"),)))
    lists.put("gzip", Value(body=gzip.compress(b'["a"]', mtime=0), content_encoding="gzip"))
    for key in ("csv", "gzip"):
        run.write(f"update {key}", lists.update, key, lambda items: [*items, run.word()])
    lists.put("damaged", Value(body=b"{"))
    run.step("get a damaged value", lists.get, "damaged")
    run.write("load a damaged value", lists.get_or_load, "damaged", lambda: ["loaded"])


PROGRAMS = [metadata, codec_reads_metadata, codec_writes_metadata, codec_changes_format]
