"""Content negotiation, ranges, and the parsing of conditions (`If-...` headers). Pure."""

import re
from calendar import timegm
from collections.abc import Mapping
from email.utils import parsedate_to_datetime
from functools import lru_cache

from msgspec.structs import replace

from dynamo.core.versioning.conditions import (
    ANY_TAG,
    Condition,
    Mismatch,
    ResourceState,
    find_mismatch,
)

Headers = Mapping[str, str]

NOT_MODIFIED = 304
FAILED = 412

_CACHED_CHARS_MAX = 256  # longer headers are not cached
_TAG = re.compile(r'(W/)?"([^"]*)"')
_OWN_TAG = re.compile(r"\*|null|[0-9a-f]{16}")
_BARE_TAG = re.compile(r'(W/)?([^\s,"]+)')
_RANGE = re.compile(r"bytes=([0-9]{0,18})-([0-9]{0,18})")
_QUALITY = re.compile(r"q=(0(?:\.[0-9]{0,3})?|1(?:\.0{0,3})?)", re.IGNORECASE)

ANYTHING = "*/*"

GZIP_TAG = "-gzip"
"""The suffix of a gzipped answer's ETag, since its bytes differ from the plain answer's.

See RFC 9110, 8.8.3.3. Conditional headers accept the ETag with or without the suffix.
"""


# -- media types ---------------------------------------------------------------------------------


def negotiate_media_type(
    headers: Headers, offers: tuple[str, ...], *, has_encoding: bool = False
) -> str | None:
    """The media type to answer with; None if the client accepts none of them.

    Args:
        headers: of the request.
        offers: the media types in which the answer can be sent.
        has_encoding: the value was stored with an encoding, which is sent whatever the client
            accepts.
    """
    if not has_encoding and rejects_every_encoding(headers.get("Accept-Encoding")):
        return None
    return choose_media_type(headers.get("Accept"), offers)


def accepts_anything(headers: Headers) -> bool:
    """Whether the client accepts every media type and charset."""
    return (
        "Accept-Charset" not in headers and negotiate_media_type(headers, (ANYTHING,)) is not None
    )


def choose_media_type(accept: str | None, offers: tuple[str, ...]) -> str | None:
    """The media type in `offers` that the `Accept` header prefers; None if it allows none.

    Of types with equal quality the last one wins, as in Riak: its Java client sends
    `*/*, multipart/mixed` to get siblings whole. A wildcard stands for the first offer it matches.

    Args:
        accept: the header, None if there is none.
        offers: media types; their parameters are ignored.
    """
    if accept is None or accept == ANYTHING:
        return offers[0]
    if len(accept) > _CACHED_CHARS_MAX or sum(map(len, offers)) > _CACHED_CHARS_MAX:
        return _choose(accept, offers)
    return _choose_cached(accept, offers)


def _choose(accept: str, offers: tuple[str, ...]) -> str | None:
    for media_range in _by_quality(accept):
        for offer in offers:
            if _matches(media_range, offer.partition(";")[0].strip().lower()):
                return offer
    return None


_choose_cached = lru_cache(maxsize=256)(_choose)


def _matches(media_range: str, offer: str) -> bool:
    if media_range in (ANYTHING, "*"):
        return True
    if media_range.endswith("/*"):
        return offer.startswith(media_range[:-1])
    return media_range == offer


def _by_quality(listed: str) -> list[str]:
    """The names in an `Accept...` header in lower case, by descending `q`, omitting `q=0`.

    Among equals the last comes first.
    """
    admitted = [entry for entry in _parse_accept(listed) if entry[1] > 0]
    worst_first = sorted(admitted, key=lambda entry: entry[1])
    return [name for name, _ in worst_first[::-1]]


def _parse_accept(listed: str) -> list[tuple[str, float]]:
    """The names in an `Accept...` header, in lower case, and the quality of each, 0 to 1."""
    entries = [(entry.partition(";")[0].strip().lower(), entry) for entry in listed.split(",")]
    return [(name, quality_of(entry)) for name, entry in entries if name]


def quality_of(entry: str) -> float:
    """The quality (`q=`) of one entry of an `Accept...` header, 0 to 1."""
    quality = 1.0
    for parameter in entry.split(";")[1:]:
        if match := _QUALITY.fullmatch(parameter.strip()):
            quality = float(match[1])
    return quality


def accepts_charset(accept_charset: str | None, content_type: str) -> bool:
    """Whether the client accepts the charset of a stored content type, if that names one."""
    if accept_charset is None:
        return True
    for parameter in content_type.split(";")[1:]:
        name, _, charset = parameter.strip().partition("=")
        if name.lower() == "charset":
            return not {charset.strip('"').lower(), "*"}.isdisjoint(_by_quality(accept_charset))
    return True


# -- content codings -----------------------------------------------------------------------------


def accepts_gzip(accept_encoding: str | None) -> bool:
    """Whether the client prefers an answer with gzip.

    Args:
        accept_encoding: the header, None if there is none.
    """
    return accept_encoding is not None and _coding_of(accept_encoding) == "gzip"


def rejects_every_encoding(accept_encoding: str | None) -> bool:
    """Whether the client accepts neither a plain answer nor one with gzip."""
    return accept_encoding is not None and _coding_of(accept_encoding) is None


def _coding_of(accept_encoding: str) -> str | None:
    if len(accept_encoding) > _CACHED_CHARS_MAX:
        return _preferred_coding(accept_encoding)
    return _coding_cached(accept_encoding)


def _preferred_coding(accept_encoding: str) -> str | None:
    """The coding that the client prefers, "gzip" or "identity"; None if it accepts neither.

    A header of only `*` gives "identity".
    """
    ranked = dict(reversed(_parse_accept(accept_encoding)))  # the first duplicate wins
    others = ranked.get("*")
    identity = ranked.get("identity", 1.0 if others is None else others)
    gzip = ranked.get("gzip", 0.0 if others is None or identity else others)
    if gzip and gzip >= ranked.get("identity", 0.0):
        return "gzip"
    return "identity" if identity else None


_coding_cached = lru_cache(maxsize=256)(_preferred_coding)


# -- Riak's clients -------------------------------------------------------------------------------

_JAVA_CLIENT = re.compile(r"Apache-HttpClient/4\.[0-3]\b\S* \(java 1\.5\)")
"""The HTTP library of Riak's Java client, whose reads and deletes have no other identifier."""


def is_from_riak_client(headers: Headers) -> bool:
    """Most of Riak's clients send their ID only with a PUT, but always accept siblings."""
    accepted = headers.get("Accept", "")
    return (
        "X-Riak-ClientId" in headers
        or ("multipart/mixed" in accepted and "*/*" in accepted)
        or _JAVA_CLIENT.fullmatch(headers.get("User-Agent", "")) is not None
    )


# -- conditions ----------------------------------------------------------------------------------


def has_read_conditions(headers: Headers) -> bool:
    """Whether a read has conditions."""
    return (
        "If-None-Match" in headers
        or "If-Match" in headers
        or "If-Modified-Since" in headers
        or "If-Unmodified-Since" in headers
    )


def has_write_conditions(headers: Headers) -> bool:
    """Whether a write has conditions."""
    return "If-None-Match" in headers or "If-Match" in headers or "If-Unmodified-Since" in headers


def parse_condition(headers: Headers, *, is_write: bool = True) -> Condition:
    """The condition in the headers that both reads and writes can have.

    Some clients quote the `*` of `If-None-Match`, and Riak's Java client sends `null` instead.
    Treating that as an ETag, which never matches, would let a write replace the value that the
    header was meant to protect.
    """
    return Condition(
        _plain_tags(headers.get("If-Match"), weak=False),
        _plain_tags(headers.get("If-None-Match"), weak=True, any_wildcard=is_write),
        parse_http_date_s(headers.get("If-Unmodified-Since")),
    )


def precondition_status(headers: Headers, current: ResourceState, *, now_ms: int) -> int | None:
    """The status that answers a read if a condition does not hold; None if all hold."""
    condition = parse_condition(headers, is_write=False)
    if not has_quoted_etag(headers.get("If-None-Match", "*")):  # Riak sends the value in this case
        condition = replace(condition, if_none_match=None)
    if (mismatch := find_mismatch(condition, current)) is not None:
        return NOT_MODIFIED if mismatch is Mismatch.IF_NONE_MATCH else FAILED
    if "If-None-Match" in headers or not current.exists:
        return None  # ETags are exact, so If-None-Match overrides the date (RFC 9110, 13.1.3)
    since_s = parse_http_date_s(headers.get("If-Modified-Since"))
    # The second of the last write may have had earlier writes too (RFC 9110, 8.8.2.2).
    if since_s is not None and current.modified_at_ms // 1000 < since_s <= now_ms // 1000:
        return NOT_MODIFIED
    return None


def _plain_tags(
    header: str | None, *, weak: bool, any_wildcard: bool = False
) -> tuple[str, ...] | None:
    """The ETags in a header, without `GZIP_TAG`. With `weak`, those marked `W/` count too.

    The quotes may be omitted, as they are in `vtag` and in the output of `dynamo get --json`.
    With `any_wildcard`, a `*` matches every ETag even if it is quoted or part of a list.
    """
    if header is None:
        return None
    if header.strip() == "*" or (any_wildcard and header.strip() == "null"):
        return (ANY_TAG,)
    # A condition is sent to other nodes as UTF-8. This store's ETags are ASCII, so none is changed.
    header = header.encode("ascii", "backslashreplace").decode()
    listed = _TAG.findall(header) + _BARE_TAG.findall(_TAG.sub(",", header))
    tags = (tag.removesuffix(GZIP_TAG) for marked, tag in listed if weak or not marked)
    return tuple(tag for tag in tags if any_wildcard or tag != ANY_TAG)


def has_quoted_etag(header: str) -> bool:
    """Whether a header is `*` or lists an ETag in the standard form."""
    return header.strip() == "*" or _TAG.search(header) is not None


def is_etag_list(header: str) -> bool:
    """Whether a header is `*` or lists ETags. One without quotes must have this store's form."""
    bare = [tag for _, tag in _BARE_TAG.findall(_TAG.sub(",", header))]
    is_listed = bool(bare) or _TAG.search(header) is not None
    return is_listed and all(_OWN_TAG.fullmatch(tag.removesuffix(GZIP_TAG)) for tag in bare)


def matching_etag(headers: Headers, tag: str) -> str | None:
    """The plain or gzip form of `tag` that `If-None-Match` lists; None if it lists neither."""
    listed = _TAG.findall(headers.get("If-None-Match", ""))
    return next(
        (listed_tag for _, listed_tag in listed if listed_tag.removesuffix(GZIP_TAG) == tag), None
    )


def parse_http_date_s(date: str | None) -> int | None:
    """An HTTP date as seconds since 1970; None if it is missing or not valid."""
    if date is None:
        return None
    try:
        return timegm(parsedate_to_datetime(date).utctimetuple())
    except (ValueError, OverflowError, TypeError, IndexError):
        return None


# -- ranges --------------------------------------------------------------------------------------


def applicable_range_header(headers: Headers, current: ResourceState) -> str | None:
    """The `Range` header, unless the client may have the other parts of another version.

    `If-Range` must be the ETag of the uncompressed value. A date in it never matches, because two
    writes can happen in the same second. Neither can `If-Unmodified-Since` vouch for that second.
    """
    if "Range" not in headers:
        return None
    if "If-Range" in headers:
        return headers["Range"] if headers["If-Range"] == f'"{current.tag}"' else None
    date_s = parse_http_date_s(headers.get("If-Unmodified-Since"))
    is_in_doubt = date_s == current.modified_at_ms // 1000 and "If-Match" not in headers
    return None if is_in_doubt else headers["Range"]


def byte_range(range_header: str | None, size: int) -> tuple[int, int] | None:
    """Start and end (exclusive) of the requested part of a body; None for the whole body.

    Several parts, malformed ones, and parts that begin beyond the end are ignored, as HTTP allows.
    """
    match = None if range_header is None else _RANGE.fullmatch(range_header.strip())
    if match is None:
        return None
    first, last = match.groups()
    if first:
        start, end = int(first), min(int(last) + 1, size) if last else size
    else:
        start, end = max(size - int(last or 0), 0), size
    return (start, end) if start < end else None
