"""`/buckets/B/keys/K/preflist`: the preference list of a key now, in the format of Riak 2.1.

In Riak the replicas of a key lie in successive partitions. Here several nodes hold the one
partition of the key, so all entries have the same partition.
"""

from dynamo.api.api import Api
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.http.negotiation import form_for
from dynamo.http.paths import Target
from dynamo.http.reply import NOT_ACCEPTABLE, Reply, unknown_type
from dynamo.http.request import Request
from dynamo.http.resources.buckets import json_reply


class Preflist:
    """The handler for preference lists."""

    def __init__(self, api: Api) -> None:
        self._node = api.node

    async def read(self, request: Request, target: Target, query: str) -> Reply:
        """GET of the primaries that can be reached, and of the stand-ins for the others."""
        if form_for(request.headers, ("application/json",)) is None:
            return NOT_ACCEPTABLE
        node, ring = self._node, self._node.ring
        properties = node.properties.of(Bucket(target.bucket_type, target.bucket))
        if properties is None:
            return unknown_type(target.bucket_type)
        encoded = encode_key(Key(target.bucket_type, target.bucket, target.key))
        partition = ring.partition_of(encoded)
        reachable = {peer for peer in ring.nodes if node.operations.opinion(peer) == "up"}
        slots = node.view.preference_list(encoded, properties.n_val).slots_among(reachable)
        return json_reply(
            {
                "preflist": [
                    {"partition": partition, "node": slot.node, "primary": not slot.stands_in_for}
                    for slot in slots
                    if properties.sloppy_quorum or not slot.stands_in_for
                ]
            }
        )
