"""Decides what it means that an entry is sent back without `ttl_s`, in a bucket with a default TTL.

Either the value never expired, and must stay permanent, or the client has removed the field to
renew the default TTL. The two requests look alike, so only the key's stored values can tell.
An entry that was read from another key is a new value here, and gets the default TTL.
"""

from msgspec import structs

from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.objects.views import ObjectView
from dynamo.core.versioning.siblings import Context


def read_options_for(options: RequestOptions, context: Context) -> RequestOptions:
    """The options of the deciding read. Without a context, only a strict read is up to date."""
    return options if context else structs.replace(options, pr="quorum")


def gets_default_ttl(view: ObjectView, context: Context, modified_at_ms: float) -> bool:
    """Whether the entry with this time had an expiry, or is a new value for a missing key.

    If the entry has been replaced, its successors decide. If the client's context covers the key's
    tombstones, the client knew that the key was missing, so it has read the entry elsewhere.

    A view that is older than the client's `context` proves nothing: it may lack the write or touch
    that made the value permanent.
    """
    if not view.state.clock().has_seen(context):
        return False
    live = [value for _, value in view.values if not value.deleted]
    same = [value for value in live if value.modified_at_ms == modified_at_ms]
    if not live:
        has_read_deletes = all(dot.counter <= context.get(dot.actor, 0) for dot, _ in view.values)
        return view.expired > 0 or not context or has_read_deletes
    return all(value.expires_at_ms is not None for value in same or live)
