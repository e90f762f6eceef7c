"""The handlers for data types, and for the counters of Riak 1.4."""

from binascii import b2a_base64
from collections.abc import Awaitable
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from dynamo.api.api import Api
from dynamo.api.datatypes import DatatypeView
from dynamo.api.objects import RequestScope, Trace
from dynamo.core.buckets.property_rules import DATATYPES, HLL_PRECISION
from dynamo.core.datatypes.as_objects import as_json_value, to_json
from dynamo.core.datatypes.content import NUMBERS, Content, ContentNode, Kind, Shown
from dynamo.core.datatypes.members.queries import EVERY_MEMBER, SELECTED_MAX, ByName, MemberQuery
from dynamo.core.datatypes.operations import AddInteger, Update
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Key
from dynamo.core.retries.attempts import Attempt
from dynamo.core.support.error_codes import ErrorCode
from dynamo.errors import BadRequest, QuorumError
from dynamo.http.datatype_json import parse_update
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.map_names import PlainNames
from dynamo.http.parameters import WHOLE_NUMBER, ObjectParameters, parse_query
from dynamo.http.paths import PathNames
from dynamo.http.render import (
    object_path,
    quote_path_part,
    ttl_header_line,
)
from dynamo.http.reply import (
    CHANGED,
    JSON,
    NOT_FOUND,
    PLAIN,
    VARY,
    HttpReply,
    coded_reply,
    text_reply,
)
from dynamo.http.request import Headers, HttpRequest
from dynamo.http.resources.members import continuation_of, parse_member_query, require_member_limit
from dynamo.http.resources.objects import ObjectHandlers
from dynamo.http.resources.replication import report_replication
from dynamo.http.resources.retries import generated_key, only_attempt_of
from dynamo.http.warning_texts import ignored_parameters

OPERATIONS_BYTES_MAX: Final = 4 * 2**20
"""The size limit of a body with operations, since it is parsed on the event loop."""

_KINDS: Final = {name: Kind(name) for name in DATATYPES}
_NOT_JSON: Final = text_reply(406, "data type operations require Content-Type: application/json\n")
_NO_SIBLINGS: Final = coded_reply(
    ErrorCode.SIBLINGS_REQUIRED, "Counters require bucket property 'allow_mult=true'"
)
_NO_AMOUNT: Final = text_reply(
    400, "request body must be the amount to add, as a 64-bit integer such as 1 or -5\n"
)


class DatatypeHandlers:
    """Handlers for the paths of data types. They take the parameters that objects take."""

    def __init__(self, api: Api, objects: ObjectHandlers, bodies: BodyReader) -> None:
        self._api = api
        self._bodies = bodies
        self.read = objects.handler_for(self._read, takes_ttl=False)
        self.update = objects.handler_for(self._update)
        self.read_counter = objects.handler_for(self._read_counter, takes_ttl=False)
        self.increment_counter = objects.handler_for(self._increment_counter)

    async def _read(
        self,
        request: HttpRequest,
        target: PathNames,
        parameters: ObjectParameters,
        trace: Trace | None,
    ) -> HttpReply:
        kind = _kind_in(target, self._bucket_property(target, "datatype"))
        if isinstance(kind, HttpReply):
            # Unlike in Riak, which answers 403, a read gets 404 if the type has no datatype.
            return replace(kind, status=404) if kind.status == 403 else kind
        query = request.query
        members: MemberQuery = EVERY_MEMBER
        if kind in (Kind.SET, Kind.GSET, Kind.MAP):
            members = parse_member_query(query)
        elif query:
            names = ("member", "max_results", "continuation")
            request.warnings += ignored_parameters(names, parse_query(query), f"on a {kind.value}")
        require_member_limit(found := await self._fetch(target, parameters, trace, members))
        reply = self._json_reply(
            target, kind, found, parameters, is_part=members is not EVERY_MEMBER
        )
        return report_replication(request, reply, found.replication)

    async def _update(
        self,
        request: HttpRequest,
        target: PathNames,
        parameters: ObjectParameters,
        trace: Trace | None,
    ) -> HttpReply:
        """POST of operations. If the path has no key, a random one is made."""
        kind = _kind_in(target, self._bucket_property(target, "datatype"))
        if isinstance(kind, HttpReply):
            return kind
        if not request.derived[_is_json]:
            return _NOT_JSON
        body = self._bodies.read_if_complete(request) or await self._bodies.read(request)
        if isinstance(body, HttpReply):
            return body
        if request.waited_s:
            parameters = replace(parameters, waited_s=request.waited_s)
        precision = self._bucket_property(target, "hll_precision")
        update = parse_update(body, kind, precision if type(precision) is int else HLL_PRECISION)
        if parameters.plain_names and kind is Kind.MAP and target.key:
            update, parameters = await self._resolve_names(target, update, parameters)
        attempt = only_attempt_of(request)
        made = target if target.key else replace(target, key=generated_key(self._api, attempt))
        found = await self._change(
            made, update, parameters, trace, attempt, returns=parameters.return_body
        )
        if parameters.return_body:
            if found.content is None and update.context:  # a removal from a missing key succeeds
                found = found._replace(content=Content(kind, ContentNode(), 0, None))
            reply = self._json_reply(made, kind, found, parameters)
        else:
            reply = HttpReply(204, CHANGED.head + ttl_header_line(found.left_ms))
        reply = report_replication(request, reply, found.replication)
        if target.key:
            return reply
        return replace(reply, status=201, head=f"Location: {object_path(made)}\r\n{reply.head}")

    async def _resolve_names(
        self, target: PathNames, update: Update, parameters: ObjectParameters
    ) -> tuple[Update, ObjectParameters]:
        """Resolve `plain_names`. The returned parameters account for the time of any reads."""
        names = PlainNames(update)
        began_s = self._api.stopwatch_s() - parameters.waited_s
        update = names.resolve()
        with suppress(QuorumError):  # the update itself may need fewer replicas than a read
            while names.unread:
                wanted = tuple(sorted(names.unread)[:SELECTED_MAX])
                parameters = replace(parameters, waited_s=self._api.stopwatch_s() - began_s)
                found = await self._fetch(target, parameters, None, ByName(None, wanted))
                fields = {} if found.content is None else found.content.root.children
                names.fields |= {name: fields.get(name) for name in wanted}
                names.unread.difference_update(wanted)
                if not names.unread:
                    update = names.resolve()
        return update, replace(parameters, waited_s=self._api.stopwatch_s() - began_s)

    async def _read_counter(
        self,
        request: HttpRequest,
        target: PathNames,
        parameters: ObjectParameters,
        trace: Trace | None,
    ) -> HttpReply:
        found = await self._fetch(target, parameters, trace)
        reply = NOT_FOUND if found.content is None else _number_reply(found)
        return report_replication(request, reply, found.replication)

    async def _increment_counter(
        self,
        request: HttpRequest,
        target: PathNames,
        parameters: ObjectParameters,
        trace: Trace | None,
    ) -> HttpReply:
        if not self._bucket_property(target, "allow_mult"):
            return _NO_SIBLINGS
        body = await self._bodies.read(request)
        if isinstance(body, HttpReply):
            return body
        if request.waited_s:
            parameters = replace(parameters, waited_s=request.waited_s)
        amount = body.strip().decode("latin-1")
        if not WHOLE_NUMBER.fullmatch(amount) or int(amount) not in NUMBERS:
            return _NO_AMOUNT
        update = Update((AddInteger(Kind.COUNTER, int(amount)),))
        attempt = only_attempt_of(request)
        found = await self._change(
            target, update, parameters, trace, attempt, returns=parameters.return_value
        )
        done = HttpReply(204, PLAIN + ttl_header_line(found.left_ms))
        reply = _number_reply(found) if parameters.return_value else done
        return report_replication(request, reply, found.replication)

    def _json_reply(
        self,
        target: PathNames,
        kind: Kind,
        found: DatatypeView,
        parameters: ObjectParameters,
        *,
        is_part: bool = False,
    ) -> HttpReply:
        if found.content is None:
            missing = to_json({"type": kind, "error": "notfound"})
            return replace(NOT_FOUND, head=JSON + VARY, body=missing)
        document: dict[str, object] = {"type": kind}
        selected = found.selected if found.content.kind is kind else None
        # A value that is too large is omitted, since an error would hide that the update succeeded.
        if selected is None or not selected.is_too_large:
            document["value"] = as_json_value(_value_as(kind, found))
        if is_part or "value" not in document:
            document["count"] = selected.size if selected else 0
        if selected and (continuation := continuation_of(found)):
            document["continuation"] = continuation
        if parameters.include_context and kind in (Kind.SET, Kind.MAP):
            context = self._api.datatypes.encoded_context(_key_of(target), found)
            document["context"] = b2a_base64(context, newline=False).decode()
        return HttpReply(200, JSON + VARY + ttl_header_line(found.left_ms), to_json(document))

    def _bucket_property(self, target: PathNames, name: str) -> object:
        return self._api.buckets.properties(target.bucket_type, target.bucket).everything.get(name)

    def _fetch(
        self,
        target: PathNames,
        parameters: ObjectParameters,
        trace: Trace | None,
        members: MemberQuery = EVERY_MEMBER,
    ) -> Awaitable[DatatypeView]:
        key = _key_of(target)
        timeout_s = self._timeout_s(parameters)
        return self._api.datatypes.read(
            key, parameters.options, RequestScope(timeout_s, trace, parameters.session), members
        )

    def _change(
        self,
        target: PathNames,
        update: Update,
        parameters: ObjectParameters,
        trace: Trace | None,
        attempt: Attempt | None,
        *,
        returns: bool,
    ) -> Awaitable[DatatypeView]:
        key = _key_of(target)
        timeout_s = self._timeout_s(parameters)
        return self._api.datatypes.apply_operations(
            key,
            update,
            parameters.options,
            RequestScope(timeout_s, trace, parameters.session),
            return_content=returns,
            attempt=attempt,
        )

    def _timeout_s(self, parameters: ObjectParameters) -> float:
        """The timeout. For data types, unlike objects, Riak treats 0 as "use the default"."""
        if parameters.timeout_ms == 0:
            parameters = replace(parameters, timeout_ms=None)
        return parameters.request_timeout_s(self._api.config.request_timeout_s)


def _kind_in(target: PathNames, datatype: object) -> Kind | HttpReply:
    """The data type that a bucket's `datatype` names, or the error reply if there is none."""
    if target.bucket_type == DEFAULT_BUCKET_TYPE:
        moved = text_reply(301, "Counters in the default bucket-type should use the legacy URL\n")
        path = f"/buckets/{quote_path_part(target.bucket)}/counters/{quote_path_part(target.key)}"
        return replace(moved, head=f"Location: {path}\r\n{moved.head}")
    if isinstance(datatype, str) and datatype in _KINDS:
        return _KINDS[datatype]
    return coded_reply(
        ErrorCode.NO_DATATYPE, "Bucket datatype 'undefined' is not a supported type.\n"
    )


def _is_json(headers: Headers) -> bool:
    return headers.get("Content-Type", "").partition(";")[0].strip().lower() == "application/json"


def _value_as(kind: Kind, found: DatatypeView) -> Shown:
    """The value as this data type.

    Raises:
        BadRequest: the key holds something else.
    """
    content = found.content
    if content is None:
        return ContentNode().visible_value(kind)
    if content.kind is not kind:
        held = "a plain object" if content.kind is Kind.OBJECT else f"the data type {content.kind}"
        raise BadRequest(
            f"the key holds {held}, so it cannot be read as the data type {kind}: read it under"
            " /keys/, or delete it"
        )
    return content.root.visible_value(kind)


def _key_of(target: PathNames) -> Key:
    return Key(target.bucket_type, target.bucket, target.key)


def _number_reply(found: DatatypeView) -> HttpReply:
    return HttpReply(
        200, PLAIN + ttl_header_line(found.left_ms), to_json(_value_as(Kind.COUNTER, found))
    )
