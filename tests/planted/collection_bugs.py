"""Planted bugs in large collections."""

from dynamo.core.chunks import edits
from dynamo.core.chunks.chunk import InnerChunk
from dynamo.core.datatypes import draft
from dynamo.core.datatypes.members import chunked
from dynamo.core.datatypes.merging import large, resets, trees
from tests.planted.replacing import replaced


def skips_beside_a_tombstone():
    """A subtree survives unread although a sibling has no tree at all."""

    def wrong(right):
        return lambda *arguments, is_of_all: right(*arguments, is_of_all=True)

    return replaced(large, "join_children", wrong)


def diffs_only_two_siblings():
    """The join visits the members in which the first two siblings differ."""
    return replaced(large, "keys_that_differ", lambda right: lambda one, rest: right(one, rest[:1]))


def keeps_old_score():
    """The index keeps the place of a member whose score has changed."""

    def wrong(right):
        def edited(workspace, trie, changes):
            added = {key: value for key, value in changes.items() if value == b""}
            return right(workspace, trie, added or changes)

        return edited

    return replaced(chunked, "edit_trie_in_steps", wrong)


def undo_shares_members():
    """A script's undo keeps the members that the script goes on to change."""
    return replaced(draft, "deep_copy_of", lambda _: lambda incarnation: incarnation)


def resumes_another_join():
    """A join goes on from an earlier one, whatever the siblings have seen since."""
    return replaced(trees.SiblingTrees, "_rule", lambda _: lambda _trees: ())


def large_keys_record_no_resets():
    """A removal from a large collection drops a run whole."""
    return replaced(resets, "_removed_runs", lambda _: lambda *_: [])


def claims_are_not_indexed():
    """A confirmation finds no claim in a large collection."""
    return replaced(chunked.ChunkedMembers, "names_in_index", lambda _: lambda *_: [])


def an_outline_is_empty():
    """Without their chunks, siblings add up to nothing."""
    return replaced(large, "_outline", lambda _: lambda _roots: {})


def never_merges_leaves():
    """Leaves stay apart when removals have made them small."""

    def wrong(right):
        def branch(workspace, path, slots):
            left = {digit: child for digit, child in sorted(slots.items()) if child}
            ref = right(workspace, path, slots)
            if len(left) < 2:
                return ref
            return workspace.make_chunk(InnerChunk(path, left), ref.count, ref.size_bytes)

        return branch

    return replaced(edits, "_branch", wrong)


def shared_members_have_no_holders():
    """A member that all siblings have alike keeps none of them alive."""

    def wrong(right):
        def join(self, chosen, hidden=()):
            joined, roots = right(self, chosen, hidden), [self._roots[tree] for tree in chosen]
            names = [
                name
                for name, node in roots[0].children.items()
                if all(root.children.get(name) == node for root in roots)
            ]
            shared = trees.ContentNode((), {name: roots[0].children[name] for name in names})
            rest = [trees.subtract_entries(root, shared) for root in self._roots]
            others = trees.SiblingTrees(self._seen, self._owners, rest, self._kinds)
            return joined._replace(holders=right(others, chosen, hidden).holders or joined.holders)

        return join

    return replaced(trees.SiblingTrees, "join", wrong)
