"""Planted bugs that lose a value that a client has never seen, or report it as missing."""

from dynamo.api import contexts
from dynamo.core.queries.query import Completeness
from dynamo.node.coverage.key_lister import KeyLister
from dynamo.node.requests.reads.quorum_read import QuorumRead
from tests.planted.replacing import replaced


def contexts_fit_any_key():
    """A context does not name its key."""
    return replaced(contexts, "KEY_HASH_BYTES", lambda _: 0)


def stand_ins_pass_for_primaries():
    """Any answer to a read proves that a key is absent."""
    return replaced(QuorumRead, "_complete_primaries", lambda _: lambda read: read.clocks)


def lists_look_complete():
    """Lists and counts do not say that they are partial."""
    return replaced(
        KeyLister,
        "new_context",
        lambda right: lambda *what, **how: right(*what[:-1], what[-1] and Completeness(), **how),
    )
