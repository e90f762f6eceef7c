"""Requests share cached results despite unknown headers, but never see each other's headers."""

from operator import methodcaller
from random import Random

import pytest

from dynamo.http.header_cache import DECLARED_NAMES, VARYING, is_in_cache_key
from dynamo.http.server.heads import LargeHeadBudget, decode_header_fields_cached
from dynamo.http.server.reader import RequestReader

VALIDATED = {b"host", b"content-length", b"transfer-encoding"}
NAMES = [
    *sorted(name.decode() for name in (DECLARED_NAMES | VARYING) - VALIDATED),
    *("if-match", "range", "x-riak-meta-a", "x-dynamo-new", "x-request-id", "cookie", "x-new"),
]
GETTERS = {name: methodcaller("get", name) for name in NAMES}


@pytest.fixture
def parse():
    reader = RequestReader(LargeHeadBudget(), lambda: None)

    def parse_lines(lines):
        head = "".join(f"{name}: {value}\r\n" for name, value in lines)
        reader.feed(f"GET / HTTP/1.1\r\nHost: x\r\n{head}\r\n".encode())
        return reader.requests.pop()

    return parse_lines


def random_lines(random):
    spell = random.choice([str.lower, str.title, str.upper])
    return [
        (spell(name), random.choice("ab")) for name in random.sample(NAMES, random.randrange(4))
    ]


@pytest.mark.parametrize("seed", range(3))
def test_request_sees_only_its_own_headers(parse, seed):
    random = Random(seed)
    sent = [random_lines(random) for _ in range(150)]
    requests = [parse(lines) for lines in sent]
    for lines, request in zip(sent, requests, strict=True):
        own = {name.lower(): value for name, value in lines}
        assert request.derived[dict].items() <= {("Host", "x"), *lines}
        for name, getter in GETTERS.items():
            assert request.headers.get(name) == own.get(name)
            if is_in_cache_key(name.encode()):
                assert request.derived[getter] == own.get(name)
            else:
                with pytest.raises(LookupError, match="DECLARED_NAMES"):
                    request.derived[getter]


@pytest.mark.parametrize(("count", "size"), [(1, 16), (5, 16), (50, 16), (1, 5000)])
def test_unknown_headers_never_cause_a_cache_miss(parse, count, size):
    random = Random(count)
    for _ in range(30):
        lines = random_lines(random)
        decode_header_fields_cached.cache_clear()  # its entries can outlive the shared ones
        first = parse(lines)
        misses = decode_header_fields_cached.cache_info().misses
        for _ in range(count):
            line = (random.randbytes(3).hex(), random.randbytes(size).hex())
            lines.insert(random.randint(0, len(lines)), line)
        second = parse(lines)
        assert second.derived is first.derived
        assert decode_header_fields_cached.cache_info().misses == misses


def test_large_declared_headers_are_not_cached(parse):
    lines = [("X-Riak-Meta-A", "a" * 5000)]
    assert parse(lines).derived is not parse(lines).derived
