"""The handlers for `dynamo import` and `dynamo export`; `core/transfers.py` has their bodies."""

from typing import Final

import msgspec

from dynamo.api.api import Api
from dynamo.api.databases import DATABASES
from dynamo.core.datatypes.operations import Add, Assign, Update
from dynamo.core.dumps.contents import decode, encode
from dynamo.core.ids import Bucket, Key
from dynamo.core.transfers import Limits, RedisEdit, RedisKey, RedisWrite, redis_value_of
from dynamo.errors import BadRequest, LevelTooLow, NotPresent
from dynamo.http.flow.bodies import BodyReader
from dynamo.http.parameters import Parameters, parse_parameters
from dynamo.http.paths import Target
from dynamo.http.reply import CHANGED, JSON, NOT_FOUND, VARY, Reply, text
from dynamo.http.request import Request
from dynamo.http.resources.dumps import MEDIA_TYPE

_HEAD: Final = f"Content-Type: {MEDIA_TYPE}\r\n{VARY}Cache-Control: no-store\r\n"
_EXISTS: Final = text(412, "the key has a value, which stays\n")


class TransferRequests:
    """Handlers for the paths `limits` and `redis/{key}` of a bucket."""

    def __init__(self, api: Api, bodies: BodyReader) -> None:
        self._api = api
        self._bodies = bodies

    async def limits(self, request: Request, target: Target, query: str) -> Reply:
        """GET of what the bucket takes."""
        api, config = self._api, self._api.config
        api.buckets.properties(target.bucket_type, target.bucket)
        is_database = self._is_database(target)
        limits = Limits(
            config.object_bytes_max,
            config.siblings_max,
            config.siblings_bytes_max,
            api.level,
            is_database,
        )
        return Reply(200, JSON + VARY, msgspec.json.encode(limits))

    async def read(self, request: Request, target: Target, query: str) -> Reply:
        """GET of a key of Redis clients, with all its bytes."""
        key, wanted, timeout_s = self._parsed(target, query)
        found = await self._api.datatypes.read(key, wanted.asked, timeout_s)
        value = None if found.content is None else redis_value_of(found.content)
        if value is None:
            return NOT_FOUND
        return Reply(200, _HEAD, encode(RedisKey(value, found.left_ms)))

    async def store(self, request: Request, target: Target, query: str) -> Reply:
        """PUT of a key of Redis clients: its value and its expiry are one write."""
        key, wanted, timeout_s = self._parsed(target, query)
        body = await self._bodies.read(request)
        if isinstance(body, Reply):
            return body
        given = decode(body, RedisWrite)
        update = Update(given.operations(self._api.cluster_ms()), is_atomic=True)
        results = await self._api.datatypes.update(key, update, wanted.asked, timeout_s)
        return CHANGED if given.replaces or results[0].number else _EXISTS

    async def edit(self, request: Request, target: Target, query: str) -> Reply:
        """POST of one change of a key of Redis clients."""
        key, wanted, timeout_s = self._parsed(target, query)
        body = await self._bodies.read(request)
        if isinstance(body, Reply):
            return body
        try:
            operation = msgspec.json.decode(body, type=RedisEdit).operation()
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            raise BadRequest(f"not a change of a key: {error!s:.200}") from error
        update = Update((operation,))
        [result] = await self._api.datatypes.update(key, update, wanted.asked, timeout_s)
        if result.refusal is not None:
            raise BadRequest(result.reason)
        if not (result.number or isinstance(operation, Add | Assign)):
            raise NotPresent("there is no such key, field or member")
        return CHANGED

    def _parsed(self, target: Target, query: str) -> tuple[Key, Parameters, float]:
        wanted = parse_parameters(query)
        wanted.check_without_ttl()
        if not self._is_database(target):
            raise BadRequest("Redis clients use only the buckets 0 to 15 of the type redis")
        timeout_s = wanted.within_s(self._api.config.request_timeout_s)
        return Key(target.bucket_type, target.bucket, target.key), wanted, timeout_s

    def _is_database(self, target: Target) -> bool:
        try:
            self._api.databases.require_usable()
        except (BadRequest, LevelTooLow):
            return False
        return Bucket(target.bucket_type, target.bucket) in DATABASES
