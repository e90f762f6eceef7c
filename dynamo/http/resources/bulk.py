"""The handlers for many keys of one bucket; `core/bulk/bulk.py` has their JSON.

A request that is wrong as a whole is refused like any other. Otherwise the status is 200, and each
key has the status that a request for it alone would have had.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final, Generic, NamedTuple, TypeVar

from msgspec.json import Decoder

from dynamo.api.api import Api
from dynamo.api.bulk import ObjectDelete, ObjectPut
from dynamo.api.objects import NO_VALUE_FOUND, REDUCED_DURABILITY, DeleteResult, PutResult
from dynamo.api.quorum_advice import Access
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.bulk.bulk import (
    CHARSET_MISMATCH,
    KEYS_MAX,
    SIBLING_MARK,
    BulkRequestBody,
    BulkResponseBody,
    BulkResult,
    DeleteItem,
    KeyItem,
    PutItem,
    check_metadata,
    from_json,
    has_charset_mismatch,
    to_json,
    ttl_tag_of,
    value_from_bulk_item,
)
from dynamo.core.encoding.codec import decode_context
from dynamo.core.encoding.header_values import check_terms
from dynamo.core.ids import Bucket, Key, check_key
from dynamo.core.objects.kept_attributes import parse_keep
from dynamo.core.objects.views import ObjectView
from dynamo.core.quorums.replication import Replication
from dynamo.core.support.work_units import BODY_BYTES_PER_STEP, DECODED_BYTES_PER_STEP
from dynamo.core.versioning.siblings import Context
from dynamo.errors import (
    BadRequest,
    CodecError,
    ConditionFailed,
    DeadlineExceeded,
    DynamoError,
    QuorumError,
    RequestError,
    TooManyRequests,
)
from dynamo.http.credentials import credentials_in
from dynamo.http.failures import reply_for_error
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.parameters import QUORUM_PARAMETERS, ObjectParameters, parse_parameters
from dynamo.http.paths import PathNames
from dynamo.http.reply import JSON, VARY, HttpReply, text_reply
from dynamo.http.request import HttpRequest
from dynamo.http.resources.object_view import entries_of, with_datatype_rendered
from dynamo.http.resources.objects import check_n_val
from dynamo.http.resources.quorum_errors import explain_quorum_error, name_slow_links
from dynamo.http.resources.retries import only_attempt_of
from dynamo.http.value_headers import SESSION, VCLOCK

_ACCESS: Final = {
    "GET": Access.READ,
    "PUT": Access.WRITE,
    "DELETE": Access.READ | Access.WRITE | Access.DELETE,
}

_ONLY_FOR_ONE_KEY: Final = text_reply(
    400, "X-Riak-Vclock, sessions, trace, returnbody and vtag are not supported in bulk requests\n"
)

# The `WorkBudget` costs of checking or rendering one key, and of explaining its failure.
_KEY_STEPS: Final = 4
_FAILURE_STEPS: Final = 32

_Item = TypeVar("_Item", bound=KeyItem)
_Argument = TypeVar("_Argument")
_Done = TypeVar("_Done")


class _BulkKind(NamedTuple, Generic[_Item, _Argument, _Done]):
    """The parts that differ between bulk get, put and delete.

    Attributes:
        method: the HTTP method of the equivalent single-key request.
        to_argument: builds the argument for `run` from an item and the time, or raises
            `BadRequest`.
        show: fills in the result of a key that did not fail.
    """

    method: str
    decoder: Decoder[BulkRequestBody[_Item | str]]
    of_name: Callable[[str], _Item]
    to_argument: Callable[[_Item, int], _Argument]
    run: Callable[
        [Bucket, Sequence[_Argument], RequestOptions, float], Awaitable[list[_Done | DynamoError]]
    ]
    show: Callable[[BulkResult, _Done], None]


class BulkHandlers:
    """Handlers for the paths `bulk/get`, `bulk/put` and `bulk/delete` of a bucket."""

    def __init__(self, api: Api, bodies: BodyReader) -> None:
        self._api = api
        self._bodies = bodies
        self._clock_s = asyncio.get_running_loop().time

    def get(self, request: HttpRequest, target: PathNames, query: str) -> Awaitable[HttpReply]:
        """Read many keys."""
        parameters = parse_parameters(query)
        show = partial(render_found, level=self._api.level, as_json=parameters.as_json)
        kind = _BulkKind("GET", _GETS, KeyItem, _name_of, self._api.bulk.get_many, show)
        return self._answer(kind, request, target, parameters)

    def put(self, request: HttpRequest, target: PathNames, query: str) -> Awaitable[HttpReply]:
        """Store many values."""
        kind = _BulkKind(
            "PUT", _PUTS, PutItem, object_put_of, self._api.bulk.put_many, _render_stored
        )
        return self._answer(kind, request, target, parse_parameters(query))

    def delete(self, request: HttpRequest, target: PathNames, query: str) -> Awaitable[HttpReply]:
        """Delete many keys."""
        run = self._api.bulk.delete_many
        kind = _BulkKind("DELETE", _DELETES, DeleteItem, _delete_of, run, _render_deleted)
        return self._answer(kind, request, target, parse_parameters(query))

    async def _answer(
        self,
        kind: _BulkKind[_Item, _Argument, _Done],
        request: HttpRequest,
        target: PathNames,
        parameters: ObjectParameters,
    ) -> HttpReply:
        if kind.method != "PUT":
            parameters.reject_ttl_parameters()
        if _is_for_one_key(request, parameters):
            return _ONLY_FOR_ONE_KEY
        check_n_val(self._api, request, target, parameters, kind.method)
        attempt = None if kind.method == "GET" else only_attempt_of(request)
        timeout_s = parameters.request_timeout_s(self._api.config.request_timeout_s)
        deadline_s = self._clock_s() + timeout_s
        body = await self._bodies.read(request, within_s=timeout_s)
        if isinstance(body, HttpReply):
            return body
        share = self._api.work_budget.new_share(timeout_s)
        await share.spend(len(body) // BODY_BYTES_PER_STEP)
        items = [
            kind.of_name(entry) if isinstance(entry, str) else entry
            for entry in _parse_items(body, kind)
        ]
        results = [BulkResult(item.key, item.key_base64) for item in items]
        allowed, refusal = self._api.logins.charge_keys_up_to_rate_limit(
            request.derived[credentials_in], len(items)
        )
        failures: list[tuple[BulkResult, DynamoError, Access]] = []
        access = _ACCESS[kind.method]
        if refusal is not None:
            failures += [(result, refusal, access) for result in results[allowed:]]
        await share.spend(len(items) * _KEY_STEPS)
        arguments = []
        begun = []
        now_ms = self._api.wall_ms()
        for item, result in zip(items[:allowed], results, strict=False):
            try:
                arguments.append(kind.to_argument(item, now_ms))
                begun.append(result)
            except BadRequest as error:
                failures.append((result, error.with_traceback(None), access))
        bucket = Bucket(target.bucket_type, target.bucket)
        run = partial(kind.run, bucket, arguments, parameters.options)
        left_s = deadline_s - self._clock_s()
        outcomes = await self._api.retries.write_in_bulk_once(bucket, attempt, left_s, run)
        for result, argument, done in zip(begun, arguments, outcomes, strict=True):
            share.steps += rendering_steps(done) if type(done) is ObjectView else _KEY_STEPS
            if share.is_pause_due:
                await share.pause()
            if isinstance(done, DynamoError):
                is_blind = isinstance(argument, ObjectDelete) and argument.context is None
                failures.append((result, done, access | Access.NO_CONTEXT if is_blind else access))
            else:
                kind.show(result, done)
        for result, failure, access in failures:
            await share.spend(_FAILURE_STEPS)
            weaker = None
            if isinstance(failure, QuorumError):
                request.has_missed_quorum = True
                key = Key(*bucket, KeyItem(key=result.key, key_base64=result.key_base64).name())
                weaker = self._api.cluster.weaker_quorums(failure, key, parameters.options, access)
            render_failure(
                self._api, target, result, failure, is_read=kind.method == "GET", weaker=weaker
            )
        return HttpReply(
            200, JSON + VARY, to_json(BulkResponseBody(len(failures), results)) + b"\n"
        )


def render_failure(
    api: Api,
    target: PathNames,
    result: BulkResult,
    error: DynamoError,
    *,
    is_read: bool,
    weaker: Mapping[str, int] | None = None,
) -> None:
    """Fill in the result of a key that has failed. `weaker` are the quorums to suggest."""
    if isinstance(error, QuorumError):
        explain_quorum_error(api, error, target, QUORUM_PARAMETERS, is_read=is_read, weaker=weaker)
    elif isinstance(error, DeadlineExceeded) and not error.explanation:
        name_slow_links(api, error, target)
    # Rendered as for a GET, so that the text lacks the sentence on whether a write may still take
    # effect. The result's fields `definite` and `acks` say that instead.
    reply = reply_for_error(error, "GET")
    result.status = reply.status
    result.code = reply.error_code.value
    is_html = isinstance(error, ConditionFailed)
    result.error = str(error) if is_html else reply.body.decode("utf-8", "replace").strip()
    if isinstance(error, RequestError) and error.explanation:
        result.explanation = error.explanation
        result.error = result.error.removesuffix(f"\n{error.explanation}")
    result.definite = is_read or error.definite
    if isinstance(error, TooManyRequests):
        result.retry_after_s = round(error.retry_after_s, 3)
    elif isinstance(error, RequestError) and not result.definite:
        result.acks = error.acks


_GETS: Final = Decoder(BulkRequestBody[KeyItem | str])
_PUTS: Final = Decoder(BulkRequestBody[PutItem | str])
_DELETES: Final = Decoder(BulkRequestBody[DeleteItem | str])


def _is_for_one_key(request: HttpRequest, parameters: ObjectParameters) -> bool:
    headers = request.headers
    return (
        any(name in headers for name in (SESSION, VCLOCK))
        or parameters.trace
        or parameters.return_body
        or parameters.vtag is not None
    )


def _parse_items(body: bytes, kind: _BulkKind[_Item, _Argument, _Done]) -> list[_Item | str]:
    try:
        items = from_json(body, kind.decoder).keys
    except ValueError as error:
        example = '{"key":"a","value":"text"}' if kind.method == "PUT" else '"a"'
        raise BadRequest(
            f'request body must be JSON of the form {{"keys":[{example}]}}: {error!s:.300}'
        ) from None
    if len(items) > KEYS_MAX:
        raise BadRequest(f"a bulk request can contain at most {KEYS_MAX} keys, got {len(items)}")
    return items


def _name_of(item: KeyItem, _now_ms: int) -> bytes:
    return check_key(item.name())


def object_put_of(item: PutItem, now_ms: int) -> ObjectPut:
    """Validate a write in its JSON form. Raises `BadRequest` if it is invalid."""
    if item.deleted:
        raise BadRequest("a write cannot store a deleted entry: send a delete with the context")
    if has_charset_mismatch(item):
        raise BadRequest(CHARSET_MISMATCH)
    value = value_from_bulk_item(item, now_ms)
    check_metadata(value)
    context = decode_json_context(item.context or None)  # if it is empty, nothing was read
    is_sent_back = bool(item.modified_at_ms)  # a typed client may send 0 for a new entry
    if not is_sent_back:  # releases up to 0.14.0 stored any term, and those must survive
        check_terms(value.indexes)
    keep = None if item.keep is None else parse_keep(item.keep)
    is_ttl_unedited = False
    sibling_ms = None
    if item.ttl_tag and item.context and item.ttl_s is not None:
        is_ttl_unedited = item.ttl_tag.startswith(ttl_tag_of(item.ttl_s, item.context))
        sibling_ms = item.modified_at_ms if item.ttl_tag.endswith(SIBLING_MARK) else None
    return ObjectPut(
        check_key(item.name()),
        value,
        context,
        item.ttl_s,
        is_sent_back,
        keep,
        is_ttl_unedited,
        sibling_ms,
    )


def _delete_of(item: DeleteItem, _now_ms: int) -> ObjectDelete:
    return ObjectDelete(check_key(item.name()), decode_json_context(item.context))


def decode_json_context(encoded: bytes | None) -> Context | None:
    """Decode the `context` field of a request. Raises `BadRequest` if it is invalid."""
    try:
        return None if encoded is None else decode_context(encoded)
    except CodecError as error:
        raise BadRequest(f"context must be a value returned by an earlier read: {error}") from None


def rendering_steps(view: ObjectView) -> int:
    """The `WorkBudget` cost of `render_found`."""
    bytes_per_step = BODY_BYTES_PER_STEP if view.content is None else DECODED_BYTES_PER_STEP
    steps = _KEY_STEPS
    for _, value in view.values:
        steps += len(value.body) // bytes_per_step
    return steps


def render_found(result: BulkResult, view: ObjectView, *, level: int, as_json: bool) -> None:
    """Fill in the result of a key that was read. `as_json` is the parameter `json`."""
    result.status = 404
    result.context = view.context
    if view.exists:
        values = result.values = entries_of(with_datatype_rendered(view), level, as_json=as_json)
        result.status = 200 if len(values) == 1 else 300
        if len(values) > 1 and view.is_causal:
            result.conflict_policy = "causal"
        result.etag = view.etag()
    if view.is_from_stand_ins:
        result.primaries = 0


def _render_stored(result: BulkResult, stored: PutResult) -> None:
    result.status = 204
    if stored.left_ms is not None:
        result.ttl_s = stored.left_ms / 1000
    _render_replication(result, stored.replication)


def _render_deleted(result: BulkResult, deleted: DeleteResult) -> None:
    result.status = 204 if deleted.was_there else 404
    if deleted.is_precautionary:
        result.warning = NO_VALUE_FOUND
    _render_replication(result, deleted.replication)


def _render_replication(result: BulkResult, replication: Replication) -> None:
    if replication.is_from_stand_ins:
        result.primaries = 0
    if replication.is_less_durable:
        _add_warning(result, REDUCED_DURABILITY)


def _add_warning(result: BulkResult, warning: str) -> None:
    result.warning = f"{result.warning}; {warning}" if result.warning else warning
