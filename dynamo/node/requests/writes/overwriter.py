"""Runs the puts that have no context, in a bucket with the default policy.

`core/objects/overwrites.py` has the rule. The read fetches only clocks, from a majority of the
primaries, in the batches of ordinary reads. The put starts from the read's callback, so neither
needs a task. If the read fails, the put goes ahead with the answers so far, so the key stays
writable. `core/objects/late_writes.py` has the rule for a put whose client may have left meanwhile.
"""

from functools import lru_cache, partial
from operator import attrgetter
from typing import Any, Final, cast

from dynamo.core.conditional_order import with_region
from dynamo.core.encoding.codec import with_policy
from dynamo.core.objects.late_writes import DATE_VALID_S
from dynamo.core.objects.overwrites import quorum_of_competing_overwrite
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, majority
from dynamo.errors import DynamoError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.requests.batcher import Batcher
from dynamo.node.requests.key_request import AnyKeyRequest, ClockRead
from dynamo.node.requests.writes.put import PutRequest

_FOUND: Final = attrgetter("found")


class Overwriter:
    """Reads a key on behalf of an overwrite, and decides how the overwrite is stored."""

    def __init__(self, ctx: NodeContext, view: ClusterView, batcher: Batcher) -> None:
        self._clock_s = ctx.clock_s
        self._stopwatch_s = ctx.stopwatch_s
        self._view = view
        self._begin = batcher.begin

    def read_first(self, request: AnyKeyRequest) -> None:
        """The `start_function` of a `PutRequest` whose key has not been read yet."""
        put = cast("PutRequest[Any]", request)
        quorum = put.write
        r = majority(quorum.n)
        if quorum.awaited_acks + r <= quorum.n:  # a majority could miss a write with this quorum
            reachable = len(self._view.route(request.encoded, quorum.n, sloppy=quorum.sloppy).slots)
            r = max(r, min(quorum.n - quorum.awaited_acks + 1, reachable))
        reading = ClockRead(
            self._begin,
            _FOUND,
            request.key,
            request.encoded,
            (self._clock_s() + request.deadline_s) / 2,  # the write keeps half of the time
            read=_read_quorum(quorum.n, r, sloppy=quorum.sloppy),
            conflicts=Conflicts.CAUSAL,
            counts_in_metrics=False,
            write_acks=min(quorum.required_acks, r),
            first_step_began_s=request.first_step_began_s,
            on_done=partial(self._begin_put, put),
        )
        self._begin(reading)

    def _begin_put(self, put: PutRequest[Any], reading: AnyKeyRequest) -> None:
        if put.on_done is None:  # it was cancelled
            return
        read_s = self._stopwatch_s() - reading.began_s
        try:
            is_wanted = put.is_wanted_after_read(put, read_s)
        except DynamoError:  # the put's task raises it again
            is_wanted = False
        put.needs_confirmation = put.probes_coordinator = not is_wanted  # no batch may send it
        if is_wanted and read_s > DATE_VALID_S:
            put.redate(read_s)
        found = reading.make_result(reading)
        if put.session is not None:
            found = put.session.context_with_session_dots(put.encoded, found)
        put.change.context = found
        self.settle(put, reading.majority_votes)
        put.start_function = self._begin
        self._begin(put)
        put.began_s = reading.began_s  # its latency and its grace period include the read

    def settle(self, put: PutRequest[Any], primaries: int) -> None:
        """Apply the rule to an overwrite, given the `majority_votes` of its read.

        Its value was encoded to compete by time, as nearly all do.
        """
        view = self._view
        n = put.write.n
        properties = view.properties.properties_of(put.key[:2])
        if properties is not None and properties.n_val != n:
            # The request has chosen its own `n_val`, unless it began before the bucket's changed.
            count = view.replica_count_overrides.override_for(put.encoded, n)
            if count is None or n not in (count.n, count.former):
                n = properties.n_val
        replicas = min(n, len(view.ring.nodes))
        regions = view.regions.region_config
        # In a shared bucket, only the first primary knows the latest conditional write.
        put.needs_first_primary = is_shared = put.encoded.startswith(regions.prefixes)
        if primaries < majority(replicas):
            put.change.value = with_policy(put.change.value, Conflicts.SIBLINGS)
            return
        put.write = quorum_of_competing_overwrite(put.write, replicas)
        if is_shared:
            put.change.value = with_region(put.change.value, regions.me)


@lru_cache(maxsize=128)
def _read_quorum(n: int, r: int, *, sloppy: bool) -> ReadQuorum:
    return ReadQuorum(n=n, r=r, sloppy=sloppy)
