"""What eviction, chunks and ordering mean for a write in flight, be it a put or an update."""

from dynamo.core.buckets.eviction import Eviction
from dynamo.core.ids import NodeId, decode_key
from dynamo.core.stamps import term_number, term_of
from dynamo.errors import ChunksMissing, DynamoError, OutcomeUnknown, Outranked, RequestError
from dynamo.node.extensions.chunks.copier import ChunkCopier
from dynamo.node.extensions.ordering.terms import Terms
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.requests.writes.write import WriteHooks


class ExtensionHooks(WriteHooks):
    """Judges the refusals of replicas. The condition of a write is its stamp."""

    def __init__(self, view: ClusterView, terms: Terms, chunks: ChunkCopier) -> None:
        self._view = view
        self._terms = terms
        self._chunks = chunks

    def frees_space(self, key: bytes) -> bool:
        properties = self._view.properties.of(decode_key(key)[:2])
        return properties is not None and properties.eviction is not Eviction.NONE

    def is_catching_up(self, node: NodeId, key: bytes, refusal: DynamoError) -> bool:
        return type(refusal) is ChunksMissing and bool(self._chunks.copying_s(node, key))

    def on_refused(self, key: bytes, condition: bytes, refusal: DynamoError) -> RequestError | None:
        if type(refusal) is not Outranked:
            return None
        self._terms.on_write_refused(key, condition)
        return OutcomeUnknown("the key's coordinator changed while it was written")

    def term_in(self, condition: bytes) -> int | None:
        return term_number(term_of(condition)) or None
