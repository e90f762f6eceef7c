"""Planted bugs in the removal of bucket types. Each omits a step of `type_removal.py`."""

from dynamo.node.type_removal import TypeFence, TypeRemover
from tests.planted.replacing import replaced


def closing_type_accepts_writes():
    """A node stores a write after it has reported that it holds no key."""
    return replaced(TypeFence, "check_write", lambda _: lambda *_: None)


def first_search_is_trusted():
    """The nodes are not searched again once they have closed the type."""

    def wrong(_right):
        return lambda it, _name, closing: it._publisher.publish(closing)

    return replaced(TypeRemover, "_close_and_search", wrong)
