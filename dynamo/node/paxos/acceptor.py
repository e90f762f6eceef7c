"""The Paxos acceptor of a replica: makes promises, and refuses requests that would break them."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from dynamo.core.ids import NodeId
from dynamo.core.versioning.stamps import INSTANT_US_MAX, is_below_promise, term_of, timestamp_us_of
from dynamo.errors import (
    BadRequest,
    BallotTooLow,
    DynamoError,
    NotReady,
    ProtocolError,
    StorageError,
)
from dynamo.node.calls import Send, await_commit, call
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.part import Handler, Handlers, IncomingCall, Job, Part, immediate_handler
from dynamo.node.stores.stores import Stores
from dynamo.rpc.messages.paxos import PromisesReply, ReadPromises
from dynamo.rpc.messages.replicas import ReplicaGet

FETCH_S_MAX: Final = 2.0
RETRY_S: Final = 0.5


class Acceptor(Part):
    """Checks the ballots of reads and the stamps of writes. Keys are encoded.

    Attributes:
        coordinators: by partition, the node that has last read under the promised term.
    """

    def __init__(self, view: ClusterView, stores: Stores, send: Send) -> None:
        self.promises = stores.promises
        self.coordinators: dict[int, NodeId] = {}
        self._view = view
        self._partition_of = view.ring.partition_of
        self._rebuild = stores.rebuild
        self._send = send
        # The partitions and nodes whose promises the current rebuild has fetched.
        self._fetched_promises: set[tuple[int, NodeId]] = set()

    def handlers(self) -> Handlers:
        return {
            ReadPromises: immediate_handler(lambda request: self.promised_terms(request.partitions))
        }

    def jobs(self) -> Mapping[str, Job]:
        return {"lost promises": self._fetch_lost}

    # -- reads and writes ------------------------------------------------------------------------

    def admits_read(self, key: bytes, ballot: bytes) -> bool:
        """Whether a read with this ballot may be answered now."""
        if term := term_of(ballot):
            return self.promises.has_promised(
                self._partition_of(key), term, timestamp_us_of(ballot)
            )
        return timestamp_us_of(ballot) > self.promises.floor_us

    def delay_read_until_promised(
        self, request: ReplicaGet, incoming: IncomingCall, handle: Handler
    ) -> bool:
        """Begin to promise a read's ballot if needed. Returns whether the read must wait for that.

        If so, `handle` is called once the promise is on disk.
        """
        if not (term := term_of(request.ballot)):
            return False
        promises = self.promises
        partition = self._partition_of(request.key)
        floor_us = min(timestamp_us_of(request.ballot), INSTANT_US_MAX)
        if term < promises.terms[partition] or floor_us < promises.floor_us:
            return False
        self.coordinators[partition] = incoming.node
        if promises.has_promised(partition, term, floor_us):
            return False
        promises.promise({partition: term}, floor_us, partial(_resume, request, incoming, handle))
        return True

    def check_write(self, key: bytes, stamp: bytes) -> None:
        """Check that this replica may acknowledge a write.

        Raises:
            BallotTooLow: it has promised a higher Paxos term, or has promised to refuse plain SETs
                as old as this one.
            NotReady: it has lost its promises with its disk, and not got them back yet.
        """
        promises = self.promises
        if is_below_promise(stamp, promises.terms[self._partition_of(key)], promises.floor_us):
            raise BallotTooLow
        if not (self._rebuild.has_all_data or self.knows_promises(key)):
            raise NotReady(f"{self._view.me} lost its disk and is being rebuilt")

    def promises_for(self, keys: Sequence[bytes]) -> tuple[list[bytes], int]:
        """The term that is promised for each key, and the floor."""
        terms = self.promises.terms
        return [terms[self._partition_of(key)] for key in keys], self.promises.floor_us

    def knows_promises(self, key: bytes) -> bool:
        """Whether this node knows all Paxos promises that it has made for a key.

        After losing its disk, it does once it has fetched those of all the key's other primaries.
        """
        if not self._rebuild.may_have_lost(key):
            return True
        view = self._view
        partition = self._partition_of(key)
        others = view.peers().intersection(view.primaries(key))
        return bool(others) and all((partition, node) in self._fetched_promises for node in others)

    # -- the promises of others ------------------------------------------------------------------

    def promised_terms(self, partitions: Sequence[int]) -> PromisesReply:
        """The terms promised for these partitions, and the time up to which SETs are refused.

        Raises:
            BadRequest: a partition does not exist.
        """
        terms = self.promises.terms
        if not all(0 <= partition < len(terms) for partition in partitions):
            raise BadRequest(f"partition number must be between 0 and {len(terms) - 1}")
        return PromisesReply([terms[partition] for partition in partitions], self.promises.floor_us)

    async def fetch_promises(self, source: NodeId, partitions: Sequence[int]) -> None:
        """Adopt another node's promises. A replica must do so when it copies that node's keys.

        Raises:
            DynamoError: that node or the disk failed.
        """
        request = ReadPromises(list(partitions), self._view.ring.epoch)
        theirs = await call(self._send, source, request, FETCH_S_MAX)
        if len(theirs.terms) != len(partitions):
            raise ProtocolError("invalid reply: expected one term per partition")
        if theirs.floor_us or any(theirs.terms):
            terms = dict(zip(partitions, theirs.terms, strict=True))
            await await_commit(partial(self.promises.promise, terms, theirs.floor_us))
        if not self._rebuild.has_all_data:
            self._fetched_promises.update((partition, source) for partition in partitions)

    async def _fetch_lost(self) -> None:
        """Fetch the promises that were lost with the disk.

        This node can then acknowledge linearizable writes during its rebuild, which can take an
        hour.
        """
        for source in await self._rebuild.wait_for_sources():
            shared = self._rebuild.partitions_to_copy_from(source)
            if left := [
                partition
                for partition in shared
                if (partition, source) not in self._fetched_promises
            ]:
                with suppress(DynamoError):
                    await self.fetch_promises(source, left)
        if self._rebuild.has_all_data:
            self._fetched_promises.clear()
        await asyncio.sleep(RETRY_S)


def _resume(
    request: ReplicaGet, incoming: IncomingCall, handle: Handler, error: StorageError | None
) -> None:
    try:
        handle(request, incoming) if error is None else incoming.respond(error)
    except DynamoError as refusal:
        asyncio.get_running_loop().call_soon(incoming.respond, refusal)
