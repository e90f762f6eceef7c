"""GET and HEAD of an object: its value, or all siblings in the form that the client accepts."""

from base64 import b64encode
from collections.abc import Awaitable
from functools import partial
from urllib.parse import quote

from msgspec.structs import replace

from dynamo.api.api import Api
from dynamo.api.contexts import context_of_one_sibling
from dynamo.api.objects import RequestScope, Trace
from dynamo.core.ids import Key
from dynamo.core.objects.views import ObjectView
from dynamo.core.versioning.conditions import etag_of_dot
from dynamo.http.negotiation import (
    GZIP_TAG,
    NOT_MODIFIED,
    accepts_anything,
    accepts_charset,
    applicable_range_header,
    byte_range,
    has_read_conditions,
    is_from_riak_client,
    matching_etag,
    negotiate_media_type,
    precondition_status,
)
from dynamo.http.parameters import NO_PARAMETERS, ObjectParameters
from dynamo.http.paths import PathNames
from dynamo.http.pending import PendingReply
from dynamo.http.render import DRAWN_BITS, random_name, ttl_header_line
from dynamo.http.reply import (
    NO_SIBLING,
    NOT_FOUND,
    PRECONDITION_FAILED,
    VARY,
    VARY_SIBLINGS,
    HttpReply,
    explanation_line,
    html_status_reply,
    with_stand_in_header,
)
from dynamo.http.request import Headers, HttpRequest
from dynamo.http.resources.object_view import (
    HOW_TO_READ_SIBLINGS,
    siblings_reply,
    single_value_header_lines,
    with_datatype_rendered,
)

_TEXT_OR_PARTS = ("text/plain", "multipart/mixed")
_JSON = ("application/json",)
_SHOWN_TYPE_CHARS_MAX = 200


class ObjectReadHandlers:
    """Reads objects."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._default_scope = RequestScope(api.config.request_timeout_s)

    def read(
        self,
        request: HttpRequest,
        target: PathNames,
        parameters: ObjectParameters,
        trace: Trace | None,
    ) -> Awaitable[HttpReply]:
        """GET or HEAD of an object."""
        api = self._api
        key = Key(target.bucket_type, target.bucket, target.key)
        scope = self._default_scope
        if parameters is not NO_PARAMETERS:
            # As in Riak, an unknown bucket type or invalid quorum precedes `timeout=0`.
            if parameters.timeout_ms == 0:
                api.buckets.properties(key.bucket_type, key.bucket).read_quorum(parameters.options)
            timeout_s = parameters.request_timeout_s(scope.timeout_s)
            scope = RequestScope(timeout_s, trace, parameters.session)
        work = api.objects.get(
            key, parameters.options, scope, returns_value=request.method != "HEAD"
        )
        return PendingReply(work, partial(self._render, request, target, parameters))

    def _render(
        self,
        request: HttpRequest,
        target: PathNames,
        parameters: ObjectParameters,
        view: ObjectView,
    ) -> HttpReply:
        if view.is_from_stand_ins:
            view = replace(view, is_from_stand_ins=False)
            return with_stand_in_header(self._render(request, target, parameters, view))
        if not view.exists:
            return _not_found_reply(view)
        if view.content is not None:
            view = with_datatype_rendered(view)
        if parameters.vtag is not None:
            # A vtag copied from an ETag may have the gzip suffix.
            tag = parameters.vtag.removesuffix(GZIP_TAG)
            chosen = [entry for entry in view.values if etag_of_dot(entry[0]) == tag]
            if not chosen:
                return NO_SIBLING
            if len(view.values) > 1 and not is_from_riak_client(request.headers):
                key = Key(target.bucket_type, target.bucket, target.key)
                view = replace(view, context=context_of_one_sibling(key))
            view = replace(view, values=chosen, exists=not chosen[0][1].deleted)
        if len(view.values) > 1:
            return self._read_siblings(request, target, view)
        value = view.values[0][1]
        vary = "" if value.content_encoding else VARY
        head = single_value_header_lines(view, target) + vary
        if request.derived[_accepts_any_value]:
            return HttpReply(200, head, value.body)
        return self._negotiate(request, view, head, vary)

    def _negotiate(self, request: HttpRequest, view: ObjectView, head: str, vary: str) -> HttpReply:
        """Apply the `Accept` headers, conditions and range of a request to a single value."""
        value = view.values[0][1]
        headers = request.headers
        form = negotiate_media_type(
            headers, (value.content_type,), has_encoding=bool(value.content_encoding)
        )
        charset = headers.get("Accept-Charset")
        if form is None or not accepts_charset(charset, value.content_type):
            return _not_acceptable_reply(value.content_type)
        if has_read_conditions(headers) and (
            refusal := precondition_reply(
                request,
                view,
                vary + ttl_header_line(value.left_ms(view.now_ms)),
                self._api.wall_ms(),
            )
        ):
            return refusal
        part = byte_range(
            applicable_range_header(headers, view.as_resource_state()), len(value.body)
        )
        if part is None or request.method != "GET":  # `Range` applies only to GET (RFC 9110, 14.2)
            return HttpReply(200, head, value.body)
        start, end = part
        head += f"Content-Range: bytes {start}-{end - 1}/{len(value.body)}\r\n"
        return HttpReply(206, f"{head}Accept-Ranges: bytes\r\n", value.body[start:end])

    def _read_siblings(
        self, request: HttpRequest, target: PathNames, view: ObjectView
    ) -> HttpReply:
        # Prefer Riak's formats to JSON: Riak has no JSON form of siblings, so a client that accepts
        # both expects Riak's.
        form = negotiate_media_type(request.headers, _TEXT_OR_PARTS) or negotiate_media_type(
            request.headers, _JSON
        )
        if form is None:
            return html_status_reply(406, HOW_TO_READ_SIBLINGS)
        if refusal := precondition_reply(request, view, VARY_SIBLINGS, self._api.wall_ms()):
            return refusal
        return siblings_reply(view, target, form, self._random_boundary(), self._api.level)

    def _random_boundary(self) -> str:
        return random_name(self._api.random_bits(DRAWN_BITS))


def precondition_reply(
    request: HttpRequest, view: ObjectView, vary: str, now_ms: int
) -> HttpReply | None:
    """The 304 or 412 for a read whose conditions do not hold; otherwise None."""
    current = view.as_resource_state()
    status = precondition_status(request.headers, current, now_ms=now_ms)
    if status is None:
        return None
    if status == NOT_MODIFIED:
        tag = matching_etag(request.headers, current.tag) or current.tag
        return HttpReply(NOT_MODIFIED, f'ETag: "{tag}"\r\n{vary}')
    return PRECONDITION_FAILED


def _accepts_any_value(headers: Headers) -> bool:
    """Whether a read has no condition, range or `Accept` restriction to check."""
    return accepts_anything(headers) and not has_read_conditions(headers) and "Range" not in headers


def _not_acceptable_reply(content_type: str) -> HttpReply:
    shown = quote(content_type[:_SHOWN_TYPE_CHARS_MAX], safe='/;=+" ', errors="replace")
    explanation = (
        f"the value is stored as {shown}: allow that in the Accept headers, or omit them;"
        " /buckets/BUCKET/keys/KEY/versions returns any value as JSON"
    )
    return html_status_reply(406, explanation_line(explanation))


def _not_found_reply(view: ObjectView) -> HttpReply:
    context = b64encode(view.context).decode()
    if not view.values:  # Riak's Java client takes `X-Riak-Vclock` on a 404 for a tombstone
        return NOT_FOUND.with_lines(f"X-Dynamo-Context: {context}\r\n")
    why = "X-Dynamo-Expired: true\r\n" if view.expired else ""
    return NOT_FOUND.with_lines(f"X-Riak-Deleted: true\r\n{why}X-Riak-Vclock: {context}\r\n")
