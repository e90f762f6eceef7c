import pytest
from hypothesis import given
from hypothesis import strategies as st
from multidict import CIMultiDict

from dynamo.core.versioning.conditions import ResourceState, find_mismatch
from dynamo.http.negotiation import (
    FAILED,
    NOT_MODIFIED,
    accepts_charset,
    accepts_gzip,
    applicable_range_header,
    byte_range,
    choose_media_type,
    has_read_conditions,
    has_write_conditions,
    parse_condition,
    parse_http_date_s,
    precondition_status,
    rejects_every_encoding,
)
from dynamo.http.render import http_date

NOW_MS = 1_795_000_000_000
HOUR_MS = 3_600_000
THERE = ResourceState(exists=True, tag="tag", modified_at_ms=NOW_MS - HOUR_MS + 321)
GONE = ResourceState(exists=False, tag="", modified_at_ms=0)
TEXT, PARTS, JSON = "text/plain", "multipart/mixed", "application/json"


@pytest.mark.parametrize(
    ("accept_encoding", "taken"),
    [
        (None, False),
        ("", False),
        ("gzip", True),
        ("GZip", True),
        ("deflate, gzip;q=0.001, br", True),
        ("identity, gzip", True),
        ("gzip;q=0.5, identity;q=0.5", True),
        ("gzip;q=0.5, identity", False),
        ("gzip;q=0", False),
        ("gzip; q=0.000, *", False),
        ("gzip;q=0, gzip", False),
        ("*", False),
        ("*, identity;q=0", True),
        ("*;q=0, identity;q=0", False),
        ("identity", False),
        ("x-gzip, bzip2", False),
        (";;,,=;q", False),
        ("gzip" + ", deflate" * 100, True),
    ],
)
def test_gzip_is_used_when_ranked_at_least_as_high_as_identity(accept_encoding, taken):
    assert accepts_gzip(accept_encoding) is taken


@pytest.mark.parametrize(
    ("accept_encoding", "refused"),
    [
        (None, False),
        ("", False),
        ("br", False),
        ("identity;q=0", True),
        ("br, identity;q=0.0", True),
        ("*;q=0", True),
        ("gzip;q=0, identity;q=0, *", True),
        ("gzip;q=0", False),
        ("gzip;q=0.1, identity;q=0", False),
        ("identity;q=0, *", False),
        ("identity;q=0.1, *;q=0", False),
        ("identity, *;q=0", False),
    ],
)
def test_header_that_rejects_every_encoding_is_detected(accept_encoding, refused):
    assert rejects_every_encoding(accept_encoding) is refused


@given(accept_encoding=st.text(max_size=300))
def test_accept_encoding_predicates_are_mutually_exclusive(accept_encoding):
    assert not (accepts_gzip(accept_encoding) and rejects_every_encoding(accept_encoding))


@pytest.mark.parametrize(
    ("accept", "offers", "chosen"),
    [
        (None, (TEXT, PARTS), TEXT),
        ("*/*", (TEXT, PARTS), TEXT),
        ("*", (TEXT, PARTS), TEXT),
        (PARTS, (TEXT, PARTS), PARTS),
        ("multipart/mixed, */*;q=0.5", (TEXT, PARTS), PARTS),
        ("*/*;q=0.5, multipart/mixed", (TEXT, PARTS), PARTS),
        ("*/*, multipart/mixed", (TEXT, PARTS), PARTS),
        ("multipart/mixed, */*", (TEXT, PARTS), TEXT),
        ("text/plain, */*", (PARTS, TEXT), PARTS),
        ("multipart/mixed;q=0.5, text/plain;q=0.5", (PARTS, TEXT), TEXT),
        ("text/*, multipart/*;q=0.9", (PARTS, TEXT), TEXT),
        ("multipart/*", (TEXT, PARTS), PARTS),
        ("TEXT/Plain", (TEXT,), TEXT),
        ("text/plain;charset=utf-8", (TEXT,), TEXT),
        (TEXT, ("Text/Plain; charset=x",), "Text/Plain; charset=x"),
        ("text/*;q=0.5, application/json", (JSON,), JSON),
        (JSON, (TEXT, PARTS), None),
        ("image/png", (JSON,), None),
        ("text/plain;q=0", (TEXT,), None),
        ("", (TEXT,), None),
        (f"{TEXT}," * 100, (TEXT,), TEXT),
    ],
)
def test_best_matching_media_type_is_chosen(accept, offers, chosen):
    assert choose_media_type(accept, offers) == chosen


@given(accept=st.text(alphabet="texplain/*;q=0.15, ", max_size=40))
def test_arbitrary_accept_selects_offer_or_none(accept):
    assert choose_media_type(accept, (TEXT, PARTS)) in (TEXT, PARTS, None)


@pytest.mark.parametrize(
    ("accepted", "content_type", "admitted"),
    [
        (None, "text/plain; charset=utf-8", True),
        ("iso-8859-1", "text/plain", True),
        ("iso-8859-1", "text/plain; charset=utf-8", False),
        ("UTF-8;q=0.3", 'text/plain; x=y; Charset="utf-8"', True),
        ("utf-8;q=0", "text/plain; charset=utf-8", False),
        ("iso-8859-1, *;q=0.1", "text/plain; charset=utf-8", True),
    ],
)
def test_accepts_charset(accepted, content_type, admitted):
    assert accepts_charset(accepted, content_type) is admitted


# -- conditions ----------------------------------------------------------------------------------


def _write_status(headers, current):
    return find_mismatch(parse_condition(headers), current) and FAILED


def _date(minutes):
    return http_date(THERE.modified_at_ms + minutes * 60_000)


@pytest.mark.parametrize(
    ("headers", "read", "write"),
    [
        ({}, None, None),
        ({"If-None-Match": '"tag"'}, NOT_MODIFIED, FAILED),
        ({"If-None-Match": 'W/"tag"'}, NOT_MODIFIED, FAILED),
        ({"If-None-Match": '"a", "tag"'}, NOT_MODIFIED, FAILED),
        ({"If-None-Match": "*"}, NOT_MODIFIED, FAILED),
        ({"If-None-Match": '"other"'}, None, None),
        ({"If-None-Match": "tag"}, None, FAILED),
        ({"If-Match": '"tag"'}, None, None),
        ({"If-Match": 'W/"tag"'}, FAILED, FAILED),
        ({"If-Match": '"tag-gzip"'}, None, None),
        ({"If-Match": '"tag"', "If-Unmodified-Since": _date(-1)}, None, None),
        ({"If-Match": "*"}, None, None),
        ({"If-Match": '"other"'}, FAILED, FAILED),
        ({"If-Match": "tag"}, None, None),
        ({"If-Match": "other"}, FAILED, FAILED),
        ({"If-Match": "W/tag"}, FAILED, FAILED),
        ({"If-Modified-Since": _date(0)}, None, None),
        ({"If-Modified-Since": _date(1)}, NOT_MODIFIED, None),
        ({"If-Modified-Since": _date(-1)}, None, None),
        ({"If-Modified-Since": _date(24 * 60)}, None, None),
        ({"If-Modified-Since": "garbage"}, None, None),
        ({"If-Unmodified-Since": _date(0)}, None, None),
        ({"If-Unmodified-Since": _date(-1)}, FAILED, FAILED),
        ({"If-Unmodified-Since": "garbage"}, None, None),
        ({"If-None-Match": '"other"', "If-Modified-Since": _date(1)}, None, None),
        ({"If-Match": '"other"', "If-None-Match": '"tag"'}, FAILED, FAILED),
    ],
)
def test_preconditions_on_existing_object(headers, read, write):
    given_headers = CIMultiDict(headers)
    assert precondition_status(given_headers, THERE, now_ms=NOW_MS) == read
    assert _write_status(given_headers, THERE) == write
    assert has_read_conditions(given_headers) or read is None
    assert has_write_conditions(given_headers) or write is None


@pytest.mark.parametrize(
    ("headers", "failed"),
    [
        ({"If-None-Match": "*"}, None),
        ({"If-None-Match": '""'}, None),
        ({"If-Match": "*"}, FAILED),
        ({"If-Match": '"tag"'}, FAILED),
        ({"If-Match": '""'}, FAILED),
        ({"If-Unmodified-Since": _date(-600)}, None),
    ],
)
def test_preconditions_on_missing_object(headers, failed):
    assert _write_status(CIMultiDict(headers), GONE) == failed


@pytest.mark.parametrize(
    ("date", "seconds"),
    [
        (None, None),
        ("", None),
        ("Thu, 01 Jan 1970 00:00:10 GMT", 10),
        ("Thursday, 01-Jan-70 00:00:10 GMT", 10),
        ("Thu Jan  1 00:00:10 1970", 10),
        ("Thu, 99 Jan 1970 99:00:10 GMT", None),
        ("Mon, 30 Feb 1970 00:00:10 GMT", None),
        ("Thu, 01 Jan 1970 23:59:60 GMT", None),
        ("Thu, 01 Jan 1970 01:00:10 +0100", 10),
        ("Mon, 01 Jan 99999999999 00:00:00 GMT", None),
    ],
)
def test_parse_http_date(date, seconds):
    assert parse_http_date_s(date) == seconds


@given(date=st.text(max_size=40))
def test_parse_http_date_never_raises(date):
    assert isinstance(parse_http_date_s(date), int | None)


# -- ranges --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("wanted", "part"),
    [
        (None, None),
        ("bytes=0-1", (0, 2)),
        ("bytes=2-", (2, 10)),
        ("bytes=-3", (7, 10)),
        ("bytes=-99", (0, 10)),
        ("bytes=0-99", (0, 10)),
        ("bytes=9-9", (9, 10)),
        ("bytes=10-", None),
        ("bytes=5-4", None),
        ("bytes=-0", None),
        ("bytes=-", None),
        ("bytes=0-1,3-4", None),
        ("lines=0-1", None),
        ("bytes=٣-", None),
        ("bytes=" + "9" * 100 + "-", None),
    ],
)
def test_byte_range(wanted, part):
    assert byte_range(wanted, 10) == part


def test_byte_range_is_none_for_empty_body():
    assert byte_range("bytes=0-", 0) is None
    assert byte_range("bytes=-5", 0) is None


@pytest.mark.parametrize(
    ("headers", "applies"),
    [
        ({"If-Unmodified-Since": _date(0)}, False),
        ({"If-Unmodified-Since": _date(1)}, True),
        ({"If-Unmodified-Since": _date(0), "If-Match": '"tag"'}, True),
        ({"If-Unmodified-Since": _date(0), "If-Range": '"tag"'}, True),
    ],
)
def test_range_is_not_served_on_the_date_of_the_last_write_alone(headers, applies):
    assert bool(applicable_range_header({"Range": "bytes=1-", **headers}, THERE)) == applies


def test_etag_that_is_not_utf_8_can_be_sent_to_other_nodes():
    header = b'"\x87", \xdf'.decode("utf-8", "surrogateescape")
    condition = parse_condition({"If-Match": header, "If-None-Match": header})
    assert [tag.isascii() for tag in condition.if_match + condition.if_none_match] == [True] * 4
