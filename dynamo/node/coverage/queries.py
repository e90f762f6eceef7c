"""Runs a query for a range of keys or index terms, with one message to each node for a page.

1. R primaries are chosen for each partition; while it moves, of its old and of its new replicas.
   `hint_survey.py` may exclude some, and raise R.
2. Each node returns the first rows of its partitions, and how far it has looked. All nodes have
   examined the rows before the earliest of these positions, so those rows are decided now.
3. A row that all R show, with equal digests, is a result: a read would find the same state.
4. Any other row is decided by reading its key through a quorum. The union of the answers would list
   a key under a term that a lagging replica still holds. The key is listed under each term of that
   read which is on the page, since a write may have moved it there after step 2.

So with R + W > N a key that matches throughout is found, since one of the R holds its value. A key
that has lost its index term is not found, since one of the R lacks the row or has another digest.

For example, a key's term changes from "red" to "blue", and n2 misses the write. A query for "red"
gets the row from n2 but not from n1. So the key is read, found to be "blue", and left out.

A query that allows partial results continues without a quorum: step 1 uses the primaries that are
left, and step 4 omits a key that it cannot read. Both mark the results as partial.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final

from dynamo.core.cluster.preference_list import PreferenceList
from dynamo.core.ids import KEY_BYTES_MAX, NodeId
from dynamo.core.queries.query import RangeQuery
from dynamo.core.queries.rows import key_name_in_row
from dynamo.core.quorums.requirements import (
    choose_primaries,
    first_unmet_requirement,
)
from dynamo.errors import BadRequest, DeadlineExceeded, DynamoError, QuorumError, StaleEpoch
from dynamo.node.coverage.bulk_replica_client import BulkReplicaClient
from dynamo.node.coverage.scans import CATCH_UP_S, ListingContext
from dynamo.rpc.messages.coverage import (
    PARTITIONS_MAX,
    ROWS_MAX,
    UNSURE,
    FindRows,
    FindRowsInReverse,
    RowsPage,
)

READS_AT_ONCE: Final = 16

ReadStarts = Callable[[bytes], Awaitable[set[bytes]]]
"""Reads the named key through a quorum, and returns its index terms (`visible_term_prefixes`)."""

_Choices = list[tuple[Sequence[int], list[NodeId]]]


def do_replicas_agree(digests: Sequence[int], replicas: int) -> bool:
    """Whether all replicas that were asked returned an index row, with the same state digest."""
    return UNSURE not in digests and digests.count(digests[0]) == replicas


class IndexSearch:
    """Runs one range or index query across the cluster, from its first page to its last."""

    def __init__(
        self,
        query: RangeQuery,
        coverage: ListingContext,
        partitions: range,
        read_starts: ReadStarts,
    ) -> None:
        self._query = query
        self._coverage = coverage
        self._partitions = partitions
        self._read_starts = read_starts

    async def pages(self, max_rows: int | None) -> AsyncGenerator[list[bytes], None]:
        """Yield the query's first `max_rows` rows, or all, in order and in pages.

        Raises:
            QuorumError: too few primaries of some partition answer.
            DeadlineExceeded: the query did not finish in time.
            BadRequest: too many rows cannot be put in order (`query_answers.py`).
        """
        limit = min(max_rows or ROWS_MAX, ROWS_MAX)
        while True:
            replicas, pages = await self._ask(limit)
            boundaries = self._query.in_order(page.until for page in pages if page.until)
            until = boundaries[0] if boundaries else b""
            rows = (await self._decide(replicas, pages, until))[:max_rows]
            if rows:
                yield rows
            max_rows = max_rows and max_rows - len(rows)
            if not until or max_rows == 0:
                return
            self._query = self._query.rest_from(until)

    async def _ask(self, limit: int) -> tuple[dict[int, int], list[RowsPage]]:
        """Ask R primaries of each partition for their next rows, replacing nodes that fail.

        Returns how many replicas have answered for each partition, and their pages.
        """
        coverage = self._coverage
        while True:
            timeout_s = min(coverage.remaining_s, coverage.replica_timeout_s)
            if timeout_s <= 0:
                raise DeadlineExceeded(definite=True)
            chosen = self._choose_nodes()
            requests = list(self._requests(chosen, limit))
            replica_client = BulkReplicaClient(
                coverage.view.me, coverage.send, replica_timeout_s=timeout_s
            )
            try:
                replies = await replica_client.ask_all(requests)
            except StaleEpoch:
                await asyncio.sleep(CATCH_UP_S)
                continue
            pages = []
            for (node, _), reply in zip(requests, replies, strict=True):
                if isinstance(reply, BadRequest):
                    raise reply
                if isinstance(reply, DynamoError) or not self._is_valid(reply):
                    self._record_failure(node, reply)
                else:
                    pages.append(reply)
            if len(pages) == len(requests):
                replicas: dict[int, int] = {}
                for group, nodes in chosen:
                    replicas |= dict.fromkeys(group, len(nodes))
                return replicas, pages

    def _record_failure(self, node: NodeId, reply: RowsPage | DynamoError) -> None:
        self._coverage.failed.add(node)
        why = reply if isinstance(reply, DynamoError) else "malformed reply"
        self._coverage.reasons[node] = str(why)

    def _choose_nodes(self) -> _Choices:
        """The nodes to ask about each group of partitions that have the same replicas."""
        chosen = []
        for preference, partitions in self._coverage.partition_groups():
            if len(self._partitions) == self._coverage.view.ring.partitions:
                chosen.append((partitions, self._quorum_of(preference)))
            elif wanted := list(filter(self._partitions.__contains__, partitions)):
                chosen.append((wanted, self._quorum_of(preference)))
        return chosen

    def _quorum_of(self, preference: PreferenceList) -> list[NodeId]:
        """Choose R primaries.

        All partitions use one order of preference, starting at this node, so that few nodes are
        asked.
        """
        coverage = self._coverage
        view = self._coverage.view
        primaries = preference.primaries
        usable = sorted(
            (node for node in primaries if node in view.reachable and node not in coverage.failed),
            key=lambda node: (node in preference.joining_replicas, node < view.me, node),
        )
        reliable = [node for node in usable if coverage.is_reliable(node)]
        needs = coverage.requirements_for(preference)
        if shortfall := first_unmet_requirement(needs, set(reliable)):
            coverage.mark_partial_or_raise(coverage.quorum_error(*shortfall))
            return usable
        return choose_primaries(needs, view.sort_lagging_last(reliable))

    def _requests(self, chosen: _Choices, limit: int) -> Iterable[tuple[NodeId, FindRows]]:
        by_node: dict[NodeId, list[int]] = defaultdict(list)
        for group, nodes in chosen:
            for node in nodes:
                by_node[node] += group
        bucket, field, start, stop, reverse, _ = self._query
        find = FindRowsInReverse if reverse else FindRows
        policy = self._coverage.conflicts
        epoch = self._coverage.view.ring.epoch
        for node, partitions in by_node.items():
            partitions.sort()
            for at in range(0, len(partitions), PARTITIONS_MAX):
                some = partitions[at : at + PARTITIONS_MAX]
                yield node, find(bucket, field, start, stop, some, limit, policy, epoch)

    def _is_valid(self, page: RowsPage) -> bool:
        query = self._query
        return (
            len(page.digests) == len(page.rows) == len(set(page.rows))
            and (not page.until or query.rest_from(page.until) != query)
            and all(query.contains_row(row) for row in page.rows)
            and all(
                0 < len(key_name_in_row(query.field, row)) <= KEY_BYTES_MAX for row in page.rows
            )
        )

    async def _decide(
        self, replicas: Mapping[int, int], pages: Iterable[RowsPage], until: bytes
    ) -> list[bytes]:
        """The matching rows before `until`, in order.

        If the replicas disagree on a row, its key is read through a quorum to decide.
        """
        query = self._query
        digests_by_row: dict[bytes, list[int]] = defaultdict(list)
        for page in pages:
            for row, digest in zip(page.rows, page.digests, strict=True):
                if query.is_before(row, until):
                    digests_by_row[row].append(digest)
        partition_of = self._coverage.view.ring.partition_of
        found: set[bytes] = set()
        contested: list[bytes] = []
        for row, digests in digests_by_row.items():
            name = key_name_in_row(query.field, row)
            if do_replicas_agree(digests, replicas.get(partition_of(query.bucket + name), 0)):
                found.add(row)
            else:
                contested.append(name)
        names = list(dict.fromkeys(contested))
        for at in range(0, len(names), READS_AT_ONCE):
            some = names[at : at + READS_AT_ONCE]
            read = await asyncio.gather(*map(self._read_starts, some), return_exceptions=True)
            for name, shown in zip(some, read, strict=True):
                if isinstance(shown, QuorumError):
                    self._coverage.mark_partial_or_raise(shown)
                    continue
                if isinstance(shown, BaseException):
                    raise shown
                rows = filter(query.contains_row, [start + name for start in shown])
                found.update(row for row in rows if query.is_before(row, until))
        return query.in_order(found)
