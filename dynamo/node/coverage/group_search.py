"""Runs a query within one group, with the nodes and the quorum of a read of one of its keys.

A group lies in one partition. So the query needs neither the other partitions nor a survey of every
node's hints (`hint_survey.py`), and it can follow the rules of a read:

1. It asks R primaries. If one fails or is late, it asks the others, and uses the first R replies.
2. If too few primaries respond and the quorum is sloppy, their stand-ins count too. They answer
   from their hints (`group_hints.py`).
3. A primary names the nodes that have announced hints of the group for it. These are asked too, but
   the query does not fail without them. Hints are always read before the primaries, since handoff
   could otherwise move a write past the query.
4. A row that is in a hint, or on which the primaries disagree, is decided by reading its key
   (`queries.py`). That read waits for the announced hints, or asks the same stand-ins.
"""

import asyncio
from collections.abc import Sequence, Set
from functools import partial

from dynamo.core.cluster.preference_list import PreferenceList, Slot
from dynamo.core.ids import NodeId
from dynamo.core.queries.query import Completeness, RangeQuery
from dynamo.core.queries.rows import KEYS
from dynamo.core.quorums.requirements import (
    QuorumRequirement,
    choose_primaries,
    first_unmet_requirement,
    requirements_of,
)
from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError, Overloaded, StaleEpoch
from dynamo.node.coverage.queries import IndexSearch, ReadStarts
from dynamo.node.coverage.scans import CATCH_UP_S, ListingContext
from dynamo.rpc.messages.coverage import FindGroupRows, GroupRowsPage, RowsPage


class GroupSearch(IndexSearch):
    """Runs one query whose `group` is set, from its first page to its last."""

    def __init__(
        self,
        query: RangeQuery,
        coverage: ListingContext,
        read_starts: ReadStarts,
        completeness: Completeness,
        hedge_delay_s: float,
    ) -> None:
        """`completeness` is told if only stand-ins have responded."""
        partition = coverage.view.ring.partition_of_group(query.group[:-1])
        super().__init__(query, coverage, range(partition, partition + 1), read_starts)
        self._partition = partition
        self._completeness = completeness
        self._hedge_delay_s = hedge_delay_s
        self._announced: set[Slot] = set()
        self._late: set[NodeId] = set()
        self._overload: Overloaded | None = None

    async def _ask(self, limit: int) -> tuple[dict[int, int], list[RowsPage]]:
        while True:
            try:
                if (answer := await self._ask_once(limit)) is not None:
                    return answer
            except StaleEpoch:
                await asyncio.sleep(CATCH_UP_S)

    async def _ask_once(self, limit: int) -> tuple[dict[int, int], list[RowsPage]] | None:
        """Returns None if other nodes must be asked, because one has failed or holds hints."""
        coverage = self._coverage
        epoch = coverage.view.ring.epoch
        preference = coverage.preference_list(self._partition)
        usable = coverage.view.reachable - coverage.failed
        primaries, stand_ins, needs = self._choose_slots(preference, usable)
        holders = [slot for slot in sorted(self._announced) if slot.node in usable]
        hinted = await self._collect(list(dict.fromkeys(stand_ins + holders)), limit, epoch, None)
        if not hinted.keys() >= set(stand_ins):
            return None
        stored = await self._collect(primaries, limit, epoch, needs)
        answered = {slot.node for slot in stored}
        if len(stored) < len(primaries) and first_unmet_requirement(needs, answered):
            return None
        announced = {
            Slot(NodeId(holder), primary.node)
            for primary, page in stored.items()
            for holder in page.hint_holders
        }
        if not announced <= self._announced:
            self._announced |= announced
            return None
        if not answered.difference(preference.joining_replicas):
            if self._overload is not None:  # the primary is running, so a retry will do better
                raise self._overload
            self._completeness.is_partial = self._completeness.is_from_stand_ins = True
        # A hint does not show which index terms it replaces, so then no row is certain.
        needed_copies = 0 if hinted and self._query.field != KEYS else len(stored)
        return {self._partition: needed_copies}, [*stored.values(), *hinted.values()]

    def _choose_slots(
        self, preference: PreferenceList, usable: Set[NodeId]
    ) -> tuple[list[Slot], list[Slot], Sequence[QuorumRequirement]]:
        """The primaries and stand-ins to ask, and the requirements of the quorum.

        Raises:
            QuorumError: they are too few, and partial results are not allowed.
        """
        view = self._coverage.view
        quorum = self._coverage.current_quorum
        slots = preference.sloppy_slots_among(usable)
        primaries = sorted(
            (slot for slot in slots if slot.stands_in_for is None),
            key=lambda slot: (
                slot.node in preference.joining_replicas,
                slot.node in view.lagging or slot.node in self._late,
                slot.node != view.me,
            ),
        )
        stand_ins = [slot for slot in slots if slot.stands_in_for and quorum.sloppy]
        needs = requirements_of(
            quorum, slots, preference.joint_sets, preference.machines, preference.machines_max
        )
        if not first_unmet_requirement(needs, {slot.node for slot in primaries}):
            return primaries, [], needs
        roles = dict(primaries + stand_ins)
        if shortfall := first_unmet_requirement(needs, roles.keys(), roles):
            self._coverage.mark_partial_or_raise(self._coverage.quorum_error(*shortfall))
        return primaries, stand_ins, needs

    async def _collect(
        self,
        slots: Sequence[Slot],
        limit: int,
        epoch: int,
        enough: Sequence[QuorumRequirement] | None,
    ) -> dict[Slot, GroupRowsPage]:
        """The pages of these nodes, or of the first that are `enough`. Failures are recorded.

        Raises:
            StaleEpoch: a node has a newer placement.
        """
        if not slots:
            return {}
        coverage = self._coverage
        timeout_s = min(coverage.remaining_s, coverage.replica_timeout_s)
        if timeout_s <= 0:
            raise DeadlineExceeded(definite=True)
        loop = asyncio.get_running_loop()
        done = loop.create_future()
        replies: dict[Slot, GroupRowsPage | DynamoError] = {}
        unasked = list(slots)

        def ask(some: Sequence[Slot]) -> None:
            unasked[:] = [slot for slot in unasked if slot not in some]
            for slot in some:
                request = self._request(slot, limit, epoch)
                coverage.send(slot.node, request, timeout_s, partial(on_reply, slot))

        def on_reply(slot: Slot, _node: NodeId, reply: GroupRowsPage | DynamoError) -> None:
            if done.done():
                return
            replies[slot] = reply
            answered = {one.node for one, page in replies.items() if type(page) is GroupRowsPage}
            is_enough = enough is not None and not first_unmet_requirement(enough, answered)
            if is_enough or len(replies) == len(slots):
                done.set_result(None)
            elif isinstance(reply, DynamoError):
                ask(unasked[:])

        def hedge() -> None:
            self._late.update(slot.node for slot in first if slot not in replies)
            ask(unasked[:])

        nodes = [slot.node for slot in slots]
        first = slots
        if enough is not None and not first_unmet_requirement(enough, set(nodes)):
            first = list(map(Slot, choose_primaries(enough, nodes)))
        timer = loop.call_later(self._hedge_delay_s, hedge)
        try:
            ask(first)
            await asyncio.sleep(0)  # local calls return at once, so yield to client requests
            await done
        finally:
            timer.cancel()
            done.cancel()
        pages = {}
        for slot, reply in replies.items():
            if isinstance(reply, StaleEpoch | BadRequest):
                raise reply
            if isinstance(reply, GroupRowsPage) and self._is_valid(reply):
                pages[slot] = reply
                continue
            self._record_failure(slot.node, reply)
            if isinstance(reply, Overloaded) and slot.stands_in_for is None:
                self._overload = reply
        return pages

    def _request(self, slot: Slot, limit: int, epoch: int) -> FindGroupRows:
        bucket, field, start, stop, reverse, group = self._query
        return FindGroupRows(
            bucket=bucket,
            field=field,
            start=start,
            stop=stop,
            partitions=[self._partition],
            limit=limit,
            policy=self._coverage.conflicts,
            epoch=epoch,
            reverse=reverse,
            group=group,
            stands_in_for=slot.stands_in_for or "",
        )
