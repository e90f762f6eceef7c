"""Bulk requests: reads, writes and deletes of several objects of one bucket.

Each key is a request of `objects.py`, with its own result or error. An error that affects all keys
is raised before any key is touched.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from msgspec import structs

from dynamo.api.buckets import BucketService
from dynamo.api.keys import KeyRequest, MultiKeyRunner, Work
from dynamo.api.objects import DeleteResult, ObjectService, PutResult
from dynamo.core.buckets.properties import Properties, RequestOptions
from dynamo.core.bulk.bulk import BYTES_MAX
from dynamo.core.datatypes.members.queries import EVERY_MEMBER
from dynamo.core.expiry.ttl import JITTERED_TTL_S_MAX, TTL_S_MAX, lifetime_errors
from dynamo.core.ids import Bucket, Key, encode_bucket
from dynamo.core.objects.views import ObjectView
from dynamo.core.values import Keep, Value
from dynamo.core.versioning.siblings import Context, Siblings
from dynamo.errors import BadRequest, DynamoError, ObjectTooLarge
from dynamo.node.requests.batcher import BATCH_KEYS_MAX
from dynamo.node.requests.scope import RequestScope

# How far a bulk read may exceed its size limit while its keys complete out of order.
_ANSWER_SLACK_BYTES: Final = 2**22


class ObjectPut(NamedTuple):
    """One write of a bulk request.

    Attributes:
        ttl_s: if given, it overrides the request's.
        is_sent_back: the entry is from an earlier read, so `ttl_s` is the time that it had left.
        keep: if given, it overrides the request's.
        is_ttl_unedited: `ttl_s` was read with `context`, so the key's current expiry overrides it.
        sibling_ms: the `modified_at_ms` of an entry that was one of several siblings.
    """

    key: bytes
    value: Value
    context: Context | None = None
    ttl_s: float | None = None
    is_sent_back: bool = False
    keep: Keep | None = None
    is_ttl_unedited: bool = False
    sibling_ms: float | None = None

    def own_options(self, options: RequestOptions) -> RequestOptions:
        """The request's options with this write's TTL and kept attributes.

        An entry that is sent back keeps its expiry, so the bucket's jitter does not apply to it.

        Raises:
            BadRequest: the TTL is invalid, or contradicts the request's.
        """
        if self.keep is not None:
            options = structs.replace(options, keep=self.keep)
        if self.ttl_s is None:
            return options
        if self.is_ttl_unedited and options.keep is not None:
            options = structs.replace(options, keep=structs.replace(options.keep, ttl=True))
        elif self.is_ttl_unedited:
            options = structs.replace(
                options, keep=Keep(ttl=True), is_keep_implied=True, kept_sibling_ms=self.sibling_ms
            )
        if self.is_sent_back and self.ttl_s == 0 and options.ttl_s:
            raise BadRequest(
                "the entry's ttl_s is 0, so it never expires, but the query sets ttl_s: remove one"
                " of the two"
            )
        is_lengthened_by_jitter = self.is_sent_back and TTL_S_MAX < self.ttl_s <= JITTERED_TTL_S_MAX
        if not is_lengthened_by_jitter and (wrong := lifetime_errors({"ttl_s": self.ttl_s})):
            raise BadRequest(f"ttl_s {wrong['ttl_s']}")
        if self.is_sent_back and options.ttl_jitter is None:
            return structs.replace(options, ttl_s=self.ttl_s, ttl_jitter=0)
        return structs.replace(options, ttl_s=self.ttl_s)


class ObjectDelete(NamedTuple):
    """One delete of a bulk request."""

    key: bytes
    context: Context | None = None


class BulkRequests:
    """Requests for several objects.

    The methods take the arguments and raise the errors of `ObjectService`.
    """

    def __init__(
        self, objects: ObjectService, buckets: BucketService, keys: MultiKeyRunner
    ) -> None:
        self._objects = objects
        self._properties = buckets.properties
        self._keys = keys

    async def get_many(
        self,
        bucket: Bucket,
        names: Sequence[bytes],
        options: RequestOptions,
        timeout_s: float,
        *,
        bytes_max: int | None = None,
        hints: Mapping[bytes, Siblings] | None = None,
    ) -> list[ObjectView | DynamoError]:
        """Read objects. A key fails if its value would take the answer beyond `bytes_max`.

        `hints` has the states of undelivered hints, by key name, to merge into what is read.
        """
        self._checked_properties(bucket).read_quorum(options)
        bytes_max = bytes_max or BYTES_MAX
        left_bytes = bytes_max
        sizes_bytes = dict[bytes, int]()

        def take(size_bytes: int, beyond_bytes: int = 0) -> None:
            nonlocal left_bytes
            if (left_bytes := left_bytes - size_bytes) < -beyond_bytes:
                raise ObjectTooLarge(
                    f"a response is limited to {bytes_max} bytes of values: request this key again,"
                    " or on its own"
                )

        def make_result(request: KeyRequest[Any]) -> ObjectView:
            if hints and request.key.key in hints:
                request.state = request.state.merge(hints[request.key.key])
            size_bytes = request.size_bytes + (
                request.query_results.size_bytes if request.query_results else 0
            )
            take(sizes_bytes.setdefault(request.key.key, size_bytes), _ANSWER_SLACK_BYTES)
            return self._objects.view_of_finished_read(request)

        def get(at: int, left_s: float) -> Work[ObjectView]:
            take(0)
            return self._objects.read(
                Key(*bucket, names[at]),
                options,
                RequestScope(left_s),
                make_result,
                queries=(EVERY_MEMBER,),
            )

        views = await self._keys.run_requests(names, get, timeout_s, is_read=lambda _: True)
        left_bytes = bytes_max  # count again, now in request order and including repeated keys
        for at, name in enumerate(names):
            try:
                if not isinstance(views[at], DynamoError):
                    take(sizes_bytes[name])
            except ObjectTooLarge as error:
                views[at] = error.with_traceback(None)
        return views

    async def put_many(
        self, bucket: Bucket, puts: Sequence[ObjectPut], options: RequestOptions, timeout_s: float
    ) -> list[PutResult | DynamoError]:
        """Store values, each of which replaces what its context covers."""
        properties = self._checked_properties(bucket)
        properties.write_quorum(options)

        def put(at: int, left_s: float) -> Work[PutResult]:
            name, value, context, *_ = puts[at]
            own = puts[at].own_options(options)
            return self._objects.put(Key(*bucket, name), value, context, own, RequestScope(left_s))

        names = [object_put.key for object_put in puts]
        return await self._keys.run_requests(names, put, timeout_s, at_once=BATCH_KEYS_MAX)

    async def delete_many(
        self,
        bucket: Bucket,
        deletes: Sequence[ObjectDelete],
        options: RequestOptions,
        timeout_s: float,
    ) -> list[DeleteResult | DynamoError]:
        """Delete several keys of a bucket, each as `ObjectService.delete` does."""
        self._checked_properties(bucket).delete_quorums(options)
        grace_start_s = self._keys.grace_start_s(len(deletes), timeout_s)

        def delete(at: int, left_s: float) -> Work[DeleteResult]:
            return self._objects.delete(
                Key(*bucket, deletes[at].key),
                deletes[at].context,
                options,
                RequestScope(left_s, grace_start_s=grace_start_s),
            )

        return await self._keys.run_requests(
            [object_delete.key for object_delete in deletes], delete, timeout_s
        )

    def _checked_properties(self, bucket: Bucket) -> Properties:
        properties = self._properties(*bucket)
        encode_bucket(bucket)  # raises if the bucket's name is too long
        return properties
