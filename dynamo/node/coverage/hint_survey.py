"""Finds the nodes that a listing, count or query cannot rely on, because of sloppy writes.

R primaries include a copy of every write only if all copies are on primaries. With sloppy quorums,
some may be hints. A listing has no key whose hints it could request as a read does
(`repair/awaited_hints.py`), so it relies on a counting argument:

1. With R + W > N, an acknowledged write has more than N - R copies. Each is on a different node,
   and is meant for a different primary.
2. The listing asks every node for which nodes it holds hints of the bucket. A node is *doubtful* if
   it does not answer, or if there are hints for it. It accounts for at most one copy of a write.
3. If more than N - R nodes are doubtful, the listing briefly waits for handoff. It then lists the
   remaining hints where they are (`hinted_keys.py`), so that only the silent nodes are doubtful. It
   fails if those are still too many.
4. Doubtful primaries do not count towards R, and each other doubtful node adds one to R
   (`scans.py`). The primaries that are read then include a copy of every write.

For example, with N = 3 and R = 2, one node may be down or have a backlog of hints. A partition is
then read from all of its other primaries. While `n_val` is being raised, the argument must also
hold for the former N and the old replicas (`streaming/older_hints.py`).

A listing that itself has a strict quorum never lists hints: it waits longer, and then fails.
Exports rely on this, because they go on to read the keys from the primaries alone.

The survey must precede the pages, or a hint could be delivered to a primary that has already been
read. To save that round trip, the first page is read during the survey, and is kept if no node has
had any such hint since the listing began.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Mapping, Set
from contextlib import aclosing
from dataclasses import replace
from typing import Any, Final, TypeVar

from dynamo.core.cluster.preference_list import Slot
from dynamo.core.ids import NodeId, bucket_and_type_prefixes, decode_bucket
from dynamo.core.quorums.requirements import first_unmet_requirement
from dynamo.core.reports.wording import list_nodes, subject_and_verb
from dynamo.errors import DeadlineExceeded, NotReady, QuorumError
from dynamo.node.calls import call_all
from dynamo.node.coverage.scans import ListingContext
from dynamo.rpc.messages.hints import FindHints, HintsFound

WAIT_S_MAX: Final = 1.0
"""The longest wait for handoff, which is cheaper than searching the hints of every partition.

A listing of some partitions waits in proportion, and none spends more than a quarter of its time.
"""

STRICT_WAIT_S_MAX: Final = 5.0
"""The longest wait of a listing with a strict quorum. It spends at most half of its time on it."""

ROUND_S: Final = 0.2
"""How often the survey is repeated during the wait, and how long it waits for a lagging node."""

_Page = TypeVar("_Page")
_Replies = Mapping[NodeId, Any]


class TooManySilentNodes(QuorumError):
    """The nodes that do not answer may have all copies of a sloppy write."""


async def complete_pages(
    coverage: ListingContext,
    find: Callable[[], AsyncGenerator[_Page, None]],
    partitions: range | None = None,
) -> AsyncGenerator[_Page, None]:
    """Yield the pages of `find`, once `coverage` knows which nodes are doubtful.

    Raises:
        QuorumError: too many nodes do not answer, and partial results are not allowed.
        NotReady: the quorum is strict, and hints were not delivered in time.
        DeadlineExceeded: the listing's timeout left reachable nodes too little time to answer.
    """
    if _may_have_sloppy_writes(coverage):
        survey = HintSurvey(coverage)
        replies = asyncio.ensure_future(survey.ask())
        try:
            if survey.may_overlap_first_page:
                async with aclosing(find()) as pages:
                    first = await anext(pages, None)
                    if survey.were_hints_absent(await replies):
                        if first is not None:
                            yield first
                        async for page in pages:
                            yield page
                        return
            await survey.find_doubtful_nodes(await replies, partitions)
        finally:
            replies.cancel()
    async with aclosing(find()) as pages:
        async for page in pages:
            yield page


async def wait_for_hints(coverage: ListingContext) -> None:
    """Tell `coverage` which nodes are doubtful. The errors are those of `complete_pages`."""
    if _may_have_sloppy_writes(coverage):
        survey = HintSurvey(coverage)
        await survey.find_doubtful_nodes(await survey.ask())


def _may_have_sloppy_writes(coverage: ListingContext) -> bool:
    """This depends on the bucket's quorums, which the writes have used, not on the listing's."""
    view = coverage.view
    if view.ring.placement is None:
        return False
    if coverage.buckets_only or coverage.quorum.sloppy:
        return True
    bucket = decode_bucket(bucket_and_type_prefixes(coverage.prefix)[0])
    properties = view.properties.properties_of(bucket)
    return properties is not None and properties.read_quorum().sloppy


class HintSurvey:
    """What the nodes have told one listing about their hints."""

    def __init__(self, coverage: ListingContext) -> None:
        view = coverage.view
        placement = view.placement
        self._coverage = coverage
        self._view = view
        self._began_s = coverage.clock_s()
        self._elapsed_s = 0.0
        self._was_hurried = False
        # Leaving nodes and new gateways may hold hints too.
        self._members = placement.replica_nodes.union(
            node
            for node in placement.members
            if not (view.is_removed(node) or node in coverage.empty_gateways)
        )
        coverage.has_stand_ins = len(self._members) > coverage.quorum.n
        self._targets_by_holder: dict[NodeId, set[NodeId]] = {}

    @property
    def may_overlap_first_page(self) -> bool:
        """Whether the replies are likely to show that there have been no hints."""
        return self._members <= self._view.reachable

    async def ask(self, *, waits: bool = False) -> _Replies:
        """Ask the reachable nodes that may still have hints. With `waits`, they deliver first."""
        coverage = self._coverage
        view = self._view
        request = FindHints(coverage.prefix, round(1000 * ROUND_S) if waits else 0)
        nodes = [
            node
            for node in sorted(self._members & view.reachable)
            if self._targets_by_holder.get(node) != set()
        ]
        timeout_s = max(min(coverage.replica_timeout_s, coverage.remaining_s / 2), 0.001)
        self._was_hurried = timeout_s < coverage.replica_timeout_s
        lagging = [] if waits else [node for node in nodes if node in view.lagging]
        if lagging and self._is_tolerable((self._members - view.reachable).union(lagging)):
            prompt = [node for node in nodes if node not in lagging]
            first, second = await asyncio.gather(
                call_all(coverage.send, dict.fromkeys(prompt, request), timeout_s),
                call_all(coverage.send, dict.fromkeys(lagging, request), min(timeout_s, ROUND_S)),
            )
            replies = first | second
        else:
            replies = await call_all(coverage.send, dict.fromkeys(nodes, request), timeout_s)
        self._elapsed_s = coverage.clock_s() - self._began_s
        return replies

    def were_hints_absent(self, replies: _Replies) -> bool:
        """Whether no node has had a hint of the bucket since the listing began."""
        return all(
            isinstance(reply := replies.get(node), HintsFound)
            and not reply.targets
            and reply.idle_ms > 1000 * self._elapsed_s
            for node in self._members
        )

    async def find_doubtful_nodes(self, replies: _Replies, partitions: range | None = None) -> None:
        """Continue from the first `replies` until few enough nodes are doubtful, or give up."""
        coverage = self._coverage
        until_s = self._began_s + self._wait_s(partitions)
        self._record(replies)
        while not self._can_ignore_hints():
            if coverage.completeness is not None:
                coverage.completeness.is_partial = True
                break
            if not self._is_tolerable(self._silent):
                if self._was_hurried and self._is_tolerable(self._silent - self._view.reachable):
                    raise DeadlineExceeded(definite=True)
                raise self._silent_nodes_error()
            if coverage.clock_s() + ROUND_S > until_s:
                if not self._may_list_hints:
                    raise self._pending_hints_error()
                coverage.doubtful = frozenset(self._silent)
                coverage.hint_slots = self._hint_slots()
                return
            asked_s = coverage.clock_s()
            self._record(await self.ask(waits=True))
            if not self._can_ignore_hints():
                await asyncio.sleep(asked_s + ROUND_S - coverage.clock_s())
        coverage.doubtful = frozenset(self._doubtful)

    @property
    def _may_list_hints(self) -> bool:
        return self._coverage.quorum.sloppy or self._coverage.buckets_only

    def _wait_s(self, partitions: range | None) -> float:
        timeout_s = self._coverage.deadline_s - self._began_s
        if not self._may_list_hints:
            return min(STRICT_WAIT_S_MAX, timeout_s / 2)
        share = 1.0 if partitions is None else len(partitions) / self._view.ring.partitions
        return min(share * WAIT_S_MAX, timeout_s / 4)

    def _hint_slots(self) -> tuple[Slot, ...]:
        """The hints to list. A silent target is doubtful anyway, which accounts for its hints."""
        return tuple(
            Slot(holder, target)
            for holder, targets in sorted(self._targets_by_holder.items())
            for target in sorted(targets - self._silent)
        )

    def _record(self, replies: _Replies) -> None:
        """Hints that a node stores after its first reply belong to later writes."""
        for holder, reply in replies.items():
            if isinstance(reply, HintsFound):
                targets = set(reply.targets)
                self._targets_by_holder[holder] = (
                    self._targets_by_holder.get(holder, targets) & targets
                )

    @property
    def _silent(self) -> Set[NodeId]:
        return self._members - self._targets_by_holder.keys()

    @property
    def _doubtful(self) -> Set[NodeId]:
        silent = self._silent
        behind = set[NodeId]().union(*self._targets_by_holder.values())
        if silent and not self._coverage.has_stand_ins:
            behind -= self._members
        return behind.union(silent)

    def _can_ignore_hints(self) -> bool:
        """Whether the primaries that are not doubtful are enough for every partition."""
        doubtful = frozenset(self._doubtful)
        coverage = self._coverage
        if not self._is_tolerable(doubtful):
            return False
        if doubtful == self._silent or coverage.completeness or not self._may_list_hints:
            return True  # listing the hints is no remedy, so the scans report any shortfall
        # A partition may be unable to raise R, as when its primaries share a machine.
        coverage = replace(coverage, doubtful=doubtful)
        return not any(
            first_unmet_requirement(coverage.requirements_for(one), set(one.primaries) - doubtful)
            for one, _ in coverage.partition_groups()
        )

    def _is_tolerable(self, doubtful: Set[NodeId]) -> bool:
        return self._view.placement.largest_quorum_among(doubtful) <= self._coverage.spare_count

    def _silent_nodes_error(self) -> QuorumError:
        coverage = self._coverage
        silent = self._silent
        needed = coverage.required_replica_count
        got = needed + coverage.spare_count - self._view.placement.largest_quorum_among(silent)
        error = TooManySilentNodes("R", needed=needed, got=max(got, 0), definite=True)
        error.reason = (
            f"{subject_and_verb(silent, 'does', 'do')} not respond, and may have the only copies of"
            " some keys"
        )
        return error

    def _pending_hints_error(self) -> NotReady:
        targets = list_nodes(sorted(set[NodeId]().union(*self._targets_by_holder.values())))
        return NotReady(
            f"the primaries may lack writes, because hints for {targets} are still pending; retry"
            " when `dynamo hints` shows none, or accept a partial result with allow_partial"
        )
