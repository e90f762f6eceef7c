"""Asks all nodes which keys transactions have locked during a dump, and judges their answers.

A lock or a slot is on a majority of its replicas. So the answers are complete if the absent nodes
cannot be such a majority. A node is absent for a key if it either did not record its locks, or did
not take part in reading the key.
"""

from collections.abc import Iterable, Set

from msgspec.structs import replace

from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.cluster.levels import LOCKED_WRITES_LEVEL
from dynamo.core.ids import Bucket, NodeId
from dynamo.core.quorums.quorum import majority
from dynamo.core.reports.wording import subject_and_verb
from dynamo.errors import NotReady
from dynamo.features.dumps.messages import FindSlots, SlotsFound, TrackedLocks, TrackLocks
from dynamo.features.dumps.node.dump_reader import possible_holders
from dynamo.features.dumps.node.level_14_slots import read_slots_hash
from dynamo.features.dumps.rules.bucket_entries import selected_bucket_properties
from dynamo.features.dumps.rules.contents import KeySelection
from dynamo.features.dumps.rules.tracking import ChangesRequest, LockedKeys, TrackingState
from dynamo.node.calls import call_all
from dynamo.node.coverage.bulk_replica_client import BulkReplicaClient
from dynamo.node.node import Node


class ChangeCollector:
    """Collects from the nodes' `LockTracker`s. Any node can serve a dump's next request."""

    def __init__(self, node: Node, replica_client: BulkReplicaClient) -> None:
        self._view = node.view
        self._rng = node.ctx.rng
        self._send = node.senders.send
        self._timeout_s = node.ctx.config.replica_timeout_s
        self._replica_client = replica_client

    async def may_have_transactions(self, selection: KeySelection) -> bool:
        """False only if no transaction has ever committed on the selected keys."""
        view = self._view
        if not self._majorities(selection):
            return False
        if view.level < LOCKED_WRITES_LEVEL:
            slots_hash, present = await read_slots_hash(view, self._replica_client)
            has_slots = bool(slots_hash)
        else:
            requests = dict.fromkeys(sorted(view.reachable), FindSlots())
            replies = await call_all(self._send, requests, self._timeout_s)
            present = {node for node, reply in replies.items() if isinstance(reply, SlotsFound)}
            has_slots = SlotsFound(True) in replies.values()
        return has_slots or bool(self._absence_problem(selection, possible_holders(view) - present))

    async def collect(self, request: ChangesRequest) -> LockedKeys:
        """Begin, continue or end the tracking for a dump.

        Raises:
            NotReady: too many nodes did not respond this time.
        """
        state = request.state
        is_level_14 = self._view.level < LOCKED_WRITES_LEVEL
        if state.slots_hash is not None or (is_level_14 and not state.session):
            found, present = await self._compare_slots(request)
        else:
            found, present = await self._ask_trackers(request)
        if request.is_last or (state.session and not request.verifies):
            present = set(found.state.confirmed)  # a silent node keeps its keys for a later request
        known = possible_holders(self._view).union(found.state.confirmed, found.state.lost)
        silent = (known.intersection(found.state.confirmed) if state.session else known) - present
        if not request.best_effort and (why := self._absence_problem(request.selection, silent)):
            raise NotReady(why)
        problem = found.problem or self._absence_problem(
            request.selection, known - present, state.gaps
        )
        types = {name.bucket_type for name in self._majorities(KeySelection())}
        has_new_types = bool(request.bucket_types and types.difference(request.bucket_types))
        return replace(found, problem=problem, has_new_types=has_new_types)

    async def _ask_trackers(self, request: ChangesRequest) -> tuple[LockedKeys, set[NodeId]]:
        """Returns what they have recorded, and the nodes that have recorded everything."""
        state = request.state
        session = state.session or self._rng.getrandbits(62) + 1
        prefix = request.selection.encoded_key_prefix()
        first = TrackLocks(session, prefix, 0, request.holds, not state.session, request.is_last)
        requests = {
            node: replace(first, confirmed=state.confirmed.get(node, 0))
            for node in sorted(self._view.reachable)
        }
        replies = {
            node: reply
            for node, reply in (await call_all(self._send, requests, self._timeout_s)).items()
            if isinstance(reply, TrackedLocks) and (first.is_first or node in state.confirmed)
        }
        lost = {node for node, reply in replies.items() if not reply.is_complete}
        confirmed = state.confirmed | {node: reply.sequence for node, reply in replies.items()}
        state = replace(
            state,
            session=session,
            confirmed={node: confirmed[node] for node in confirmed if node not in lost},
            lost=sorted(lost.union(state.lost)),
        )
        keys = sorted({key for reply in replies.values() for key in reply.keys})
        flushed = sorted({flush for reply in replies.values() for flush in reply.flushed})
        return LockedKeys(state, keys, flushed), replies.keys() - lost

    async def _compare_slots(self, request: ChangesRequest) -> tuple[LockedKeys, set[NodeId]]:
        """At feature level 14, nodes record no locks, so no transaction may commit at all."""
        state = request.state
        if state.session and not request.verifies:
            return LockedKeys(state), set()
        slots_hash, present = await read_slots_hash(self._view, self._replica_client)
        if not state.session:
            first = TrackingState(1, dict.fromkeys(sorted(present), 0), slots_hash=slots_hash)
            return LockedKeys(first), present
        problem = ""
        if slots_hash != state.slots_hash or self._view.level >= LOCKED_WRITES_LEVEL:
            problem = (
                "transactions or flushes ran during the dump, which feature level 14 cannot track;"
                " pause them, or run `dynamo cluster upgrade`"
            )
        return LockedKeys(state, problem=problem), present.intersection(state.confirmed)

    def _majorities(self, selection: KeySelection) -> dict[Bucket, int]:
        """The majority of each selected type and bucket that supports transactions."""
        buckets = selected_bucket_properties(self._view.properties, selection)
        is_changing = self._view.replica_count_overrides.is_changing
        return {
            name: 1 if is_changing else majority(properties.n_val)
            for name, properties in buckets.items()
            if name.bucket_type == REDIS_TYPE or properties.consistent
        }

    def _absence_problem(
        self, selection: KeySelection, absent: Set[NodeId], gaps: Iterable[Iterable[NodeId]] = ()
    ) -> str:
        """Why the absent nodes and those of one of the `gaps` could hide a lock; "" if not."""
        copies_among = self._view.placement.largest_quorum_among
        worst = max(({*absent, *gap} for gap in gaps), key=copies_among, default=absent)
        if not worst or copies_among(worst) < min(self._majorities(selection).values(), default=1):
            return ""
        return (
            f"{subject_and_verb(worst, 'was', 'were')} down, restarted or new during the dump, so"
            " it could miss the writes of a transaction (see `dynamo status`)"
        )
