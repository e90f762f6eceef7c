"""Connects eviction, chunk copies and ordering to the replication of puts and updates."""

from dynamo.core.chunks.heads import root_chunk_ids_in_encoded
from dynamo.core.ids import NodeId
from dynamo.core.versioning.stamps import term_number, term_of
from dynamo.errors import BallotTooLow, ChunksMissing, DynamoError, OutcomeUnknown, RequestError
from dynamo.node.chunks.copier import ChunkCopier
from dynamo.node.paxos.terms import TermRegistry
from dynamo.node.requests.writes.hooks import WriteHooks
from dynamo.node.space.quorum_space import QuorumDiskSpaceChecker


class WriteRefusalHooks(WriteHooks):
    """Handles replicas' refusals of a write."""

    def __init__(
        self, space: QuorumDiskSpaceChecker, terms: TermRegistry, chunks: ChunkCopier
    ) -> None:
        self._space = space
        self._terms = terms
        self._chunks = chunks

    def frees_space(self, key: bytes) -> bool:
        return self._space.has_eviction(key)

    def on_full(self, node: NodeId) -> None:
        self._space.full.add(node)

    def is_catching_up(self, node: NodeId, key: bytes, refusal: DynamoError) -> bool:
        return type(refusal) is ChunksMissing and bool(self._chunks.running_copy_age_s(node, key))

    def on_refused(self, key: bytes, stamp: bytes, refusal: DynamoError) -> RequestError | None:
        if type(refusal) is not BallotTooLow:
            return None
        if not term_of(stamp):
            return OutcomeUnknown(
                "the write was delayed by several seconds, or a clock jumped forward"
            )
        self._terms.on_write_refused(key, stamp)
        return OutcomeUnknown("the key's coordinator changed during the write")

    def is_collection_root(self, state: bytes) -> bool:
        return bool(root_chunk_ids_in_encoded(state))

    def paxos_term_of(self, stamp: bytes) -> int | None:
        return term_number(term_of(stamp)) or None
