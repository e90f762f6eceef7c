"""Computes when a value expires, from the TTL and jitter of its request and its bucket."""

from dynamo.core.buckets.properties import Properties, RequestOptions
from dynamo.core.expiry.ttl import Lifetime
from dynamo.errors import BadRequest
from dynamo.node.node import Node


def expires_at_ms(node: Node, properties: Properties, options: RequestOptions) -> int | None:
    """The expiry time for a write that begins now; None if its value does not expire.

    Raises:
        BadRequest: the request has a jitter, and there is no TTL.
        NotReady: there is a TTL, and the clock is not synchronised.
    """
    ttl_s, jitter = properties.default_lifetime
    if options.ttl_s is not None:
        ttl_s = options.ttl_s
    elif options.ttl_jitter is not None and not ttl_s:
        raise BadRequest("ttl_jitter requires ttl_s, either in the request or as a bucket property")
    if not ttl_s:
        return None
    lifetime = Lifetime(ttl_s, jitter if options.ttl_jitter is None else options.ttl_jitter)
    return lifetime.expires_at_ms(node.time.synchronised_now_ms(), node.rng.random())
