"""Turns the failures of a write's replicas into the error that its client receives."""

from collections.abc import Iterable, Mapping
from copy import copy

from dynamo.core.ids import NodeId
from dynamo.core.quorums.tally import Tally
from dynamo.errors import (
    BadRequest,
    DynamoError,
    HintsFull,
    NoDiskSpace,
    NotReady,
    QuorumError,
    RequestError,
    out_of_space,
)
from dynamo.node.requests.writes.hooks import WriteHooks

_HINTS_FULL = (
    "no free space for hints on {}: start the nodes that are down, or increase hints_bytes_max"
)


class WriteFailures:
    """The errors that replicas have returned for one write.

    Attributes:
        are_definite: none of the failed attempts can have stored the write.
    """

    def __init__(self, hooks: WriteHooks, key: bytes) -> None:
        self.are_definite = True
        self._hooks = hooks
        self._key = key
        self._errors: dict[NodeId, DynamoError] = {}
        self._bad_request: BadRequest | None = None
        self._error_from_hooks: RequestError | None = None

    def record(self, node: NodeId, error: DynamoError, stamp: bytes) -> None:
        """Record a node's final error. `stamp` is the write's ordering stamp, if any."""
        self._errors[node] = error
        self.are_definite &= error.definite
        if type(error) is NoDiskSpace:
            self._hooks.on_full(node)
        if isinstance(error, BadRequest):
            self._bad_request = copy(error)  # a batch's writes may share one error
        elif for_client := self._hooks.on_refused(self._key, stamp, error):
            self._error_from_hooks = for_client

    def expects_more(self, *, is_stored_nowhere: bool) -> bool:
        """Whether the other nodes will probably reject the write too, as invalid or too large.

        The client then waits for them, since only then is it certain that none has stored it.
        """
        lacks_space = NoDiskSpace in map(type, self._errors.values())
        return self._bad_request is not None or (lacks_space and is_stored_nowhere)

    def client_error(self, tally: Tally, *, definite: bool) -> RequestError:
        """The error for a write that has missed its quorum."""
        if definite and self._bad_request is not None:
            return self._bad_request
        if self._error_from_hooks is not None:
            return self._error_from_hooks
        what, needed, got = tally.shortfall()
        error = QuorumError(
            what, needed=needed, got=got, definite=definite, acks=len(tally.succeeded)
        )
        refusals = {str(cause) for cause in self._errors.values() if type(cause) is NotReady}
        if refusals:
            error.reason = "; ".join(sorted(refusals))
            error.add_note(error.reason)
        return self.with_cause(error, self._errors)

    def with_cause(self, error: QuorumError, replies: Mapping[NodeId, object]) -> QuorumError:
        """Turn the error into `OutOfSpace` if any node had no free space.

        One such node is enough, because a write fails as soon as its quorum cannot be met.
        """
        causes = []
        if full := [node for node, reply in replies.items() if type(reply) is NoDiskSpace]:
            causes.append(no_space_message(full, evicts=self._hooks.frees_space(self._key)))
        if full := [node for node, reply in replies.items() if type(reply) is HintsFull]:
            causes.append(_HINTS_FULL.format(", ".join(sorted(full))))
        return out_of_space(error, "; ".join(causes)) if causes else error


def too_few_nodes(tally: Tally) -> QuorumError:
    """The error for a write that is not sent, because too few nodes can be asked."""
    what, needed, got = tally.shortfall(before_sending=True)
    return QuorumError(what, needed=needed, got=got, definite=True)


def no_space_message(nodes: Iterable[NodeId], *, evicts: bool) -> str:
    """The error message for nodes that lack disk space. `evicts`: the bucket has eviction on."""
    remedy = "make more keys evictable (with TTLs or allkeys-random)"
    return (
        f"no free space on {', '.join(sorted(nodes))}: delete keys,"
        f" {remedy if evicts else 'enable eviction for a cache'}, or add space (nodes, disk, or"
        " map_bytes_max if set)"
    )
