import re
from urllib.parse import quote, quote_plus

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from dynamo.http.paths import PathNames, PathStyle, PathTable, decode_path_part
from dynamo.http.render import object_path
from tests.support.routes import ROUTES

OLD, BUCKETS, TYPES = PathStyle.OLD, PathStyle.BUCKETS, PathStyle.TYPES

# For each path its first operation, without the style in its name.
resolve = PathTable(
    {r.path: re.sub("Old|Typed|WholePath", "", r.name) for r in ROUTES[::-1]}
).resolve


@pytest.mark.parametrize(
    ("path", "resource", "target"),
    [
        ("/", "listResources", PathNames()),
        ("", "listResources", PathNames()),
        ("/ping", "ping", PathNames()),
        ("//ping//", "ping", PathNames()),
        ("/stats", "readStats", PathNames()),
        ("/buckets", "listBuckets", PathNames()),
        ("/riak", "listBuckets", PathNames(OLD)),
        ("/types/t/buckets", "listBuckets", PathNames(TYPES, b"t")),
        ("/buckets/b/keys", "listKeys", PathNames(bucket=b"b")),
        ("/types/t/buckets/b/keys/", "listKeys", PathNames(TYPES, b"t", b"b")),
        ("/buckets/b/props", "readBucketProperties", PathNames(bucket=b"b")),
        ("/types/t/buckets/b/props", "readBucketProperties", PathNames(TYPES, b"t", b"b")),
        ("/types/t/props", "readTypeProperties", PathNames(TYPES, b"t")),
        ("/riak/b", "readBucket", PathNames(OLD, bucket=b"b")),
        ("/riak/b/k", "readObject", PathNames(OLD, bucket=b"b", key=b"k")),
        ("/buckets/b/keys/k", "readObject", PathNames(bucket=b"b", key=b"k")),
        ("/buckets//b/keys//k", "readObject", PathNames(bucket=b"b", key=b"k")),
        ("/types/t/buckets/b/keys/k", "readObject", PathNames(TYPES, b"t", b"b", b"k")),
        ("/buckets/keys/keys/keys", "readObject", PathNames(bucket=b"keys", key=b"keys")),
        ("/buckets/b/keys/k/preflist", "readPreferenceList", PathNames(bucket=b"b", key=b"k")),
        (
            "/types/t/buckets/b/keys/k/preflist/",
            "readPreferenceList",
            PathNames(TYPES, b"t", b"b", b"k"),
        ),
        ("/buckets/b/keys/preflist", "readObject", PathNames(bucket=b"b", key=b"preflist")),
        ("/buckets/a%2Fb/keys/c%2fd", "readObject", PathNames(bucket=b"a/b", key=b"c/d")),
        ("/buckets/b/keys/a+b%20c", "readObject", PathNames(bucket=b"b", key=b"a b c")),
        ("/buckets/b/keys/a%zz%4", "readObject", PathNames(bucket=b"b", key=b"a%zz%4")),
        ("/buckets/b/keys/%ff%00", "readObject", PathNames(bucket=b"b", key=b"\xff\0")),
        ("/buckets/b/keys/..", "readObject", PathNames(bucket=b"b", key=b"..")),
        ("http://host:1/ping", "ping", PathNames()),
        ("HTTPS://host/buckets/b/keys/k", "readObject", PathNames(bucket=b"b", key=b"k")),
        ("/admin/members", "readMembers", PathNames()),
        ("/admin/ring", "readRing", PathNames()),
        ("/admin/divergence", "readDivergence", PathNames()),
        ("/admin/tombstones", "readTombstones", PathNames()),
        ("/admin/bucket-types", "listTypes", PathNames()),
        ("/admin/bucket-types/t%2F", "readTypeStatus", PathNames(TYPES, b"t/")),
        (
            "/admin/bucket-types/t/activate",
            "activateType",
            PathNames(TYPES, b"t"),
        ),
        ("/admin/hints", "readHints", PathNames()),
        ("/admin/hints/wait", "waitForHints", PathNames()),
        ("/admin/locate/b/k", "locate", PathNames(bucket=b"b", key=b"k")),
        ("/admin/local/t/b/k", "readLocal", PathNames(TYPES, b"t", b"b", b"k")),
        (
            "/admin/local/buckets/b/keys/k",
            "readLocal",
            PathNames(bucket=b"b", key=b"k"),
        ),
        (
            "/admin/locate/types/t/buckets/b/keys/k",
            "locate",
            PathNames(TYPES, b"t", b"b", b"k"),
        ),
    ],
)
def test_path_resolves_to_resource(path, resource, target):
    assert resolve(path) == (resource, target)


@pytest.mark.parametrize(
    "path",
    [
        "/nosuch",
        "*",
        "/buckets/b",
        "/buckets/b/keys/k/more",
        "/buckets/b/nosuch",
        "/buckets//keys/k",
        "/riak/b/k/more",
        "/types",
        "/types/t",
        "/types/t/nosuch",
        "/types/t/buckets/b",
        "/types/t/buckets/b/nosuch",
        "/types/t/buckets/b/keys/k/more",
        "/admin",
        "/admin/nosuch",
        "/admin/members/n1/more",
        "/admin/locate",
        "/admin/locate/b",
        "/admin/nosuch/b/k",
        "/admin/local/a/b/c/d",
        "/%70ing",
        "ftp://host/ping",
    ],
)
def test_unknown_path_resolves_to_none(path):
    assert resolve(path) is None


_NAMES = st.binary(min_size=1, max_size=12)


@given(bucket_type=_NAMES, bucket=_NAMES, key=_NAMES, style=st.sampled_from(PathStyle))
@example(bucket_type=b"t", bucket=b"/", key=b"+%2F ", style=TYPES)
def test_object_path_round_trip(bucket_type, bucket, key, style):
    if style is not TYPES:
        bucket_type = b"default"
    target = PathNames(style, bucket_type, bucket, key)
    assert resolve(object_path(target)) == ("readObject", target)


@given(name=st.binary(max_size=30))
def test_decode_path_part_accepts_all_quoting_styles(name):
    assert decode_path_part(quote(name, safe="")) == name
    assert decode_path_part(quote_plus(name)) == name
    assert decode_path_part("".join(f"%{byte:02x}" for byte in name)) == name


@given(path=st.text(max_size=40))
def test_resolve_never_raises(path):
    try:
        path.encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        return
    resolve(path)
