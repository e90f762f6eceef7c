"""Requests for one object through a node's API, for stories of conditions."""

from dynamo.core.buckets.properties import RequestOptions
from dynamo.core.encoding.codec import decode_context
from dynamo.core.values import Value
from dynamo.core.versioning.conditions import Condition
from dynamo.errors import ConditionFailed
from dynamo.node.requests.scope import RequestScope


async def read(world, node, key, timeout_s=5.0, **asked):
    options = RequestOptions(**asked)
    return await world.ask(node, lambda api: api.objects.get(key, options, RequestScope(timeout_s)))


async def write(world, node, key, body, condition=None, context=None, timeout_s=5.0, **asked):
    """Put a value. Returns False if its condition does not hold."""

    def put(api):
        value = body if type(body) is Value else Value(body=body, modified_at_ms=api.wall_ms())
        options = RequestOptions(**asked)
        return api.objects.put(
            key, value, context, options, RequestScope(timeout_s), condition=condition
        )

    return await _holds(world.ask(node, put))


async def remove(world, node, key, condition=None, context=None, **asked):
    """Delete a key. Returns False if its condition does not hold."""

    def delete(api):
        return api.objects.delete(
            key, context, RequestOptions(**asked), RequestScope(5.0), condition=condition
        )

    return await _holds(world.ask(node, delete))


async def _holds(request):
    try:
        await request
    except ConditionFailed:
        return False
    return True


def bodies(view):
    return sorted(value.body for _, value in view.values if not value.deleted)


def if_match(view):
    return Condition(if_match=(view.as_resource_state().tag,))


def context_in(view):
    return decode_context(view.context)


def split(world, side, cut):
    for node in side:
        for other in sorted(set(world.names) - set(side)):
            world.network.cut(node, other, cut)
            world.network.cut(other, node, cut)
