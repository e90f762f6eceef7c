"""Reports whether all replicas are equal. One node queries all others and compares the replies.

It first reads the root of every hash tree from every node. If the roots of a partition differ, its
replicas are compared pairwise. In-flight writes cause false differences, so each differing key is
read twice, a moment apart: whatever any replica had at the first read, all replicas must have at
the second.
"""

import asyncio
import contextlib
from collections.abc import Mapping, Sequence

from dynamo.core.ids import NodeId, decode_key
from dynamo.core.merkle import CombinedHashTree, digest_of, leaf_count_of
from dynamo.core.quorums.quorum import N_MAX
from dynamo.core.reports.divergence import ComparedPartition, DivergentKey
from dynamo.core.reports.divergence import Divergence as DivergenceReport
from dynamo.core.reports.fields import key_as_text
from dynamo.core.versioning.siblings import DottedVersionVector
from dynamo.errors import DeadlineExceeded, DynamoError
from dynamo.node.anti_entropy.comparison import (
    ANY_N,
    NODES_MAX,
    Ask,
    TreeComparison,
    partitions_from_bits,
    partitions_to_bits,
    validate_digests,
)
from dynamo.node.calls import Send, call, decode_clock_reply
from dynamo.node.context import NodeContext
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.stores.stores import Stores
from dynamo.rpc.messages.anti_entropy import ListTreeKeys, ReadTrees, TreeDigests
from dynamo.rpc.messages.base import Reply
from dynamo.rpc.messages.replicas import MISSING, ReplicaGet

READ_AGAIN_S = 1.0

KEYS_AT_ONCE = 32

SUSPECTS_MAX = 2000
"""The maximum number of keys that are read twice. Beyond it, whole partitions count as unequal."""

_TRIES = 3

_Roots = dict[int, dict[NodeId, int]]
"""The root hash of each replica that replied, by partition."""


class DivergenceChecker:
    """Compares all replicas on request."""

    def __init__(self, ctx: NodeContext, view: ClusterView, stores: Stores, send: Send) -> None:
        self._view = view
        self._trees = stores.trees
        self._send = send
        self._rng = ctx.rng
        self._call_timeout_s = ctx.config.replica_timeout_s

    async def report(self, *, keys_max: int, timeout_s: float) -> DivergenceReport:
        """Compare all partitions now.

        Args:
            keys_max: maximum number of keys in the report.
            timeout_s: limit for the whole comparison.

        Raises:
            DeadlineExceeded: the comparison took too long.
        """
        try:
            async with asyncio.timeout(timeout_s):
                return await self._report(keys_max)
        except TimeoutError as error:
            raise DeadlineExceeded(definite=True) from error

    async def _report(self, keys_max: int) -> DivergenceReport:
        partitions: list[ComparedPartition] = []
        keys: list[DivergentKey] = []
        left_out = False
        for n in await self._ns():
            roots = await self._roots(n)
            suspects, unfinished = await self._suspects(n, roots)
            divergent = await self._read_twice(n, suspects, roots)
            keys += divergent
            left_out |= bool(unfinished)
            unequal = unfinished | {found.partition for found in divergent}
            partitions += [self._compared(p, n, roots[p], unequal) for p in sorted(roots)]
        return DivergenceReport(
            node=self._view.me,
            equal=all(found.equal and not found.silent for found in partitions),
            partitions=partitions,
            keys=keys[:keys_max],
            keys_left_out=left_out or len(keys) > keys_max,
        )

    def _compared(
        self, partition: int, n: int, roots: Mapping[NodeId, int], unequal: set[int]
    ) -> ComparedPartition:
        primaries = self._primaries(partition, n)
        return ComparedPartition(
            partition=partition,
            n_val=n,
            primaries=primaries,
            silent=[node for node in primaries if node not in roots],
            equal=partition not in unequal,
        )

    # -- roots -----------------------------------------------------------------------------------

    async def _ns(self) -> list[int]:
        """The `n_val`s of all keys on the nodes that answer. Each has its own hash trees."""
        nothing = ReadTrees(ANY_N, partitions_to_bits((), self._view.ring.partitions), [])
        ns: set[int] = set()
        for node in self._view.ring.nodes:
            with contextlib.suppress(DynamoError):
                ns.update((await self._read(node, nothing)).ns)
        return sorted(n for n in ns if 0 < n <= N_MAX) or [ANY_N]

    async def _roots(self, n: int) -> _Roots:
        roots: _Roots = {partition: {} for partition in range(self._view.ring.partitions)}
        for node in self._view.ring.nodes:
            with contextlib.suppress(DynamoError):
                for partition, root in (await self._roots_of(node, n)).items():
                    roots[partition][node] = root
        return roots

    async def _roots_of(self, node: NodeId, n: int) -> dict[int, int]:
        """A node's root hash for each partition that it can currently compare.

        Raises:
            DynamoError: the node did not reply.
        """
        in_all = self._view.ring.partitions
        held = [p for p in range(in_all) if node in self._primaries(p, n)]
        for _ in range(_TRIES):
            tree = CombinedHashTree([None] * len(held), leaf_count_of(in_all))
            nodes = [tree.partition_root_number(index) for index in range(len(held))]
            roots: list[int] = []
            absent: set[int] = set()
            for start in range(0, len(nodes), NODES_MAX):
                batch = nodes[start : start + NODES_MAX]
                answer = await self._read(
                    node, ReadTrees(n, partitions_to_bits(held, in_all), batch)
                )
                absent.update(partitions_from_bits(answer.absent))
                roots += answer.digests
            if not absent:
                return dict(zip(held, roots, strict=True))
            held = [partition for partition in held if partition not in absent]
        return {}

    async def _read(self, node: NodeId, request: ReadTrees) -> TreeDigests:
        answer = await call(self._send, node, request, self._call_timeout_s)
        return validate_digests(answer, request)

    # -- keys ------------------------------------------------------------------------------------

    async def _suspects(self, n: int, roots: _Roots) -> tuple[list[bytes], set[int]]:
        """Keys that may differ, and differing partitions that were not compared completely."""
        pairs: dict[tuple[NodeId, NodeId], list[int]] = {}
        for partition, held in sorted(roots.items()):
            nodes = sorted(held)
            for node in nodes[1:]:
                if held[node] != held[nodes[0]]:
                    pairs.setdefault((nodes[0], node), []).append(partition)
        suspects: dict[bytes, None] = {}
        unfinished: set[int] = set()
        for (ours, theirs), partitions in sorted(pairs.items()):
            try:
                is_incomplete = await self._compare(ours, theirs, n, partitions, suspects)
            except DynamoError:
                is_incomplete = True
            if is_incomplete:
                unfinished.update(partitions)
        return list(suspects), unfinished

    async def _compare(
        self,
        ours: NodeId,
        theirs: NodeId,
        n: int,
        partitions: list[int],
        suspects: dict[bytes, None],
    ) -> bool:
        """Add the keys that differ between two nodes to `suspects`.

        Returns True if the comparison was incomplete, so that further keys may differ.
        """
        comparison = TreeComparison(
            self._request_functions(ours),
            self._request_functions(theirs),
            n,
            partitions,
            partitions_in_all=self._view.ring.partitions,
            storage_key=self._trees.index.storage_key,
            turn=self._rng.randrange(2**32),
            admit=_no_pacing,
        )
        pages = comparison.find_differences()
        async with contextlib.aclosing(pages):
            async for page in pages:
                for difference in page:
                    decode_key(difference.key)
                    suspects[difference.key] = None
                if len(suspects) >= SUSPECTS_MAX:
                    return True
        return len(comparison.partitions) < len(partitions)

    def _request_functions(self, node: NodeId) -> Ask:
        async def ask(request: ReadTrees | ListTreeKeys) -> Reply:
            return await call(self._send, node, request, self._call_timeout_s)

        return ask

    async def _read_twice(
        self, n: int, suspects: Sequence[bytes], roots: _Roots
    ) -> list[DivergentKey]:
        """The suspect keys that still differ at a second read.

        A replica that fails a read is removed from `roots`, so that it is reported as silent.
        """
        if not suspects:
            return []
        before = await self._read_clocks(n, suspects)
        await asyncio.sleep(READ_AGAIN_S)
        now = await self._read_clocks(n, suspects)
        found = []
        for key in suspects:
            partition = self._view.ring.partition_of(key)
            for silent in roots[partition].keys() - (before[key].keys() & now[key].keys()):
                del roots[partition][silent]
            known = DottedVersionVector(entries={})
            for clock in before[key].values():
                known = known.merge(decode_clock_reply(clock))
            if not all(decode_clock_reply(clock).covers(known) for clock in now[key].values()):
                digests = {
                    node: f"{digest_of(key, clock):016x}" if clock != MISSING else None
                    for node, clock in now[key].items()
                }
                found.append(DivergentKey(*key_as_text(decode_key(key)), partition, digests))
        return found

    async def _read_clocks(self, n: int, keys: Sequence[bytes]) -> dict[bytes, dict[NodeId, bytes]]:
        """The clocks of keys on the primaries that answer."""
        seen: dict[bytes, dict[NodeId, bytes]] = {}
        for start in range(0, len(keys), KEYS_AT_ONCE):
            batch = keys[start : start + KEYS_AT_ONCE]
            clocks = await asyncio.gather(*(self._clocks(n, key) for key in batch))
            seen.update(zip(batch, clocks, strict=True))
        return seen

    async def _clocks(self, n: int, key: bytes) -> dict[NodeId, bytes]:
        clocks: dict[NodeId, bytes] = {}
        for node in self._primaries(self._view.ring.partition_of(key), n):
            with contextlib.suppress(DynamoError):
                request = ReplicaGet(key, stands_in_for="", version_only=True)
                held = await call(self._send, node, request, self._call_timeout_s)
                decode_clock_reply(held.data)
                clocks[node] = held.data
        return clocks

    def _primaries(self, partition: int, n: int) -> tuple[NodeId, ...]:
        return self._view.ring.preference_list(partition, n).primaries


async def _no_pacing(_units: int) -> None:
    """Admit work without a rate limit, because an operator waits for the report."""
