"""Request headers about a value: its causal context, and what is stored along with its body. Pure.

Error texts are Riak's to the letter where Riak has one, because clients match on them.
"""

import re
from binascii import a2b_base64
from collections.abc import Iterable, Mapping

import msgspec

from dynamo.core.encoding.codec import decode_context
from dynamo.core.encoding.header_values import FIELDS_CHARS_MAX as FIELDS_CHARS_MAX
from dynamo.core.encoding.header_values import indexes_of as indexes_of
from dynamo.core.encoding.header_values import media_type_and_charset
from dynamo.core.values import Link
from dynamo.core.versioning.siblings import Context
from dynamo.errors import BadRequest, CodecError
from dynamo.http.paths import PathNames, PathStyle, decode_path_part

Headers = Mapping[str, str]
"""Names without regard to case; `items()` may have a name more than once."""

VCLOCK = "X-Riak-Vclock"
IDEMPOTENCY_KEY = "Idempotency-Key"
ATTEMPT = "X-Dynamo-Attempt"
UUID_7_PATTERN = "H{8}-H{4}-7H{3}-[89abAB]H{3}-H{12}".replace("H", "[0-9a-fA-F]")
REQUEST_ID = "X-Request-Id"
SESSION = "X-Dynamo-Session"
IF_NOT_MODIFIED = "X-Riak-If-Not-Modified"

_MEDIA_TYPE = re.compile(r"[^/;]+/[^/;]+(?:;|\Z)")
_LINK = re.compile(
    r"\s*<(?:/buckets/([^/>]+)/keys/([^/>]+)|/riak/([^/>]+)/([^/>]+))>\s*;\s*riaktag=\"([^\"]+)\"\s*"
)
_LINK_UP = re.compile(r"\s*<(?:/buckets|/riak)/([^/>]+)>\s*;\s*rel=\"up\"\s*")

_RIAK_PREFIX = "x-riak-"
_META = "x-riak-meta-"
_INDEX = "x-riak-index-"


# -- contexts ------------------------------------------------------------------------------------


def context_of(headers: Headers, name: str = VCLOCK) -> Context | None:
    """The causal context in a header; None if the header is missing.

    Raises:
        BadRequest: the header holds no context.
    """
    text = headers.get(name)
    if text is None:
        return None
    try:
        return decode_context(a2b_base64(text, strict_mode=True))
    except (ValueError, CodecError) as error:
        raise BadRequest(
            f"{name} must be a context returned by an earlier read: {error}"
        ) from error


# -- values --------------------------------------------------------------------------------------


def is_media_type(content_type: str) -> bool:
    """Whether a content type begins with `type/subtype`."""
    return _MEDIA_TYPE.match(content_type) is not None


class ValueHeaders(msgspec.Struct, frozen=True):
    """What the headers of a write say about the value in its body."""

    content_type: str
    content_encoding: str
    meta: tuple[tuple[str, str], ...]
    link_line: str
    indexes: tuple[tuple[str, str], ...]


def parse_value_headers(headers: Headers, content_type: str) -> ValueHeaders:
    """Read what the headers of a write say about its value.

    Args:
        headers: of the request.
        content_type: the request's `Content-Type`.

    Raises:
        BadRequest: a header is not valid.
    """
    meta: dict[str, str] = {}
    indexed: dict[str, str] = {}
    links: list[str] = []
    content_encoding = ""
    for name, value in headers.items():
        name = name.lower()
        if name.startswith(_RIAK_PREFIX):
            if name.startswith(_META):
                _add(meta, name[len(_META) :], value)
            elif name.startswith(_INDEX):
                _add(indexed, name[len(_INDEX) :], value)
        elif name == "link":
            links.append(value)
        elif name == "content-encoding":
            content_encoding = value
    return ValueHeaders(
        media_type_and_charset(content_type) if ";" in content_type else content_type,
        content_encoding,
        tuple(meta.items()),
        ",".join(links),
        indexes_of(indexed) if indexed else (),
    )


def _add(lines: dict[str, str], name: str, value: str) -> None:
    lines[name] = f"{lines[name]}, {value}" if name in lines else value


def links_of(lines: Iterable[str], target: PathNames) -> tuple[Link, ...]:
    """The links in `Link` headers, without the link to the value's own bucket.

    Raises:
        BadRequest: a header holds anything else.
    """
    links: list[Link] = []
    for entry in ",".join(lines).split(","):
        if match := _LINK.fullmatch(entry):
            bucket, key, old_bucket, old_key, tag = match.groups()
            links.append(
                (
                    decode_path_part(bucket or old_bucket),
                    decode_path_part(key or old_key),
                    decode_path_part(tag),
                )
            )
        elif match := _LINK_UP.fullmatch(entry):
            if decode_path_part(match[1]) != target.bucket:
                raise _bad_link(target)
        elif entry.strip():
            raise _bad_link(target)
    return tuple(links)


def _bad_link(target: PathNames) -> BadRequest:
    form = "/riak/BUCKET/KEY" if target.style is PathStyle.OLD else "/buckets/BUCKET/keys/KEY"
    return BadRequest(f'Invalid Link header. Links must be of the form\n<{form}>; riaktag="TAG"')
