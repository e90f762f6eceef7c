"""Computes when a value expires, from the TTL and jitter of its request and its bucket."""

from dynamo.core.buckets.properties import Properties, RequestOptions
from dynamo.core.cluster.features import Feature
from dynamo.core.expiry.ttl import Lifetime
from dynamo.errors import BadRequest
from dynamo.node.node import Node

WARNINGS_MAX = 20


def expires_at_ms(node: Node, properties: Properties, options: RequestOptions) -> int | None:
    """The expiry time for a write that begins now; None if its value does not expire.

    At feature level 1 the TTL of a bucket has no effect, because releases of that level store it
    but ignore it.

    Raises:
        BadRequest: the request has a jitter, and there is no TTL.
        LevelTooLow: the request has a TTL, and the cluster is at feature level 1.
        NotReady: there is a TTL, and the clock is not synchronised.
    """
    ttl_s, jitter = properties.default_lifetime
    if options.ttl_s is not None:
        ttl_s = options.ttl_s
    elif options.ttl_jitter is None:
        if not ttl_s or node.view.level < Feature.EXPIRY.level:
            return None
    elif not ttl_s:
        raise BadRequest("ttl_jitter requires ttl_s, either in the request or as a bucket property")
    if not ttl_s:
        return None
    node.view.require_feature(Feature.EXPIRY)
    lifetime = Lifetime(ttl_s, jitter if options.ttl_jitter is None else options.ttl_jitter)
    return lifetime.expires_at_ms(node.time.synchronised_now_ms(), node.rng.random())


def dormant_ttl_warnings(node: Node) -> list[str]:
    """A warning for each type or bucket whose stored TTL will take effect at feature level 2."""
    if node.view.level >= Feature.EXPIRY.level:
        return []
    warning_lines = [
        f"values written after the upgrade will expire after {ttl_s:g} s in "
        + (f"bucket {_quoted_name(bucket)} of " if bucket else "")
        + f"type {_quoted_name(bucket_type)}: set its ttl_s to 0 first to keep them"
        for (bucket_type, bucket), ttl_s in sorted(node.properties.ttls_s().items())
    ]
    if len(warning_lines) > WARNINGS_MAX:
        warning_lines[WARNINGS_MAX - 1 :] = [
            f"the same applies to {len(warning_lines) - WARNINGS_MAX + 1} more buckets"
        ]
    return warning_lines


def _quoted_name(name: bytes) -> str:
    return f"{name.decode('utf-8', 'backslashreplace')!r:.80}"
