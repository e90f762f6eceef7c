"""The memory use of dump verification."""

import tracemalloc

from dynamo.core.encoding.codec import encode_siblings, encode_value
from dynamo.core.ids import Key, encode_key
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import EMPTY
from dynamo.features.dumps.rules.contents import CollectionChunkBatch, DumpCursor, DumpPage
from dynamo.features.dumps.rules.verifying import DumpVerifier

STATE = encode_siblings(EMPTY.write(b"a" * 8, encode_value(Value(body=b"v")), {}, 0))


def peak_bytes(pages):
    verifier = DumpVerifier()
    tracemalloc.start()
    try:
        for page in range(pages):
            keys = [encode_key(Key(b"t", b"b", b"%d-%d" % (page, at))) for at in range(200)]
            verifier.verify_page(DumpPage(keys, [STATE] * len(keys), DumpCursor()))
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_verifier_memory_does_not_grow_with_the_number_of_keys():
    assert 2 * peak_bytes(2) > peak_bytes(30)


def test_key_with_invalid_chunks_is_omitted_with_its_chunks():
    good, bad = (encode_key(Key(b"t", b"b", name)) for name in (b"good", b"bad"))
    piece = CollectionChunkBatch(bad, [bytes(16)], [b"?"], is_first=True)
    page = DumpPage([bad, good], [STATE, STATE], DumpCursor(), pieces=[piece])
    rest, errors = DumpVerifier().omit_invalid_keys(page)
    assert rest == DumpPage([good], [STATE], DumpCursor(), may_lack=True, omitted=[bad])
    assert errors.keys() == {bad}
