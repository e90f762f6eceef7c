"""Dumps of a cluster, and their restore, page by page. Any node can take the next request."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Final, cast

from msgspec import UNSET
from msgspec.structs import replace

from dynamo.core.buckets.property_rules import with_type_defaults
from dynamo.core.cluster.levels import require_level
from dynamo.core.dumps.tombstone_hold import TombstoneHold
from dynamo.core.dumps.verdicts import OUTCOMES, Outcome, Verdict
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.ids import Bucket, decode_bucket, decode_key, encode_bucket
from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.regions.region_config import prefixes_overlap
from dynamo.core.support.work_units import DECODED_BYTES_PER_STEP
from dynamo.errors import BadRequest, NotReady, Overloaded, UnknownBucketType
from dynamo.features.dumps.node.change_collector import ChangeCollector
from dynamo.features.dumps.node.dump_reader import DumpReader
from dynamo.features.dumps.node.dump_restorer import DumpRestorer
from dynamo.features.dumps.rules.bucket_entries import bucket_entries_of, without_dormant_properties
from dynamo.features.dumps.rules.buckets import plan_restore
from dynamo.features.dumps.rules.contents import (
    DumpHeader,
    DumpOrigin,
    DumpPage,
    DumpPageRequest,
    DumpStart,
    KeySelection,
    RestoredKeys,
    RestoreKeysRequest,
    RestoreNotes,
    RestorePageRequest,
    RestorePreparation,
)
from dynamo.features.dumps.rules.decisions import RestoreRules, decide
from dynamo.features.dumps.rules.states import DumpedState, iter_validated_states
from dynamo.features.dumps.rules.tracking import ChangesRequest, LockedKeys, RereadRequest
from dynamo.features.dumps.rules.unfinished import RestoreRecord
from dynamo.node.membership.lone_founder import why_cluster_is_unconfirmed
from dynamo.node.node import Node
from dynamo.system.times import format_time

AT_WORK_MAX: Final = 8
"""The most concurrent dump and restore requests at a node.

Each request holds a page in memory. `dynamo dump` and `dynamo restore` send one request at a time.
"""


class DumpService:
    """The requests of `dynamo dump` and `dynamo restore`. Each can be repeated after an error."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._reader = node.installed[DumpReader]
        self._changes = node.installed[ChangeCollector]
        self._restorer = node.installed[DumpRestorer]
        self._view = node.view
        self._n_val = cast("int", with_type_defaults(node.cluster.type_defaults)["n_val"])
        self._running_count = 0

    @property
    def _origin(self) -> DumpOrigin:
        return DumpOrigin(self._node.cluster.name, self._view.placement.born_ms)

    @contextmanager
    def _limit_concurrency(self) -> Iterator[None]:
        if self._running_count >= AT_WORK_MAX:
            raise Overloaded(
                f"the limit of {AT_WORK_MAX} concurrent dumps and restores has been reached"
            )
        self._running_count += 1
        try:
            yield
        finally:
            self._running_count -= 1

    def _require_confirmed_cluster(self) -> None:
        if reason := why_cluster_is_unconfirmed(self._view, self._node.config.named_seeds):
            raise NotReady(reason)

    async def begin_dump(self, selection: KeySelection) -> DumpStart:
        """Begin a dump. Its pages contain every write that was acknowledged before this call.

        Raises:
            BadRequest: the selection is not valid, or its type is not active.
            NotReady: the data may be in another cluster, which this node cannot reach.
        """
        self._require_confirmed_cluster()
        selected_prefix = selection.encoded_key_prefix()
        for prefix in self._view.regions.region_config.not_yet_served_prefixes:
            # If this region does not serve the bucket now, its dump would be incomplete.
            if prefixes_overlap(prefix, selected_prefix):
                self._view.regions.check_bucket_is_served(prefix)
        if not (entries := bucket_entries_of(self._view.properties, selection)):
            raise UnknownBucketType(selection.bucket_type)
        header = DumpHeader(
            origin=self._origin,
            began_at_ms=self._node.wall_ms(),
            level=self._view.level,
            partitions=self._view.ring.partitions,
            n_val=self._n_val,
            selection=selection,
            buckets=entries,
        )
        with self._limit_concurrency():
            behind = await self._reader.wait_for_hints()
            return DumpStart(header, behind, await self._changes.may_have_transactions(selection))

    async def read_page(self, request: DumpPageRequest) -> DumpPage:
        """The next page of a dump; for errors see `DumpReader.read_page`."""
        with self._continuing_dump(request.origin):
            page = await self._reader.read_page(request)
            if page.cursor.partition < self._view.ring.partitions or request.is_tracked:
                return page
            found = await self._changes.may_have_transactions(request.selection)
            return replace(page, has_transactions=found or UNSET)

    async def reread_keys(self, request: RereadRequest) -> DumpPage:
        """Read keys that transactions have changed during a dump; see `DumpReader.reread`."""
        with self._continuing_dump(request.page.origin):
            return await self._reader.reread(request)

    async def collect_changes(self, request: ChangesRequest) -> LockedKeys:
        """Find the keys that transactions have locked; see `ChangeCollector.collect`."""
        with self._continuing_dump(request.origin):
            return await self._changes.collect(request)

    def _continuing_dump(self, origin: DumpOrigin) -> AbstractContextManager[None]:
        self._require_confirmed_cluster()
        if origin != self._origin:
            raise BadRequest("the dump was started on a different cluster")
        return self._limit_concurrency()

    async def prepare_restore(
        self, preparation: RestorePreparation, *, dry_run: bool = False
    ) -> RestoreNotes:
        """Create the bucket types and set the bucket properties that the keys of a dump need.

        A dry run returns the same notes, and changes nothing.

        Raises:
            LevelTooLow: the dump may hold what this cluster cannot store.
            BadRequest: a type cannot be created or activated, or a property cannot be set.
        """
        node = self._node
        header, dormant_notes = without_dormant_properties(preparation.header)
        require_level(self._view.level, header.level, "this dump")
        for bucket in preparation.buckets:
            encode_bucket(bucket)  # validates the names
        plan = partial(
            plan_restore,
            header,
            node.properties,
            nodes=len(self._view.placement.staying_members),
            n_val=self._n_val,
            keep_properties=preparation.keep_properties,
            is_own=header.origin == self._origin,
            keep_resets=not preparation.apply_properties,
            with_keys=preparation.buckets,
        )
        missing, notes, conflicts, per_bucket = plan()
        existing = set(filter(node.properties.properties_even_if_inactive, missing))
        if existing and not (conflicts or preparation.apply_properties):
            names = existing.union(preparation.buckets, (entry.name for entry in header.buckets))
            inheritors = {name for name in names if Bucket(name.bucket_type, b"") in existing}
            with self._limit_concurrency():
                empty = await self._reader.find_empty(existing | inheritors)
            # Properties may have changed meanwhile, so protect everything that was not checked.
            missing, notes, conflicts, per_bucket = plan(occupied=names - empty)
        if conflicts:
            return RestoreNotes([], conflicts)
        if dry_run:
            with_siblings = [name for name, given in missing.items() if given.get("allow_mult")]
            return RestoreNotes(dormant_notes + notes, [], sorted(per_bucket), with_siblings)
        for entry in header.buckets:
            if not entry.bucket:
                is_new = node.properties.properties_even_if_inactive(entry.name) is None
                if is_new and entry.name in missing:
                    await node.bucket_types.create(entry.bucket_type, missing.pop(entry.name))
                await node.bucket_types.activate(entry.bucket_type)
        for bucket, given in missing.items():
            await node.bucket_properties.change(bucket, given)
        return RestoreNotes(dormant_notes + notes, [], sorted(per_bucket))

    async def restore_page(self, given: RestorePageRequest) -> list[Outcome]:
        """Merge the keys of an import into the cluster, and return the outcome for each."""
        request = RestoreKeysRequest(
            origin=given.origin,
            dumped_ms=0,
            keys=given.keys,
            states=given.states,
            pieces=given.pieces,
            undelete=given.undelete,
            replace=given.replace,
        )
        with self._limit_concurrency():
            return [OUTCOMES[verdict] for verdict in await self._process_page(request)]

    async def restore_keys(self, request: RestoreKeysRequest) -> RestoredKeys:
        """Restore or roll back the keys of a dump's page, or predict the result.

        Raises:
            BadRequest: a key or state is not valid, or the restore could undo a later delete or
                flush; nothing of the page was stored.
            RequestError: as for `DumpRestorer.restore_page`.
        """
        restorer = self._restorer
        with self._limit_concurrency():
            response = await self._begin_or_continue(request)
            verdicts = await self._process_page(replace(request, before_ms=response.before_ms))
        if request.completes is not None and not request.dry_run:
            await restorer.end_restore(request)
            if self._may_create_keys(request):
                await restorer.record_completion(request, request.completes)
        return replace(response, verdicts=verdicts)

    async def _process_page(self, request: RestoreKeysRequest) -> list[Verdict]:
        states = await self._validate_states(request)
        self._require_no_flush(request)
        if request.dry_run:
            return await self._predict(states, request)
        return await self._restore(states, request)

    def _may_create_keys(self, request: RestoreKeysRequest) -> bool:
        """Whether a missing key may count as new to this cluster (`../rules/origins.py`)."""
        return request.origin != self._origin and not request.roll_back

    def _restores_missing_keys(self, request: RestoreKeysRequest) -> bool:
        return request.undelete or self._may_create_keys(request)

    async def _begin_or_continue(self, request: RestoreKeysRequest) -> RestoredKeys:
        """Protect later changes (`core/dumps/later_changes.py`). The response has no verdicts."""
        response = RestoredKeys([], request.before_ms)
        may_undo = request.roll_back or request.replace or self._restores_missing_keys(request)
        if request.completes or not may_undo:
            return response
        now_ms = self._restorer.confirmed_now_ms()
        hold = TombstoneHold.read(self._view.gossip_records.get).extended(now_ms)
        if request.held_since_ms is not None and not hold.continues(request.held_since_ms):
            raise self._forgotten_deletes_error(request, request.before_ms or request.held_since_ms)
        has_begun = bool(request.keys or request.pieces) or request.held_since_ms is not None
        if request.before_ms is None or not has_begun:
            return await self._begin_restore(request, hold, now_ms)
        await self._hold_tombstones(request, hold)
        return response

    async def _begin_restore(
        self, request: RestoreKeysRequest, hold: TombstoneHold, now_ms: int
    ) -> RestoredKeys:
        """Handle the first request of a run, which may continue an unfinished restore."""
        generations = {bucket: one.number for bucket, one in self._view.generations.known.items()}
        record = RestoreRecord(self._view.gossip_records.get, request, generations)
        before_ms = request.before_ms
        began_ms = record.began_ms if before_ms is None else None
        if began_ms is not None and self._restores_missing_keys(request):
            if record.predates_flush:
                raise self._flush_error(request, "a selected bucket", began_ms)
            if began_ms < hold.since_ms:
                raise self._forgotten_deletes_error(request, began_ms)
        held_since_ms = await self._hold_tombstones(request, hold)
        if began_ms is not None:
            before_ms = began_ms
        elif before_ms is None:
            before_ms = now_ms
            if not request.dry_run:
                await self._restorer.publish(record.beginning_gossip_record(now_ms))
        # A write that is to be undone may still be in a hint.
        behind = await self._reader.wait_for_hints() if request.roll_back else []
        return RestoredKeys([], before_ms, behind, began_ms is not None, generations, held_since_ms)

    async def _hold_tombstones(
        self, request: RestoreKeysRequest, hold: TombstoneHold
    ) -> int | None:
        """Publish `hold` and return its start, if the restore needs it."""
        if request.dry_run or not self._restores_missing_keys(request):
            return None
        if hold != TombstoneHold.read(self._view.gossip_records.get):
            await self._restorer.publish(hold.to_gossip_record())
        return hold.since_ms

    def _flush_error(self, request: RestoreKeysRequest, name: str, began_ms: int) -> BadRequest:
        alternative = "" if self._may_create_keys(request) else "omit --undelete or "
        return BadRequest(
            f"{name} was flushed during the restore; to restore its keys anyway, pass"
            f" --before={format_time(began_ms)}, and to leave them out, {alternative}select other"
            " buckets with --bucket"
        )

    def _forgotten_deletes_error(self, request: RestoreKeysRequest, began_ms: int) -> BadRequest:
        began_at = format_time(began_ms)
        alternative = ", and to leave all deleted keys out, omit --undelete"
        if self._may_create_keys(request):
            alternative = ", which is safe if no application has deleted keys"
        return BadRequest(
            f"the restore of {began_at} was interrupted, and can no longer recognize the keys that"
            f" were deleted since then; to restore those keys too, pass --before={began_at}"
            + alternative
        )

    def _require_no_flush(self, request: RestoreKeysRequest) -> None:
        for bucket, number in request.generations.items():
            known = self._view.generations.known.get(bucket)
            if known is not None and known.number != number:
                name = b"/".join(decode_bucket(bucket)).decode(errors="replace")
                raise self._flush_error(request, name, request.before_ms or 0)

    async def _validate_states(self, request: RestoreKeysRequest) -> dict[bytes, DumpedState]:
        """The dumped states, by their keys in the current generation of their buckets."""
        states = []
        work_counter = self._node.ctx.work_budget.new_share()
        checked = iter_validated_states(request.keys, request.states)
        for state, encoded in zip(checked, request.states, strict=True):
            states.append(state)
            work_counter.steps += len(encoded) // DECODED_BYTES_PER_STEP
            if work_counter.is_pause_due:
                await work_counter.pause()
        if self._view.regions.fenced:
            for key in request.keys:
                self._view.regions.check_bucket_is_served(key)
        keys = list(map(self._view.generations.add_tag, request.keys))
        if self._view.regions.region_config.prefixes:
            for key in keys:
                self._view.regions.check_bucket_is_served(key)
        return dict(zip(keys, states, strict=True))

    async def _restore(
        self, states: dict[bytes, DumpedState], request: RestoreKeysRequest
    ) -> list[Verdict]:
        generations = self._view.generations
        if self._view.regions.region_config.prefixes:
            for key in states:
                self._node.hooks.compare_with_regions(key)
        if request.pieces:
            await self._reader.chunks.restore_chunks(
                [replace(piece, key=generations.add_tag(piece.key)) for piece in request.pieces]
            )
        verdicts = await self._restorer.restore_page(states, request, self._origin)
        self._restorer.require_current_generation(states)
        return verdicts

    async def _predict(
        self, states: dict[bytes, DumpedState], request: RestoreKeysRequest
    ) -> list[Verdict]:
        """The verdicts of a dry run. A type that the restore would create has no keys to read."""
        properties_of = self._view.properties.properties_of
        readable = {
            key: state for key, state in states.items() if properties_of(decode_key(key)[:2])
        }
        predicted = iter(await self._restorer.restore_page(readable, request, self._origin))
        is_own = request.origin == self._origin
        rules = RestoreRules(
            Conflicts.SIBLINGS,
            known_until_ms=NEVER_MS if is_own else -1,
            undelete=request.undelete,
            before_ms=request.before_ms,
            roll_back=request.roll_back,
        )
        now_ms = self._node.cluster_ms()
        verdicts = []
        for key, state in states.items():
            if key not in readable:
                verdicts.append(decide(state, b"", rules, now_ms)[0])
            elif (verdict := next(predicted, None)) is not None:
                verdicts.append(verdict)
            else:
                break
        return verdicts
