"""Planted bugs in expiry (see `bugs.py`)."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from dynamo.core.datatypes.merging import incarnations
from dynamo.core.encoding.codec import decode_value, encode_value
from dynamo.core.expiry.expiry_times import NEVER_MS, context_of_expired_values
from dynamo.core.objects import conflicts, touches, views
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.tombstones.answers import TombstoneRequestHandler
from dynamo.node.tombstones.expired_keys import ExpiredKeyCollector
from dynamo.storage.tombstones import TombstoneStore
from tests.planted.replacing import replaced


@contextmanager
def drops_by_time() -> Iterator[None]:
    """A replica drops an expired state by its own clock."""

    async def look(it):
        async for _, expired in it._paced(list(it._store.partitions_with_entries())):
            for key in it._store.keys_in(expired).values():
                it._objects.collect_dead_objects([key], lambda *_: True, lambda error: None)

    with replaced(ExpiredKeyCollector, "scan", lambda _: look):
        yield


@contextmanager
def trusts_its_own_clock() -> Iterator[None]:
    """Values expire by the wall clock of the node that is asked."""
    with replaced(ClusterTime, "now_ms", lambda _: lambda it: it._wall_ms()):
        yield


@contextmanager
def collects_at_once() -> Iterator[None]:
    """Replicas that agree on an expired state do not wait for what is still on its way."""

    def wrong(right):
        def queued(it, gone):
            right(
                it,
                [
                    (storage_key, entered)
                    for storage_key, entered in gone
                    if entered is not it.expiring
                ],
            )

        return queued

    with replaced(TombstoneStore, "_queued", wrong):
        yield


@contextmanager
def believes_the_collector() -> Iterator[None]:
    """Only the node that collects judges whether a state has expired."""

    def wrong(right):
        def init(it, *args, **options):
            right(it, *args, **options)
            it._cluster_ms = lambda: NEVER_MS

        return init

    with replaced(TombstoneRequestHandler, "__init__", wrong):
        yield


@contextmanager
def expires_then_chooses() -> Iterator[None]:
    """Expired siblings are left out before the newest is chosen."""

    def wrong(right):
        def view_of(state, policy, cluster_ms, **options):
            return right(
                state.supersede(context_of_expired_values(state, cluster_ms)),
                policy,
                cluster_ms,
                **options,
            )

        return view_of

    with replaced(views, "object_view_of", wrong):
        yield


@contextmanager
def touch_is_a_write() -> Iterator[None]:
    """A touch writes a copy of the value, with a new dot."""

    def touch(state, actor, floor, asked, _read, policy, now_ms):
        values = [one for _, one in conflicts.visible_values(state, policy) if one.is_alive(now_ms)]
        copy = replace(values[0], expires_at_ms=decode_value(asked).expires_at_ms)
        return state.write(actor, encode_value(copy), state.version_vector(), floor)

    with replaced(touches, "state_after_touch", lambda _: touch):
        yield


def shortest_ttl_counts():
    """Of the concurrent TTLs of a data type, the shortest counts."""
    return replaced(
        incarnations,
        "_order",
        lambda right: lambda incarnation: (-incarnation.expiry_ms, *right(incarnation)[1:]),
    )
