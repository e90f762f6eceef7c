"""Reading and writing at one node of a simulated cluster, and what a client is shown."""

import copy
from collections.abc import Callable
from dataclasses import dataclass

from chaos.simulation.world import World
from dynamo.api.bulk import BulkRequests
from dynamo.api.objects import ObjectService
from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Key
from dynamo.core.objects.conflicts import visible_values
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import Context, Siblings
from dynamo.node.node import Node
from dynamo.node.requests.coordinator import Coordinator, WriteResult
from dynamo.node.requests.scope import RequestScope

BUCKET = b"b"
"""What the one bucket of each type is called."""

Listeners = dict[Key, Callable[[Siblings], None]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Seen:
    """What a client was shown of a key; tombstones are in the context alone."""

    values: frozenset[str]
    context: Context


def seen_in(state: Siblings) -> Seen:
    """What a client is shown of a state, in a bucket that keeps siblings."""
    return Seen(values=shown_in(state, Conflicts.SIBLINGS), context=state.context())


def shown_in(state: Siblings, conflicts: Conflicts) -> frozenset[str]:
    """The values that a client is shown of a state."""
    return frozenset(
        name_of(value) for _, value in visible_values(state, conflicts) if not value.deleted
    )


def name_of(value: Value) -> str:
    """The text of a value, without its filler."""
    return value.body.decode().partition("\0")[0].rstrip()


def key_of(name: str) -> Key:
    """The key that is called NAME, or TYPE/NAME if its bucket has a type."""
    bucket_type, _, key = name.rpartition("/")
    return Key(bucket_type.encode() or DEFAULT_BUCKET_TYPE, BUCKET, key.encode())


async def put(
    world: World,
    at: str,
    key: Key,
    text: str,
    quorum: WriteQuorum,
    *,
    context: Context | None = None,
    conflicts: Conflicts = Conflicts.SIBLINGS,
    bytes_min: int = 0,
    timeout_s: float = 10.0,
    return_state: bool = False,
) -> WriteResult:
    """Write at a node; raises what the node raises, or `ProcessDied`.

    A text of fewer bytes than `bytes_min` is filled up with spaces, which nobody is shown.
    """
    body = text.encode().ljust(bytes_min)
    return await world.call(
        at,
        lambda node: node.coordinator.put(
            key,
            Value(body=body, modified_at_ms=node.wall_ms()),
            context,
            quorum,
            conflicts,
            RequestScope(timeout_s),
            return_state=return_state,
        ),
    )


async def get(
    world: World, at: str, key: Key, quorum: ReadQuorum, *, timeout_s: float = 10.0
) -> Siblings:
    """Read at a node; raises what the node raises, or `ProcessDied`."""
    return await world.call(
        at, lambda node: node.coordinator.get(key, quorum, RequestScope(timeout_s))
    )


def content(api, key):
    """What a key holds as a data type."""
    return api.objects.read(key, NO_OPTIONS, RequestScope(5.0), api.objects.datatype_content_of)


async def delete(
    world: World,
    at: str,
    key: Key,
    read: ReadQuorum,
    write: WriteQuorum,
    *,
    context: Context | None = None,
    conflicts: Conflicts = Conflicts.SIBLINGS,
    timeout_s: float = 10.0,
    overhear: Callable[[Siblings], None] = lambda state: None,
) -> bool:
    """Delete at a node; raises what the node raises, or `ProcessDied`.

    Without a context the node reads before it deletes, and tells nobody what it found. The checks
    must know what a delete covers, so `overhear` is called with it.
    """

    async def deleted(node: Node) -> bool:
        coordinator = overhearing(node.coordinator, {key: overhear})
        done = await coordinator.delete(
            key, context, read, write, conflicts, RequestScope(timeout_s)
        )
        return done.was_there

    return await world.call(at, deleted)


def overhearing(coordinator: Coordinator, listeners: Listeners) -> Coordinator:
    """A stand-in for a coordinator, which shows what each of its reads finds to a listener."""

    def shown(job):
        listeners[job.key](job.state)
        return job.state

    stand_in = copy.copy(coordinator)
    stand_in.get = lambda *what, **how: coordinator.get(*what, **how).with_result(shown)
    return stand_in


def overheard(objects: ObjectService, listeners: Listeners) -> ObjectService:
    """The same interface of `api/`, whose deletes show what their reads find."""
    objects = copy.copy(objects)
    objects._coordinator = overhearing(objects._coordinator, listeners)
    return objects


def overheard_bulk(bulk: BulkRequests, listeners: Listeners) -> BulkRequests:
    """As `overheard`, for bulk requests."""
    bulk = copy.copy(bulk)
    bulk._objects = overheard(bulk._objects, listeners)
    return bulk
