"""Compares a data type's content in a dump with its live content in the cluster.

A predicate that depends on the members of a large collection returns False if its chunks are not
available.
"""

from msgspec import Struct

from dynamo.core.datatypes.content import ActorScoreTotal, ActorTotal, Content, ContentNode, Kind
from dynamo.core.datatypes.members.chunked import is_chunked, lacks_chunk_source
from dynamo.core.datatypes.members.rewrite import MemberRule
from dynamo.core.datatypes.merging import large
from dynamo.core.datatypes.merging.trees import is_entry_dot_covered
from dynamo.core.ids import Actor
from dynamo.core.versioning.siblings import Context


def have_common_creation(dumped: Content, live: Content) -> bool:
    """Whether both contents stem from the same creation of the key, or were merged before."""
    roots = dumped.root, live.root
    if dumped.kind is not live.kind or dumped.created_at_ms == live.created_at_ms:
        return dumped.kind is live.kind
    if any(map(is_chunked, roots)):
        return not any(map(lacks_chunk_source, roots)) and large.have_common_entry(*roots)
    return not dumped.root.dots.isdisjoint(live.root.dots)


def is_contained_in_live(dumped: Content, live: Content) -> bool:
    """Whether the live content already includes everything in the dumped content."""
    if dumped.kind is not live.kind or len(dumped.root.children) > len(live.root.children):
        return False
    if dumped.kind in (Kind.LIST, Kind.HLL):
        is_large = is_chunked(dumped.root) or is_chunked(live.root)
        return dumped.kind is Kind.LIST and not is_large and dumped.value == live.value
    return _keep_if_missing_live(b"", [dumped.root, live.root]) is None


def can_join_without_loss(dumped: Content, live: Content, common: Context) -> bool:
    """Whether joining the contents loses nothing. `common` has the dots that both have seen.

    A join loses data where it must choose: between two data types, between two texts or scores of a
    member, or between the elements at one position of two lists. Also, if only one side has an
    expiry and the two were created independently, the other side would adopt that expiry.
    """
    if dumped.kind is not live.kind or live.kind is Kind.LIST:
        return False
    one_expires = (dumped.expires_at_ms is None) != (live.expires_at_ms is None)
    if one_expires and not have_common_creation(dumped, live):
        return False
    clashing = _KeepIfClashing(tuple(sorted(common.items())))
    return live.kind in (Kind.SET, Kind.GSET) or clashing(b"", [dumped.root, live.root]) is None


def _keep_if_missing_live(_name: bytes, nodes: list[ContentNode | None]) -> ContentNode | None:
    """A `MemberRule` that keeps a dumped member if the live key lacks it or any part of it."""
    dumped, live = nodes
    if dumped is None or live is None or (dumped.text, dumped.score) != (live.text, live.score):
        return dumped
    return dumped if _may_keep_a_member(_keep_if_missing_live, dumped, live) else None


class _KeepIfClashing(Struct, frozen=True):
    """Finds conflicts: a `MemberRule` that keeps only the members whose changes clash.

    They clash if the dumped change and the live change cannot both take effect.
    """

    common: tuple[tuple[Actor, int], ...]

    def __call__(self, _name: bytes, nodes: list[ContentNode | None]) -> ContentNode | None:
        dumped, live = nodes
        if dumped is None or live is None:
            return None
        old = self._changes(dumped)
        new = self._changes(live)
        # Live increments can be added to a dumped number. After any other live change, the member
        # must keep its live value, which conflicts with dumped increments or another dumped value.
        only_adds = all(isinstance(entry, ActorTotal | ActorScoreTotal) for entry in new.entries)
        if only_adds:
            clashes = old.number is None
        else:
            adds = any(isinstance(entry, ActorTotal | ActorScoreTotal) for entry in old.entries)
            clashes = adds or (old.text, old.score) != (new.text, new.score)
        is_kept = (clashes and old.exists and new.exists) or _may_keep_a_member(self, dumped, live)
        return dumped if is_kept else None

    def _changes(self, node: ContentNode) -> ContentNode:
        common = dict(self.common)
        return ContentNode(
            tuple(entry for entry in node.entries if not is_entry_dot_covered(common, entry))
        )


def _may_keep_a_member(rule: MemberRule, first: ContentNode, second: ContentNode) -> bool:
    if is_chunked(first) or is_chunked(second):
        return large.may_rule_keep_any_member(rule, first, second)
    return any(
        rule(name, [node, second.children.get(name)]) for name, node in first.children.items()
    )
