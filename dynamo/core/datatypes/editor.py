"""Edits a key's entries during one update. Operations on the whole key are in `draft.py`."""

from collections.abc import Collection, Iterable

from mmh3 import hash128
from msgspec.structs import replace

from dynamo.core.datatypes import hyperloglog, sorted_sets
from dynamo.core.datatypes.content import (
    NUMBERS,
    ActorTotal,
    Claim,
    Content,
    ContentNode,
    Ending,
    Entry,
    Kind,
    Sketch,
    Text,
)
from dynamo.core.datatypes.members.chunked import ChunkedMembers, is_chunked
from dynamo.core.datatypes.members.order import ChunkedOrder, MemberOrder, member_order_of
from dynamo.core.datatypes.members.queries import TOO_MANY, AtRandom, InRange
from dynamo.core.datatypes.members.rewrite import BATCH_MEMBERS, without_named_members
from dynamo.core.datatypes.members.selector import select_members
from dynamo.core.datatypes.merging import large
from dynamo.core.datatypes.merging.trees import is_entry_dot_covered, subtract_entries
from dynamo.core.datatypes.operations import (
    AddScores,
    Assign,
    Path,
    Pop,
    Refusal,
    Remove,
    Result,
    Scores,
    Trim,
)
from dynamo.core.datatypes.update_context import UpdateContext
from dynamo.core.ids import Dot
from dynamo.core.versioning.siblings import Context
from dynamo.errors import BadRequest

PLAIN_OBJECT = "the key holds a plain object; delete it first, or use another key"


class OperationRefused(Exception):
    """An operation cannot be applied. The arguments are the `Refusal` and the reason."""


class ContentEditor:
    """A key's content while one update changes it.

    Attributes:
        content: None while the key is missing.
        expired: the key's expired incarnations (lifetimes), which are still stored. Only a
            client's explicit removals change them.
        dot: the update's dot, which every new entry gets.
        update_context: the update's time, and its other inputs besides the key's state.
        is_changed: whether there is anything to store.
        has_deleted: whether the update has deleted the key.
        has_claims: whether the update has made a conditional write (`Claim`).
        claims_texts: store each assigned string as a conditional write (`Claim`). A script sets
            this, since its writes may depend on what it has read.
        ranked: how many members the update has sorted, to limit its work.
    """

    def __init__(
        self,
        content: Content | None,
        expired: list[Content],
        dot: Dot,
        update_context: UpdateContext,
        context: Context | None = None,
        ending: Ending | None = None,
    ) -> None:
        """Start editing `content` and the `expired` incarnations, which are changed in place.

        `context` is the client's causal context. `ending` gives the entries that expire before the
        key does (`ContentOverlay.dots_expiring_before_key`).
        """
        self.content = content
        self.expired = expired
        self.dot = dot
        self.update_context = update_context
        self.is_changed = self.has_deleted = self.has_claims = self.claims_texts = False
        self.ranked = self._random_pop_count = 0
        self._context = context
        self._ending = ending or _no_early_expiry

    @property
    def has_one_incarnation(self) -> bool:
        """Whether no expired content is stored, and no entry expires before the key does."""
        return not self.expired and self._ending is _no_early_expiry

    @property
    def _skips_redundant_writes(self) -> bool:
        """Whether a member that is added again keeps its dot, and the key its WATCH version.

        Unless updates are ordered, it needs a new dot to survive a concurrent removal.
        """
        return self.update_context.is_ordered and self.has_one_incarnation

    def replace_members(self, kind: Kind, members: ChunkedMembers) -> None:
        """Replace all members.

        A missing key is created, and a key that ends up empty is removed.
        """
        (root := self._make(kind)).children = members
        if not root.exists:
            self.content = None

    # -- entries ---------------------------------------------------------------------------------

    def _increment(self, kind: Kind, by: int, path: Path) -> int:
        node = self._find(kind, path)
        number = node.number
        if number is None:
            raise OperationRefused(Refusal.NOT_A_NUMBER, "the value is not a 64-bit integer")
        # One actor's total can overflow 64 bits while the sum of all totals does not. The increment
        # then goes into a new `ActorTotal` entry.
        lasting = self._lasting(node, path)
        runs = [
            entry
            for entry in lasting
            if type(entry) is ActorTotal and entry.actor == self.dot.actor
        ]
        if all(run.counter != self.dot.counter for run in runs):
            runs.append(ActorTotal(*self.dot, 0, 0))
        run = next((run for run in runs if run.total + by in NUMBERS), None)
        if number + by not in NUMBERS or (run is None and not self.update_context.is_ordered):
            raise OperationRefused(
                Refusal.OVERFLOW, f"{number} + {by} would overflow a 64-bit counter"
            )
        if run is None:  # totals would overflow; a linearizable update can store the sum instead
            self._make(kind, path).entries = (self._text(b"%d" % (number + by), node),)
            return number + by
        others = [entry for entry in node.entries if entry is not run]
        longer = ActorTotal(run.actor, run.counter, run.changes + 1, run.total + by)
        self._make(kind, path).entries = (*others, longer)
        return number + by

    def _assign(self, assign: Assign) -> int:
        old = self._find(assign.kind, assign.path).children
        is_claim = assign.only_if_missing
        fields = {
            name: ContentNode(
                (self._text(text, old.get(name) or ContentNode(), is_claim=is_claim),)
            )
            for name, text in assign.texts.items()
            if not (is_claim and name in old)
        }
        # A conditional write removes the expired copies of these fields only once it is confirmed.
        if not (is_claim or self.claims_texts):
            self._remove_expired(assign.kind, assign.path, fields)
        return self._put(assign.kind, assign.path, fields)

    def _text(self, text: bytes, old: ContentNode, *, is_claim: bool = False) -> Text:
        """A new `Text` entry that is newer than the texts in `old`.

        So it wins against every concurrent text that one of those would win against.
        """
        times_ms = [entry.time_ms + 1 for entry in old.entries if isinstance(entry, Text)]
        is_claim = (is_claim or self.claims_texts) and not self.update_context.is_ordered
        made = Claim if is_claim else Text
        self.has_claims |= made is Claim
        # A conditional write (`Claim`, such as SET NX) gets the time at which its read began. With
        # the current time, a claim that lost its race but was applied late could outrank a newer
        # claim.
        at_ms = self.update_context.read_at_ms if made is Claim else self.update_context.now_ms
        return made(*self.dot, max([at_ms, *times_ms]), text)

    def _put(self, kind: Kind, path: Path, new: dict[bytes, ContentNode]) -> int:
        """Add or replace children of the node at `path`. Returns how many are new."""
        old = self._find(kind, path).children
        count = sum(name not in old for name in new)
        if new:
            self._make(kind, path).children.update(new)
        return count

    def _observe(self, members: Iterable[bytes], precision: int) -> None:
        """Add members to the key's HyperLogLog."""
        node = self._make(Kind.HLL)
        sketches = (entry for entry in self._lasting(node) if type(entry) is Sketch)
        first = next(sketches, None) or Sketch(*self.dot, b"")
        registers = hyperloglog.add_members(first.registers, members, precision)
        others = (entry for entry in node.entries if entry is not first)
        node.entries = (replace(first, registers=registers), *others)

    def _lasting(self, node: ContentNode, path: Path = ()) -> list[Entry]:
        """The node's entries that live as long as the key. Increments may go only into these."""
        ending = self._ending(path)
        return [entry for entry in node.entries if (entry.actor, entry.counter) not in ending]

    def _remove(self, remove: Remove) -> int:
        children = self._find(remove.kind, remove.path).children
        if remove.must_exist:
            for name in remove.names:
                if name not in children:
                    shown = name.decode(errors="replace")
                    raise OperationRefused(Refusal.NOT_PRESENT, f"{shown!r:.80} is not present")
        present = [name for name in dict.fromkeys(remove.names) if name in children]
        self._remove_expired(remove.kind, remove.path, remove.names)
        if self.content is not None:
            self._remove_from(self.content.root, remove.path, remove.names)
            if not self.content.root.exists:
                self.content = None
        return sum(name not in children for name in present)

    def _remove_expired(self, kind: Kind, path: Path, names: Collection[bytes]) -> None:
        """Remove these members or fields from the key's expired, still stored content too.

        Otherwise a delayed TTL extension could revive them.
        """
        for incarnation in self.expired:
            if incarnation.kind is kind:
                self._remove_from(incarnation.root, path, names)
        self.expired = [incarnation for incarnation in self.expired if incarnation.root.exists]

    def _remove_from(self, node: ContentNode, path: Path, names: Iterable[bytes]) -> None:
        """Remove children of the node at a path, and prune the nodes that become empty."""
        if path:
            if (child := node.children.get(path[0])) is not None:
                self._remove_from(child, path[1:], names)
                if not child.exists:
                    del node.children[path[0]]
            return
        for name in names:
            if name in node.children:
                self.is_changed = True
                if not self._spares(node.children[name]):
                    del node.children[name]

    def _spares(self, node: ContentNode) -> bool:
        """Remove the entries that the client's context covers, and return whether any remain.

        Without a context, return False, so that the caller removes the whole node.
        """
        return self._context is not None and _remove_covered(node, self._context)

    # -- sorted sets, and pops -------------------------------------------------------------------

    def _add_scores(self, adding: AddScores) -> Result:
        members = self._find(Kind.ZSET).children
        new, result = sorted_sets.compute_zadd(members, adding, self.dot, self._ending)
        if self._skips_redundant_writes:
            new = {
                name: node
                for name, node in new.items()
                if (old := members.get(name)) is None or old.score != node.score
            }
        # Remove expired scores too: a late TTL extension would revive them as concurrent writes.
        if not adding.increments:
            self._remove_expired(Kind.ZSET, (), new)
        self._put(Kind.ZSET, (), new)
        return result

    def _trim(self, trim: Trim) -> int:
        order = self._order(self._find(Kind.ZSET), Kind.ZSET)
        if isinstance(trim.span, Scores):
            for incarnation in self.expired:
                if incarnation.kind is Kind.ZSET:
                    its = self._order(incarnation.root, Kind.ZSET)
                    if not self._cut(incarnation.root, its, ranks := its.ranks_in_span(trim.span)):
                        self._remove_from(incarnation.root, (), its.names(ranks.start, ranks.stop))
        return self._remove_ranks(Kind.ZSET, order, order.ranks_in_span(trim.span))

    def _pop(self, pop: Pop) -> Result:
        order = self._order(root := self._find(pop.kind), pop.kind)
        count = min(pop.count, size := len(order))
        if pop.kind is Kind.SET and count < size:
            return self._pop_at_random(root, count)
        first = size - count if pop.takes_highest else 0
        if count == 1:  # the usual case; one member always fits into a reply
            members = dict([next(order.members_from(first))])
        else:
            members = _members_to_pop(root, pop.kind, InRange(None, offset=first, count=count))
        removed = self._remove_ranks(pop.kind, order, range(first, first + count))
        return Result(removed, sorted_sets.pack_members(pop.kind, members))

    def _pop_at_random(self, root: ContentNode, count: int) -> Result:
        # The seed comes from the update's dot, which a paused update keeps. So its retry picks the
        # same members.
        self._random_pop_count += 1
        seed = hash128(b"%b %d %d" % (*self.dot, self._random_pop_count))
        members = _members_to_pop(root, Kind.SET, AtRandom(None, count, repeats=False, seed=seed))
        names = tuple(members)
        if count > BATCH_MEMBERS and type(root.children) is ChunkedMembers:
            root.children = without_named_members(root.children, members.keys())
            self.is_changed = True
            self._remove_expired(Kind.SET, (), names)
        else:
            self._remove(Remove(Kind.SET, names))
        return Result(count, sorted_sets.pack_members(Kind.SET, members))

    def _order(self, root: ContentNode, kind: Kind) -> MemberOrder:
        self.ranked += 0 if is_chunked(root) else len(root.children)
        return member_order_of(root, kind)

    def _remove_ranks(self, kind: Kind, order: MemberOrder, ranks: range) -> int:
        """Remove the members with these ranks in the key's order. Returns how many."""
        before = replace(root := self._find(kind))
        if not self._cut(root, order, ranks):
            return self._remove(Remove(kind, tuple(order.names(ranks.start, ranks.stop))))
        for incarnation in self.expired:
            if incarnation.kind is kind:
                removed = subtract_entries(before, root)
                incarnation.root.children = large.subtract_children(
                    incarnation.root, removed, _nothing_left
                )
        self._remove(Remove(kind, ()))  # drops the incarnations that are empty now
        return len(ranks)

    def _cut(self, root: ContentNode, order: MemberOrder, ranks: range) -> bool:
        """Remove a long range of ranks from a chunked collection in bulk.

        Returns False, with nothing changed, if the caller must remove the members one by one.
        """
        if (
            len(ranks) <= BATCH_MEMBERS
            or type(order) is not ChunkedOrder
            or self._context is not None
        ):
            return False
        root.children = order.without_ranks(ranks)
        self.is_changed = True
        return True

    # -- nodes -----------------------------------------------------------------------------------

    def _find(self, kind: Kind, path: Path = ()) -> ContentNode:
        """The node at a path; an empty one if it is missing."""
        if self.content is None:
            return ContentNode()
        if self.content.kind is Kind.OBJECT:
            raise OperationRefused(Refusal.WRONG_KIND, PLAIN_OBJECT)
        if self.content.kind is not kind:
            raise OperationRefused(
                Refusal.WRONG_KIND, f"the key holds a {self.content.kind}, not a {kind}"
            )
        node = self.content.root
        for name in path:
            node = node.children.get(name) or ContentNode()
        return node

    def _begin(self, kind: Kind, root: ContentNode) -> Content:
        """Create the key anew. Its creation time follows the previous one, and earlier expiries."""
        after_ms = [incarnation.expires_at_ms or 0 for incarnation in self.expired]
        if self.content is not None:
            after_ms.append(self.content.created_at_ms + 1)
        self.content = Content(kind, root, max([self.update_context.now_ms, *after_ms]))
        return self.content

    def _make(self, kind: Kind, path: Path = ()) -> ContentNode:
        """The node at a path, created if missing. Marks the key as changed."""
        if self.content is None:
            self._begin(kind, ContentNode())
        node = self._find(kind)
        for name in path:
            node = node.children.setdefault(name, ContentNode())
        self.is_changed = True
        return node


def _members_to_pop(
    root: ContentNode, kind: Kind, query: InRange | AtRandom
) -> dict[bytes, ContentNode]:
    if (selected := select_members(root, kind, query)).is_too_large:
        raise BadRequest(f"{TOO_MANY}; pop fewer members")
    return dict(selected.members)


def _remove_covered(node: ContentNode, context: Context) -> bool:
    """Remove from a node all that a context covers. Returns whether anything is left."""
    node.entries = tuple(
        entry for entry in node.entries if not is_entry_dot_covered(context, entry)
    )
    if type(children := node.children) is ChunkedMembers:
        node.children = large.map_children(
            frozenset(context.items()),
            children,
            lambda child: child if _remove_covered(child, context) else None,
        )
    else:
        node.children = {
            name: child for name, child in children.items() if _remove_covered(child, context)
        }
    return node.exists


def _nothing_left(_node: ContentNode, _other: ContentNode) -> ContentNode:
    return ContentNode()


def _no_early_expiry(_path: Path) -> tuple[()]:
    return ()
