"""Runs the puts that have no context, in a bucket with the default policy.

`core/objects/overwrites.py` has the rule. The read fetches only clocks, from a majority of the
primaries, in the batches of ordinary reads. The put starts from the read's callback, so neither
needs a task. If the read fails, the put goes ahead with the answers so far, so the key stays
writable.
"""

from functools import lru_cache, partial
from operator import attrgetter
from typing import Any, Final, cast

from dynamo.core.encoding.codec import with_policy
from dynamo.core.objects.overwrites import competes_by_time, quorum_of_competing_overwrite
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, majority
from dynamo.errors import DynamoError
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.requests.batcher import Batcher
from dynamo.node.requests.key_request import AnyKeyRequest, ClockRead
from dynamo.node.requests.phases import ENDED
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
        quorum = request.write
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
            is_counted=False,
            witnesses=min(quorum.required_acks, r),
            first_step_began_s=request.first_step_began_s,
            on_done=partial(self._begin_put, cast("PutRequest[Any]", request)),
        )
        self._begin(reading)

    def _begin_put(self, put: PutRequest[Any], reading: AnyKeyRequest) -> None:
        on_done = put.on_done
        if on_done is None:  # it was cancelled
            return
        try:
            is_wanted = put.is_wanted_after_read(put, self._stopwatch_s() - reading.began_s)
        except DynamoError as error:
            put.error = error.with_traceback(None)
            put.phase = ENDED
            put.on_done = None
            on_done(put)
            return
        if is_wanted:
            found = reading.make_result(reading)
            if put.session is not None:
                found = put.session.context_with_session_dots(put.encoded, found)
            put.change.context = found
            self.settle(put, reading.majority_votes)
        else:  # the read may have found what its client wrote after giving up on this write
            put.change.is_blind = False
            self.settle(put, primaries=0)
        put.start_function = self._begin
        self._begin(put)
        put.began_s = reading.began_s  # its latency and its grace period include the read

    def settle(self, put: PutRequest[Any], primaries: int) -> None:
        """Apply the rule to an overwrite, given how many primaries have answered its read.

        Its value was encoded to compete by time, as nearly all do.
        """
        view = self._view
        properties = view.properties.properties_of(put.key[:2])
        n_val = put.write.n if properties is None else properties.n_val
        replicas = min(n_val, len(view.ring.nodes))
        voters = replicas
        if view.replica_count_overrides.is_changing:  # other nodes may still use a higher `n_val`
            voters = max(voters, *map(len, view.preference_list(put.encoded, n_val).replica_sets))
        is_shared = put.encoded.startswith(view.regions.region_config.prefixes)
        if competes_by_time(primaries, voters, is_shared=is_shared):
            put.write = quorum_of_competing_overwrite(put.write, replicas)
        else:
            put.change.value = with_policy(put.change.value, Conflicts.SIBLINGS)
            put.needs_first_primary = is_shared


@lru_cache(maxsize=128)
def _read_quorum(n: int, r: int, *, sloppy: bool) -> ReadQuorum:
    return ReadQuorum(n=n, r=r, sloppy=sloppy)
