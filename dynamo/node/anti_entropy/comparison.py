"""Compares two replicas using their hash trees (Dynamo 4.7).

The comparison starts with a single root hash over all shared partitions. The roots are almost
always equal, which ends the comparison. Otherwise the trees are compared level by level down to the
leaves that differ, and then the keys and digests below those leaves are compared. Both sides are
queried through the same interface, so a node can compare itself with a peer, or two peers with each
other.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from functools import lru_cache, partial
from typing import NamedTuple

from dynamo.core.ids import NodeId
from dynamo.core.merkle import ROOT, CombinedHashTree, TreeDescent, leaf_count_of
from dynamo.core.quorums.quorum import N_MAX
from dynamo.errors import BadRequest, NotReady, ProtocolError, StorageError
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handlers, IncomingCall, Part, immediate_handler
from dynamo.node.stats import Counters
from dynamo.node.stores.catch_up import BulkTransferTracker
from dynamo.node.streaming.pipeline import ConcurrentSteps
from dynamo.rpc.messages.anti_entropy import ListTreeKeys, ReadTrees, TreeDigests, TreeKeys
from dynamo.rpc.messages.base import ANY_EPOCH, Reply
from dynamo.storage.tree_index import TreeEntry
from dynamo.storage.trees import MerkleTrees

NODES_MAX = 256
"""The maximum number of hash tree nodes whose digests one message requests.

A reply takes 0.2 ms to compute, or up to 2.5 ms if each digest covers half of a partition's leaves.
"""

LISTED_NODES_MAX = 128
KEYS_PAGE_MAX = 1000
KEYS_PAGE_BYTES_MAX = 2**20

BREADTH_MAX = 4096
"""The maximum number of tree nodes compared per level. Later comparisons find other differences."""

_TRIES = 3
_DIGEST_BYTES = 16
_LISTED_KEY_BYTES = 64  # a typical key with its digest

ANY_N = 3
"""The `n_val` to ask a peer about while none is known. Its reply lists the `n_val`s that it has."""


class HashTreeRequestHandler(Part):
    """Handles requests for the digests and keys of this node's hash trees.

    Attributes:
        catch_up_tracker: while it reports missing data arriving in bulk, peers' anti-entropy is
            told that no partition can be compared here.
    """

    def __init__(
        self,
        view: ClusterView,
        trees: MerkleTrees,
        counters: Counters,
        catch_up_tracker: BulkTransferTracker,
    ) -> None:
        self.catch_up_tracker = catch_up_tracker
        self._view = view
        self._trees = trees
        self._counters = counters

    def handlers(self) -> Handlers:
        return {ReadTrees: self._on_read, ListTreeKeys: immediate_handler(self.list_keys)}

    def _on_read(self, request: ReadTrees, incoming: IncomingCall) -> None:
        """Reply with tree digests: immediately for anti-entropy, after a commit for a report.

        A request from a divergence report is identified by its lack of an epoch. It waits because
        the trees include uncommitted writes. If their commit fails, the trees are unloaded, and the
        reply lists those partitions as absent.
        """
        answer = self.answer_digest_request(request)
        if request.epoch != ANY_EPOCH or not answer.digests:
            incoming.respond(answer)
            return
        counted = {p: self._trees.trees_of(p) for p in self._partitions(request)}

        def respond(_error: StorageError | None) -> None:
            dropped = [p for p, trees in counted.items() if self._trees.trees_of(p) is not trees]
            absent = partitions_to_bits(dropped, self._view.ring.partitions)
            incoming.respond(TreeDigests([], absent, answer.ns) if dropped else answer)

        self._trees.call_when_durable(respond)

    def answer_digest_request(self, request: ReadTrees) -> TreeDigests:
        """The hash tree digests that a peer asks for. They are counted in the metrics.

        Raises:
            BadRequest: the request is not valid.
        """
        answer = self.tree_digests(request)
        self._counters.exchange_hashes_out += len(answer.digests)
        return answer

    def tree_digests(self, request: ReadTrees) -> TreeDigests:
        """The requested digests of this node's hash trees.

        Unlike `answer_digest_request`, this does not update any metric.

        Raises:
            BadRequest: the request is not valid.
        """
        partitions = self._partitions(request)
        comparable = self._view.ring.partitions_of(self._view.me, request.n) - set(
            self._trees.unloaded_partitions()
        )
        if self._is_deferred(request):
            comparable = frozenset()
        absent = [] if comparable.issuperset(partitions) else sorted(set(partitions) - comparable)
        digests = []
        if not absent:
            tree = self._tree(partitions, request.n)
            _check_nodes(request.nodes, NODES_MAX, tree)
            digests = [tree.digest(node) for node in request.nodes]
        named = partitions_to_bits(absent, self._view.ring.partitions) if absent else b""
        return TreeDigests(digests, named, self._trees.n_vals())

    def list_keys(self, request: ListTreeKeys) -> TreeKeys:
        """A page of the keys, with their digests, that lie below the requested hash tree nodes.

        Raises:
            BadRequest: the request is not valid.
            NotReady: the index is damaged and will be repaired, or this node is catching up.
            StorageError: the disk cannot be read.
        """
        if not 0 < request.limit <= KEYS_PAGE_MAX:
            raise BadRequest(
                f"page limit must be between 1 and {KEYS_PAGE_MAX} keys, got {request.limit}"
            )
        if self._is_deferred(request):
            raise NotReady("comparison is deferred while missing data is transferred in bulk")
        partitions = self._partitions(request)
        tree = self._tree(partitions, request.n)
        _check_nodes(request.nodes, LISTED_NODES_MAX, tree)
        page = _KeyPage(self._trees, request)
        for node in request.nodes:
            for span in tree.spans(node):
                if page.is_full:
                    return page.reply(more=True)
                page.add(partitions[span.tree], span.first, span.last)
        return page.reply(more=page.is_full)

    def _is_deferred(self, request: ReadTrees | ListTreeKeys) -> bool:
        """Whether to defer a comparison because this node is receiving missing data in bulk.

        Comparisons for a divergence report, whose requests have no epoch, are never deferred.
        """
        return request.epoch != ANY_EPOCH and self.catch_up_tracker.is_active

    def common_partitions_with(self, peer: NodeId, n: int) -> list[int]:
        """The partitions of which this node and a peer are primaries, in order."""
        return list(self._view.ring.common_partitions(self._view.me, n).get(peer, ()))

    def _partitions(self, request: ReadTrees | ListTreeKeys) -> Sequence[int]:
        partitions = self._view.ring.partitions
        bits = request.partitions
        if not 0 < request.n <= N_MAX:
            raise BadRequest(f"replica count must be between 1 and {N_MAX}, got {request.n}")
        if len(bits) != (partitions + 7) // 8:
            raise BadRequest(
                f"partition bitmap of {len(bits)} bytes does not match the ring's {partitions}"
                " partitions"
            )
        named = partitions_from_bits(bits)
        return named[: bisect_left(named, partitions)]

    def _tree(self, partitions: Sequence[int], n: int) -> CombinedHashTree:
        return CombinedHashTree(
            self._trees.trees_for_replica_count(partitions, n),
            leaf_count_of(self._view.ring.partitions),
        )


class _KeyPage:
    """Builds one page of keys and digests in reply to `ListTreeKeys`."""

    def __init__(self, trees: MerkleTrees, request: ListTreeKeys) -> None:
        self._trees = trees
        self._n = request.n
        self._keys_left = request.limit
        self._after = trees.index.storage_key(request.after) if request.after else b""
        self._found: list[tuple[bytes, int]] = []
        self._bytes = 0
        self._last = b""
        self.is_full = False

    def add(self, partition: int, first: int, last: int) -> None:
        entries, more = self._trees.index.entries_between_positions(
            partition, first, last, self._after, self._keys_left
        )
        for entry in entries:
            self._add(partition, entry)
            if self._bytes > KEYS_PAGE_BYTES_MAX:
                self.is_full = True
                return
        self._keys_left -= len(entries)
        self.is_full = more or not self._keys_left

    def _add(self, partition: int, entry: TreeEntry) -> None:
        _, key, digest = entry
        if key is None or digest is None:
            self._trees.recheck_partitions([partition])
            raise NotReady(f"hash tree index of partition {partition} contains a damaged entry")
        self._last = key
        self._bytes += len(key)
        if self._trees.n_of(key) == self._n:
            self._found.append((key, digest))

    def reply(self, *, more: bool) -> TreeKeys:
        keys = [key for key, _ in self._found]
        return TreeKeys(keys, [digest for _, digest in self._found], self._last if more else b"")


Ask = Callable[[ReadTrees | ListTreeKeys], Awaitable[Reply]]
"""Sends a request to one of the two replicas. Raises `DynamoError` if there is no reply."""


class DifferingKey(NamedTuple):
    """A key whose state differs between the two sides.

    Attributes:
        key: the encoded key.
        ours: its digest on the first side; 0 if the key is missing there.
        theirs: the same for the second side.
    """

    key: bytes
    ours: int
    theirs: int


class TreeComparison:
    """One hash tree comparison of two replicas (*sides*), for some partitions and one `n_val`.

    Attributes:
        partitions: the partitions that are compared; fewer than given if a side cannot compare all.
        ns: the `n_val`s for which either side has keys; valid once the comparison has begun.
    """

    def __init__(
        self,
        ours: Ask,
        theirs: Ask,
        n: int,
        partitions: Sequence[int],
        *,
        partitions_in_all: int,
        storage_key: Callable[[bytes], bytes],
        turn: int,
        admit: Callable[[int], Awaitable[None]],
        epoch: int = ANY_EPOCH,
        page_bytes: Callable[[], int] = lambda: KEYS_PAGE_BYTES_MAX,
        requests_at_once: Callable[[int], int] = lambda _size_bytes: 1,
    ) -> None:
        """Prepare the comparison; `find_differences` runs it.

        Args:
            ours: sends requests to the first side.
            theirs: sends requests to the second side.
            n: number of replicas of the keys to compare.
            partitions: the partitions of which both are primaries for that n, in order.
            partitions_in_all: the total number of partitions in the ring.
            storage_key: gives the order of encoded keys, see `TreeIndex.storage_key`.
            turn: any number. It decides which differences come first, and which are omitted if
                there are very many.
            admit: the rate limiter. It is awaited before messages, with their cost in keys.
            epoch: the epoch of the placement that both sides have to know.
            page_bytes: returns the size that the next page of keys should have.
            requests_at_once: returns how many requests may be in flight, given a reply's size.
        """
        self.partitions = list(partitions)
        self.ns: set[int] = set()
        self._sides = (ours, theirs)
        self._n = n
        self._partitions_in_all = partitions_in_all
        self._bits = partitions_to_bits(partitions, partitions_in_all)
        self._storage_key = storage_key
        self._turn = turn
        self._admit = admit
        self._listed_bytes = KEYS_PAGE_BYTES_MAX  # the size of the latest page, once there is one
        self._epoch = epoch
        self._page_bytes = page_bytes
        self._requests_at_once = requests_at_once

    async def find_differences(self) -> AsyncGenerator[list[DifferingKey], None]:
        """The keys that differ, in pages. Keys that are being written may be among them.

        Raises:
            DynamoError: a side did not reply, or its reply is invalid.
        """
        roots = await self._roots()
        nodes = self._nodes
        descent = TreeDescent(nodes, breadth_max=BREADTH_MAX, turn=self._turn)
        descent.compare_digests(*roots)
        while tree_nodes := descent.asked:
            descent.compare_digests(*await self._read(tree_nodes))
        differing = sorted(descent.differing, key=lambda node: _first_leaf(node, nodes))
        chunks = [
            differing[start : start + LISTED_NODES_MAX]
            for start in range(0, len(differing), LISTED_NODES_MAX)
        ]
        first = self._turn % max(len(chunks), 1)
        # Each entry has tree nodes, and the key after which their listing continues.
        left = deque((chunk, b"") for chunk in chunks[first:] + chunks[:first])
        while left:
            for page in await self._next_pages(left):
                yield page

    @property
    def _nodes(self) -> int:
        return CombinedHashTree(
            [None] * len(self.partitions), leaf_count_of(self._partitions_in_all)
        ).nodes

    async def _roots(self) -> tuple[list[int], list[int]]:
        """The root hashes of both replicas, over the partitions that both can compare."""
        for _ in range(_TRIES):
            ours, theirs = await self._answers([ROOT])
            self.ns.update(n for n in (*ours.ns, *theirs.ns) if 0 < n <= N_MAX)
            absent = {*partitions_from_bits(ours.absent), *partitions_from_bits(theirs.absent)}
            if not absent:
                return ours.digests, theirs.digests
            self.partitions = [p for p in self.partitions if p not in absent]
            self._bits = partitions_to_bits(self.partitions, self._partitions_in_all)
        raise NotReady("hash trees are still being updated")

    async def _read(self, nodes: Sequence[int]) -> tuple[list[int], list[int]]:
        """The digests of tree nodes on both sides."""
        both = [0] * len(nodes), [0] * len(nodes)

        async def read(part: slice) -> None:
            for digests, answer in zip(both, await self._answers(nodes[part]), strict=True):
                if answer.absent:
                    raise NotReady("hash trees are still loading")
                digests[part] = answer.digests

        limit = partial(self._requests_at_once, NODES_MAX * _DIGEST_BYTES)
        async with ConcurrentSteps() as reads:
            for start in range(0, len(nodes), NODES_MAX):
                await reads.start(read(slice(start, start + NODES_MAX)), limit)
        return both

    async def _answers(self, nodes: Sequence[int]) -> list[TreeDigests]:
        await self._admit(1 + len(nodes) // 64)
        answers = []
        for ask in self._sides:
            request = ReadTrees(self._n, self._bits, list(nodes), self._epoch)
            answers.append(validate_digests(await ask(request), request))
        return answers

    async def _next_pages(self, left: deque[tuple[list[int], bytes]]) -> list[list[DifferingKey]]:
        """List a page for each of the first entries of `left`, and put back those that continue."""
        pages: list[list[DifferingKey]] = []

        async def list_page(nodes: list[int], after: bytes) -> None:
            page, last = await self._listed(nodes, after)
            pages.append(page)
            if last:
                left.appendleft((nodes, last))

        count = min(self._requests_at_once(self._listed_bytes), len(left))
        async with ConcurrentSteps() as listings:
            for entry in [left.popleft() for _ in range(count)]:
                await listings.start(list_page(*entry), lambda: count)
        return pages

    async def _listed(self, nodes: list[int], after: bytes) -> tuple[list[DifferingKey], bytes]:
        """A page of the differing keys below these tree nodes, and its end unless it is last."""
        await self._admit(1)
        limit = min(max(self._page_bytes() // _LISTED_KEY_BYTES, 1), KEYS_PAGE_MAX)
        request = ListTreeKeys(self._n, self._bits, nodes, after, limit, self._epoch)
        pages = [_checked(await ask(request)) for ask in self._sides]
        self._listed_bytes = max(
            sum(map(len, page.keys)) + _DIGEST_BYTES * len(page.keys) for page in pages
        )
        lasts = [(self._storage_key(page.last), page.last) for page in pages if page.last]
        # The pages of both sides are complete up to this storage key.
        end, last = min(lasts) if lasts else (None, b"")
        if last and after and self._storage_key(last) <= self._storage_key(after):
            raise ProtocolError("key page does not continue from the previous page")
        ours, theirs = (self._up_to(page, end) for page in pages)
        return _differences(ours, theirs), last

    def _up_to(self, page: TreeKeys, end: bytes | None) -> dict[bytes, int]:
        listed = zip(page.keys, page.digests, strict=True)
        return {
            key: digest for key, digest in listed if end is None or self._storage_key(key) <= end
        }


def partitions_to_bits(partitions: Sequence[int], partitions_in_all: int) -> bytes:
    """A bit field with the bits of these partitions set."""
    bits = bytearray((partitions_in_all + 7) // 8)
    for partition in partitions:
        bits[partition // 8] |= 1 << partition % 8
    return bytes(bits)


@lru_cache(maxsize=8)  # all requests of one comparison name the same partitions
def partitions_from_bits(bits: bytes) -> tuple[int, ...]:
    """The partitions whose bits are set, in order."""
    return tuple(
        8 * index + bit for index, byte in enumerate(bits) for bit in range(8) if byte >> bit & 1
    )


def validate_digests(reply: Reply, request: ReadTrees) -> TreeDigests:
    """Return `reply` after checking that it answers this request for hash tree digests.

    Raises:
        ProtocolError: the reply does not match the request.
    """
    if (
        not isinstance(reply, TreeDigests)
        # Check the length before decoding: each set bit becomes a 90-byte entry of a Python set.
        or len(reply.absent) not in (0, len(request.partitions))
        or (not any(reply.absent) and len(reply.digests) != len(request.nodes))
    ):
        raise ProtocolError(f"invalid reply to a request for {len(request.nodes)} hash tree nodes")
    return reply


def _checked(reply: Reply) -> TreeKeys:
    if not isinstance(reply, TreeKeys) or len(reply.keys) != len(reply.digests):
        raise ProtocolError("invalid reply: expected a page of keys with one digest per key")
    return reply


def _check_nodes(nodes: Sequence[int], most: int, tree: CombinedHashTree) -> None:
    if len(nodes) > most or not all(0 < node < tree.nodes for node in nodes):
        raise BadRequest(
            f"invalid request for {len(nodes)} hash tree nodes: the limit is {most}, and each must"
            f" be within the tree of {tree.nodes} nodes"
        )


def _first_leaf(node: int, nodes: int) -> int:
    """A sort key that orders tree nodes by the first leaf below them."""
    return node << (nodes.bit_length() - 1 - node.bit_length())


def _differences(ours: dict[bytes, int], theirs: dict[bytes, int]) -> list[DifferingKey]:
    """The keys whose digests differ: first in the order of `ours`, then those only in `theirs`."""
    found = [
        DifferingKey(key, digest, other)
        for key, digest in ours.items()
        if (other := theirs.get(key, 0)) != digest
    ]
    return found + [
        DifferingKey(key, 0, digest) for key, digest in theirs.items() if key not in ours
    ]
