"""The handler of `POST /transactions`; `core/bulk/transactions.py` has its JSON."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.json import Decoder
from msgspec.structs import replace

from dynamo.api.api import Api
from dynamo.api.transactions import EntryOutcome, TransactionEntry, require_entry_count
from dynamo.core.bulk.bulk import BulkRequestBody, from_json, text_to_bytes, to_json
from dynamo.core.bulk.transactions import (
    Action,
    TransactionItem,
    TransactionResponseBody,
    TransactionResult,
)
from dynamo.core.ids import Key, check_key
from dynamo.core.support.error_codes import ErrorCode
from dynamo.core.support.work_units import BODY_BYTES_PER_STEP
from dynamo.core.users.permissions import Permission
from dynamo.errors import BadRequest, ConditionFailed
from dynamo.http.credentials import credentials_in
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.parameters import parse_parameters
from dynamo.http.paths import PathNames
from dynamo.http.reply import JSON, HttpReply, text_reply
from dynamo.http.request import HttpRequest
from dynamo.http.resources.bulk import decode_json_context, object_put_of
from dynamo.http.resources.retries import parse_attempt

_DECODER: Final = Decoder(BulkRequestBody[TransactionItem])
_EXAMPLE: Final = '{"keys":[{"type":"strict","bucket":"b","key":"a","value":"text"}]}'

_PERMISSIONS: Final[Mapping[Action, Permission]] = {
    "put": Permission.PUT,
    "delete": Permission.DELETE,
    "check": Permission.GET,
}

_SMALLER_REQUEST: Final = "store large values first, and refer to them in the transaction"


class TransactionHandlers:
    """The handler for the path `transactions`."""

    def __init__(self, api: Api, bodies: BodyReader) -> None:
        self._api = api
        self._bodies = bodies
        self._clock_s = asyncio.get_running_loop().time

    async def run(self, request: HttpRequest, _target: PathNames, query: str) -> HttpReply:
        """Run a transaction."""
        api = self._api
        timeout_s = parse_parameters(query).request_timeout_s(api.config.request_timeout_s)
        deadline_s = self._clock_s() + timeout_s
        attempt = parse_attempt(request) if request.has_attempt else None
        body = await self._bodies.read(request, within_s=timeout_s)
        if isinstance(body, HttpReply):
            if body.status != ErrorCode.TOO_LARGE.status:
                return body
            reason = f"{body.body.decode().strip()}; {_SMALLER_REQUEST}\n"
            return replace(text_reply(400, reason), close=body.close)
        await api.work_budget.new_share(timeout_s).spend(len(body) // BODY_BYTES_PER_STEP)
        items = _parse_items(body)
        await self._authorize(request, items)
        entries = []
        for at, item in enumerate(items):
            try:
                entries.append(_entry_of(item, api.wall_ms()))
            except BadRequest as error:
                raise BadRequest(f"keys[{at}]: {error}") from None
        failed, outcomes = await api.transactions.run(
            entries, deadline_s - self._clock_s(), attempt
        )
        if failed:
            results = [_failure_of(items[at], entries[at], at) for at in failed]
        else:
            results = list(map(_result_of, items, outcomes))
        document = to_json(TransactionResponseBody(len(failed), results))
        return HttpReply(412 if failed else 200, JSON, document + b"\n")

    async def _authorize(self, request: HttpRequest, items: Sequence[TransactionItem]) -> None:
        """Check the grants of all entries, and charge the rate limit for all but the first."""
        logins = self._api.logins
        credentials = request.derived[credentials_in]
        needs = dict.fromkeys((item.type, item.bucket, item.action) for item in items)
        for bucket_type, bucket, action in needs:
            scope = text_to_bytes(bucket_type), text_to_bytes(bucket)
            permissions = (_PERMISSIONS[action],)
            if check := logins.check(credentials, request.origin, permissions, scope, keys=0):
                await check
        logins.charge_for_keys(credentials, request.origin, max(len(items) - 1, 0))


def _parse_items(body: bytes) -> list[TransactionItem]:
    try:
        items = from_json(body, _DECODER).keys
    except ValueError as error:
        raise BadRequest(
            f"request body must be JSON of the form {_EXAMPLE}: {error!s:.300}"
        ) from None
    require_entry_count(len(items))
    return items


def _entry_of(item: TransactionItem, now_ms: int) -> TransactionEntry:
    key = Key(text_to_bytes(item.type), text_to_bytes(item.bucket), check_key(item.name()))
    if item.action == "put":
        put = object_put_of(item, now_ms)
        return TransactionEntry(key, "put", put.context, put)
    without_value = TransactionItem(
        item.key,
        item.key_base64,
        context=item.context,
        bucket=item.bucket,
        type=item.type,
        action=item.action,
    )
    if item != without_value:
        raise BadRequest(
            f"a {item.action} takes only type, bucket, key and context; remove the other fields,"
            " or use the action put"
        )
    context = {} if item.context == b"" else decode_json_context(item.context)
    return TransactionEntry(key, item.action, context)


def _result_with_status(item: TransactionItem, status: int) -> TransactionResult:
    return TransactionResult(
        type=item.type, bucket=item.bucket, key=item.key, key_base64=item.key_base64, status=status
    )


def _result_of(item: TransactionItem, outcome: EntryOutcome) -> TransactionResult:
    if item.action == "check":
        return _result_with_status(item, 200)
    result = _result_with_status(item, 204 if outcome.existed or item.action == "put" else 404)
    if outcome.left_ms is not None:
        result.ttl_s = outcome.left_ms / 1000
    return result


def _failure_of(item: TransactionItem, entry: TransactionEntry, at: int) -> TransactionResult:
    result = _result_with_status(item, 412)
    result.index = at
    result.code = ErrorCode.CONDITION_FAILED.value
    is_stale = entry.action != "put" or entry.condition().context is not None
    result.error = str(ConditionFailed(is_consistent=True, is_stale=is_stale))
    result.definite = True
    return result
