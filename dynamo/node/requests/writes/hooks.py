"""The interface through which a write consults the extensions."""

from typing import Protocol

from dynamo.core.ids import NodeId
from dynamo.errors import (
    DynamoError,
    RequestError,
)


class WriteHooks(Protocol):
    """Callbacks through which extensions handle replicas' refusals of a write. Keys are encoded."""

    def frees_space(self, key: bytes) -> bool:
        """Whether a node that had no space for this key will free space if the write is retried."""

    def on_full(self, node: NodeId) -> None:
        """Note that a node had no space for a write."""

    def is_catching_up(self, node: NodeId, key: bytes, refusal: DynamoError) -> bool:
        """Whether a primary refused the write for lack of data that is now being copied to it."""

    def on_refused(self, key: bytes, stamp: bytes, refusal: DynamoError) -> RequestError | None:
        """Record a replica's refusal of a write.

        May return the error that the client gets if the quorum is then not met.
        """

    def is_collection_root(self, state: bytes) -> bool:
        """Whether an encoded state is a large collection's root record, without its chunks."""

    def paxos_term_of(self, stamp: bytes) -> int | None:
        """The Paxos term in a write's stamp, for its trace; None without one."""
