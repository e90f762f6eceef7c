"""Leases on absent keys (`core/objects/leases.py`)."""

from dynamo.api.conditions import make_replace_operation, options_for_condition
from dynamo.api.contexts import key_hash_for
from dynamo.api.objects.writes import ObjectWrites
from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.encoding.codec import decode_siblings, encode_value, encoded_context_of
from dynamo.core.ids import Key
from dynamo.core.objects.leases import make_lease
from dynamo.core.quorums.replication import Replication
from dynamo.core.versioning.conditions import ONLY_CREATES
from dynamo.errors import BadRequest, CodecError
from dynamo.node.requests.scope import RequestScope


class ObjectLeases(ObjectWrites):
    """The leases of `ObjectService`."""

    async def lease(
        self, key: Key, options: RequestOptions, scope: RequestScope
    ) -> tuple[bytes, Replication]:
        """Take or share the lease on an absent key. Returns its encoded context.

        Raises:
            ConditionFailed: the key has a value.
            BadRequest: the bucket does not support leases.
        """
        properties = self._properties(key.bucket_type, key.bucket)
        if properties.datatype or key.bucket_type == REDIS_TYPE:
            raise BadRequest("data types and Redis databases have no leases: use a plain bucket")
        options = options_for_condition(options, properties)
        read = properties.read_quorum(options)
        lease = encode_value(make_lease(self._cluster_ms()))
        operation = make_replace_operation(
            lease, None, ONLY_CREATES, properties, read, returns_state=True
        )
        request = self._object_requests.update(
            key, operation, read, properties.write_quorum(options), scope
        )
        result = await request
        try:
            context = encoded_context_of(decode_siblings(result.state), key_hash_for(key))
        except CodecError as error:
            raise request.unknown_outcome_error("the lease cannot be decoded") from error
        return context, request.replication(is_read_from_stand_ins=result.is_from_stand_ins)
