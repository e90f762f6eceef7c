"""A sample key, actors and header for tests of dumps."""

from dynamo.core.cluster.levels import LEVEL_MAX
from dynamo.core.ids import Key, encode_key
from dynamo.features.dumps.rules.contents import DumpHeader, DumpOrigin, KeySelection

KEY = encode_key(Key(b"default", b"b", b"k"))
A, B = b"a" * 8, b"b" * 8


def header_of(buckets=(), n_val=3):
    return DumpHeader(
        origin=DumpOrigin("test", 1),
        began_at_ms=1,
        level=LEVEL_MAX,
        partitions=2,
        n_val=n_val,
        selection=KeySelection(),
        buckets=list(buckets),
    )
