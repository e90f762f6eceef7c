"""The handlers for `dynamo import` and `dynamo export`; `core/bulk/transfers.py` has the bodies."""

from typing import Final

import msgspec

from dynamo.api.api import Api
from dynamo.api.keys import Work
from dynamo.api.objects import RequestScope
from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.buckets.property_settings import DATABASES
from dynamo.core.bulk import bulk
from dynamo.core.bulk.transfers import (
    PAGE_BYTES_MAX,
    BucketLimits,
    ListElements,
    RedisEdit,
    RedisKey,
    RedisWrite,
    RedisWriteBatch,
    redis_value_of,
)
from dynamo.core.datatypes.members.forms import CHUNKED_MEMBERS_MAX
from dynamo.core.datatypes.operations import (
    Remove,
    RemoveElements,
    Result,
    SetIfEqual,
    SetText,
    Update,
)
from dynamo.core.datatypes.updates import MEMBERS_MAX
from dynamo.core.ids import Bucket, Key, check_key
from dynamo.core.support.work_units import DECODED_BYTES_PER_STEP
from dynamo.errors import BadRequest, ConditionFailed, DynamoError, NotPresent
from dynamo.features.dumps.http.dump_handlers import MEDIA_TYPE
from dynamo.features.dumps.rules.contents import decode, encode
from dynamo.http.credentials import credentials_in
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.parameters import ObjectParameters, parse_parameters
from dynamo.http.paths import PathNames
from dynamo.http.reply import CHANGED, JSON, NOT_FOUND, VARY, HttpReply
from dynamo.http.request import HttpRequest
from dynamo.http.resources.bulk import render_failure
from dynamo.http.resources.members import continuation_of, parse_member_query, require_member_limit
from dynamo.http.resources.objects import check_n_val

_HEAD: Final = f"Content-Type: {MEDIA_TYPE}\r\n{VARY}"


class ImportExportHandlers:
    """Handlers for the paths `limits`, `redis` and `redis/{key}` of a bucket."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._bodies = BodyReader(api.memory, api.config.object_bytes_max + PAGE_BYTES_MAX)

    async def read_bucket_limits(
        self, request: HttpRequest, target: PathNames, query: str
    ) -> HttpReply:
        """GET of the bucket's limits, against which an import checks its file."""
        api = self._api
        config = self._api.config
        is_sloppy = (
            api.buckets.properties(target.bucket_type, target.bucket)
            .write_quorum(NO_OPTIONS)
            .sloppy
        )
        is_database = self._is_database(target)
        limits = BucketLimits(
            config.object_bytes_max,
            config.siblings_max,
            config.siblings_bytes_max,
            is_database,
            MEMBERS_MAX if is_sloppy else CHUNKED_MEMBERS_MAX,
            api.cluster_ms(),
            api.level,
        )
        return HttpReply(200, JSON + VARY, msgspec.json.encode(limits))

    async def read_redis_key(
        self, request: HttpRequest, target: PathNames, query: str
    ) -> HttpReply:
        """GET of a Redis key's exact value and its expiry, in MessagePack, for an export."""
        parameters, timeout_s = self._parse_query(request, target, query)
        key = Key(target.bucket_type, target.bucket, target.key)
        found = await self._api.datatypes.read(
            key, parameters.options, RequestScope(timeout_s), query=parse_member_query(query)
        )
        require_member_limit(found)
        value = None if found.content is None else redis_value_of(found.content)
        if value is None:
            return NOT_FOUND
        return HttpReply(
            200,
            _HEAD,
            encode(
                RedisKey(
                    value, found.left_ms, isinstance(value, ListElements), continuation_of(found)
                )
            ),
        )

    async def store_redis_keys(
        self, request: HttpRequest, target: PathNames, query: str
    ) -> HttpReply:
        """POST of a page of Redis keys. Each key's value and expiry are written atomically."""
        api = self._api
        parameters, timeout_s = self._parse_query(request, target, query)
        body = await self._bodies.read(request)
        if isinstance(body, HttpReply):
            return body
        deadline_s = api.stopwatch_s() + timeout_s
        await api.work_budget.new_share(timeout_s).spend(len(body) // DECODED_BYTES_PER_STEP)
        left_s = deadline_s - api.stopwatch_s()
        now_ms = api.cluster_ms()
        page = decode(body, RedisWriteBatch).writes
        if len(page) > 1 and len(body) > PAGE_BYTES_MAX:
            raise BadRequest(f"a page with multiple keys must not exceed {PAGE_BYTES_MAX} bytes")
        keys = [Key(target.bucket_type, target.bucket, check_key(name)) for name, _ in page]
        writes = [decode(bytes(write), RedisWrite) for _, write in page]

        def work(at: int, _left_s: float) -> Work[list[Result]]:
            """Write one key with the full timeout, even if it starts late.

            A timeout in the middle of a write would leave its outcome unknown.
            """
            update = Update(writes[at].operations(now_ms), is_atomic=True, confirms=False)
            return api.datatypes.update(keys[at], update, parameters.options, timeout_s)

        allowed, refusal = api.logins.charge_keys_up_to_rate_limit(
            request.derived[credentials_in], len(keys)
        )
        done = await api.keys.run_requests(keys[:allowed], work, left_s)
        results = [bulk.BulkResult(*bulk.encode_text_or_binary(name)) for name, _ in page]
        done += [refusal] * (len(keys) - allowed) if refusal else []
        for result, write, outcome in zip(results, writes, done, strict=True):
            if isinstance(outcome, DynamoError):
                render_failure(api, target, result, outcome, is_read=False)
            else:
                result.status = (
                    204 if write.replaces or any(applied.number for applied in outcome) else 412
                )
        failed = sum(result.error is not None for result in results)
        return HttpReply(200, JSON + VARY, bulk.to_json(bulk.BulkResponseBody(failed, results)))

    async def edit_redis_key(
        self, request: HttpRequest, target: PathNames, query: str
    ) -> HttpReply:
        """POST of one change to a Redis key."""
        parameters, timeout_s = self._parse_query(request, target, query)
        key = Key(target.bucket_type, target.bucket, target.key)
        body = await self._bodies.read(request)
        if isinstance(body, HttpReply):
            return body
        try:
            operation = msgspec.json.decode(body, type=RedisEdit).operation()
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            raise BadRequest(f"invalid edit operation: {error!s:.200}") from error
        update = Update((operation,))
        if request.waited_s:
            timeout_s = self._time_left_s(request, parameters)
        [result] = await self._api.datatypes.update(key, update, parameters.options, timeout_s)
        if result.refusal is not None:
            raise BadRequest(result.reason)
        if not result.number and isinstance(operation, SetIfEqual):
            raise ConditionFailed()
        if not result.number and isinstance(operation, Remove | RemoveElements | SetText):
            raise NotPresent("the key, field, member or element does not exist")
        return CHANGED

    def _parse_query(
        self, request: HttpRequest, target: PathNames, query: str
    ) -> tuple[ObjectParameters, float]:
        parameters = parse_parameters(query)
        parameters.reject_ttl_parameters()
        check_n_val(self._api, request, target, parameters, request.method)
        if not self._is_database(target):
            raise BadRequest(
                "not a Redis database: expected bucket type redis and a bucket from 0 to 15"
            )
        return parameters, self._time_left_s(request, parameters)

    def _time_left_s(self, request: HttpRequest, parameters: ObjectParameters) -> float:
        parameters = msgspec.structs.replace(parameters, waited_s=request.waited_s)
        return parameters.request_timeout_s(self._api.config.request_timeout_s)

    def _is_database(self, target: PathNames) -> bool:
        try:
            self._api.readiness.require_redis_databases()
        except BadRequest:
            return False
        return Bucket(target.bucket_type, target.bucket) in DATABASES
