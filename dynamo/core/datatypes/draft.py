"""Applies operations to a key's content. A refused operation changes nothing."""

import math
from collections.abc import Callable
from typing import TypeGuard, assert_never

from msgspec.structs import asdict, replace

from dynamo.core.datatypes import float_texts, hyperloglog
from dynamo.core.datatypes.content import (
    ActorScoreTotal,
    Claim,
    Content,
    ContentNode,
    Entry,
    ExpiryDot,
    Kind,
    Presence,
    Score,
    Sketch,
)
from dynamo.core.datatypes.editor import PLAIN_OBJECT, OperationRefused
from dynamo.core.datatypes.lists import ListEditor
from dynamo.core.datatypes.members.chunked import children_with_possible_claims, is_chunked
from dynamo.core.datatypes.members.queries import MemberQuery
from dynamo.core.datatypes.members.selector import select_members
from dynamo.core.datatypes.merging.trees import is_unconfirmed_claim
from dynamo.core.datatypes.operations import (
    NEEDS_ORDER,
    Add,
    AddFloat,
    AddInteger,
    AddScores,
    Append,
    Assign,
    CheckVersion,
    Confirm,
    Delete,
    GetAndDelete,
    HllAdd,
    KeepEmpty,
    ListOperation,
    MergeDumped,
    ObjectOperation,
    Operation,
    Pop,
    ReadKey,
    Refusal,
    ReleaseLock,
    Remove,
    Restore,
    Result,
    Script,
    SetIfEqual,
    SetText,
    SwapSlot,
    TakeLock,
    Touch,
    Trim,
    feature_needing_ordered_db,
    pack_selected_members,
)
from dynamo.core.datatypes.versions import deep_copy_of, pack, pack_content, unpack_content
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.errors import BadRequest


class Draft(ListEditor):
    """The working copy of a key during an update, to which operations are applied one by one.

    Attributes:
        version: returns the key's version after the operations applied so far, for `CheckVersion`.
        journal: if set, a script adds the writes that it has made to this list (`locks.py`).
    """

    version: Callable[["Draft"], int] = staticmethod(lambda _draft: 0)
    journal: list[Operation] | None = None

    def take_snapshot(self) -> Callable[[], None]:
        """Take a snapshot of the draft, and return a function that rolls back to it."""
        before = self.content, list(self.expired)
        flags = self.is_changed, self.has_deleted, self.has_claims
        incarnations = [
            (
                incarnation,
                deep_copy_of(incarnation) if is_chunked(incarnation.root) else pack(incarnation),
            )
            for incarnation in (self.content, *self.expired)
            if incarnation
        ]

        def undo() -> None:
            self.content, self.expired = before
            self.is_changed, self.has_deleted, self.has_claims = flags
            # Restore in place, since `Content` objects are compared by identity.
            for incarnation, saved in incarnations:
                old = unpack_content(saved) if isinstance(saved, bytes) else saved
                for name, value in asdict(old).items():
                    setattr(incarnation, name, value)

        return undo

    def apply(self, operation: Operation) -> Result:
        """Apply one operation. Raises `BadRequest` if it is valid only in an ordered update."""
        if not self.update_context.is_ordered and (
            feature := feature_needing_ordered_db(operation)
        ):
            raise BadRequest(
                f"{feature} {NEEDS_ORDER}, because replicas cannot merge it; use a different"
                " database"
            )
        try:
            return self._apply(operation)
        except OperationRefused as refused:
            return Result(0, b"", *refused.args)

    def _apply(self, operation: Operation) -> Result:
        match operation:
            case AddInteger(kind, by, path):
                return Result(self._increment(kind, by, path))
            case ReadKey(query):
                return Result(self.update_context.now_ms, self._packed(query))
            case SetText():
                return self._set_text(operation)
            case Touch():
                return self._touch(operation)
            case Delete():
                return Result(self._delete())
            case GetAndDelete():
                old = self._packed_string()
                return Result(self._delete(), old) if old else Result()
            case Add(kind, members, path):
                if self._skips_redundant_writes:
                    present = self._find(kind, path).children
                    members = tuple([name for name in members if name not in present])
                added = Presence(*self.dot)
                return Result(
                    self._put(kind, path, {name: ContentNode((added,)) for name in members})
                )
            case Assign():
                return Result(self._assign(operation))
            case Remove():
                return Result(self._remove(operation))
            case AddScores():
                return self._add_scores(operation)
            case Trim():
                return Result(self._trim(operation))
            case ListOperation() | Pop(Kind.LIST):
                return self._change_list(operation)
            case Pop():
                return self._pop(operation)
            case Append(text):
                whole = self._find(Kind.STRING).text + text
                self._make(Kind.STRING).entries = (self._text(whole, self._find(Kind.STRING)),)
                return Result(len(whole))
            case SetIfEqual(expected, setting):
                if (string := self._find(Kind.STRING)).exists and string.text == expected:
                    return self._set_text(setting)
                return Result(0, self._packed() if setting.returns_old else b"")
            case AddFloat():
                return Result(0, self._add_float(operation))
            case CheckVersion(expected):
                if expected not in (None, version := self.version(self)):
                    raise OperationRefused(Refusal.CHANGED, "the key has changed")
                return Result(version)
            case KeepEmpty(kind, path):
                self._make(kind, path).entries = (Presence(*self.dot),)
            case HllAdd(members, precision):
                self._observe(members, precision)
            case Restore(content):
                self._restore(content)
            case Confirm():
                self._confirm(operation)
            case MergeDumped() | ObjectOperation() | TakeLock() | ReleaseLock() | SwapSlot():
                raise BadRequest(
                    f"{type(operation).__name__} must be the only operation in its update"
                )
            case Script():
                raise AssertionError(
                    "a script cannot be applied as an operation; run it to apply its commands"
                    " individually"
                )
            case _:
                assert_never(operation)
        return Result()

    # -- the key as a whole ----------------------------------------------------------------------

    def _packed(self, query: MemberQuery | None = None) -> bytes:
        """The key's content encoded for a `Result`; b"" if the key is missing."""
        if (content := self.content) is None:
            return b""
        if query is not None and is_chunked(content.root) and query.kind in (None, content.kind):
            return pack_selected_members(content, select_members(content.root, content.kind, query))
        return pack_content(content)

    def _packed_string(self) -> bytes:
        self._find(Kind.STRING)
        return self._packed()

    def _delete(self) -> int:
        existed = self.content is not None
        if self._context is not None and self.content and self.content.kind is Kind.OBJECT:
            # A context selects entries, and a plain object has none.
            raise OperationRefused(Refusal.WRONG_KIND, PLAIN_OBJECT)
        self.is_changed |= existed or bool(self.expired) or self.update_context.deletes_win
        self.expired = [
            incarnation for incarnation in self.expired if self._spares(incarnation.root)
        ]
        if self.content is None or not self._spares(self.content.root):
            self.content = None
            self.has_deleted = True
        return int(existed)

    def _set_text(self, setting: SetText) -> Result:
        packed = self._packed_string() if setting.returns_old else b""
        old = self.content
        at_ms = self._instant_ms(setting)
        if setting.only_if == ("present" if old is None else "missing"):
            return Result(0, packed)
        is_claim = setting.only_if == "missing" and not self.update_context.is_ordered
        if is_claim and at_ms is not None and at_ms <= self.update_context.now_ms:
            return Result(0, packed)  # already expired: if this succeeded, all rivals would too
        root = ContentNode(
            (self._text(setting.text, old.root if old else ContentNode(), is_claim=is_claim),)
        )
        if not (is_claim or self.claims_texts):
            self.expired = []
        if not setting.keeps_expiry:
            self._replace(Kind.STRING, root, at_ms)
        elif old is None or old.kind is Kind.STRING:
            self._make(Kind.STRING).entries = root.entries
        else:
            self._replace(Kind.STRING, root, old.expires_at_ms)
        return Result(1, packed)

    def _add_float(self, adding: AddFloat) -> bytes:
        """Add a float, and store the sum as text.

        That is safe because the update is linearizable, so no concurrent increment has to be
        merged.
        """
        node = self._find(adding.kind, adding.path)
        old = node.text if node.exists else b"0"
        if not (float_texts.is_float(old) and float_texts.is_float(adding.by)):
            raise OperationRefused(Refusal.NOT_A_NUMBER, "the value is not a valid float")
        if (total := float_texts.add_float_texts(old, adding.by)) is None:
            raise OperationRefused(Refusal.OVERFLOW, "the result would be NaN or infinity")
        self._make(adding.kind, adding.path).entries = (self._text(total, node),)
        return total

    def _restore(self, content: Content) -> None:
        if content.kind is Kind.OBJECT:
            raise OperationRefused(Refusal.WRONG_KIND, PLAIN_OBJECT)
        self.expired = []
        self._replace(content.kind, self._copy(content.root), content.expires_at_ms)

    def _copy(self, node: ContentNode) -> ContentNode:
        """Copy a node from another key, replacing its dots by the dot of this update."""
        entries: tuple[Entry, ...] = ()
        if sketches := [entry.registers for entry in node.entries if type(entry) is Sketch]:
            entries = (Sketch(*self.dot, hyperloglog.union(sketches)),)
        elif any(isinstance(entry, Score | ActorScoreTotal) for entry in node.entries):
            entries = (Score(*self.dot, node.score),)
        elif any(type(entry) is not Presence for entry in node.entries):
            entries = (self._text(node.text, ContentNode()),)
        elif node.entries:
            entries = (Presence(*self.dot),)
        return ContentNode(
            entries, {name: self._copy(child) for name, child in node.children.items()}
        )

    def _replace(self, kind: Kind, root: ContentNode, expires_at_ms: int | None) -> None:
        self._expire(self._begin(kind, root), expires_at_ms)

    def _touch(self, touch: Touch) -> Result:
        """Change the key's expiry.

        Entries keep their dots, so this undoes no concurrent delete or assignment.
        """
        packed = self._packed_string() if touch.returns_old else b""
        if self.content is None:
            return Result()
        if self.content.kind is Kind.OBJECT:
            raise OperationRefused(Refusal.WRONG_KIND, PLAIN_OBJECT)
        at_ms = self._instant_ms(touch)
        old = self.content.expiry_ms
        new = math.inf if at_ms is None else at_ms
        holds = {
            "lasting": old == math.inf,
            "expiring": old < math.inf,
            "later": new > old,
            "sooner": new < old,
        }
        if not all(holds[condition] for condition in touch.only_if):
            return Result(0, packed)
        self._expire(self.content, at_ms)
        return Result(1, packed)

    def _instant_ms(self, naming: SetText | Touch) -> int | None:
        return (
            naming.expires_at_ms
            if naming.ttl_ms is None
            else self.update_context.now_ms + naming.ttl_ms
        )

    def _expire(self, content: Content, at_ms: int | None) -> None:
        self.is_changed = True
        content.expires_at_ms = None if at_ms is None else min(at_ms, NEVER_MS)
        content.named_by = ExpiryDot(*self.dot, self.update_context.now_ms)
        if at_ms is not None and at_ms <= self.update_context.now_ms:
            self._delete()

    def _confirm(self, won: Confirm) -> None:
        """Mark a conditional write (`Claim`) as the winner, and drop the competing claims.

        Also drop content that had expired before the winner created the key anew. That content was
        kept because a delayed TTL extension could have revived it.
        """
        incarnations = list(filter(None, (*self.expired, self.content)))
        dot = (won.actor, won.counter)
        for incarnation in incarnations:
            for name, node in [
                (None, incarnation.root),
                *children_with_possible_claims(incarnation.root, dot).items(),
            ]:
                claims = {
                    (entry.actor, entry.counter): entry
                    for entry in node.entries
                    if is_unconfirmed_claim(entry)
                }
                if (claim := claims.get(dot)) is None:
                    continue
                others = (entry for entry in node.entries if entry is not claim)
                node.entries = (replace(claim, is_confirmed=True), *others)
                self.is_changed = True
                naming = incarnation.named_by
                if name is None and naming and (naming.actor, naming.counter) in claims:
                    # A losing claim's expiry may have replaced the winner's, so restore it.
                    incarnation.expires_at_ms = won.expires_at_ms
                    if (naming.actor, naming.counter) != dot:
                        incarnation.named_by = ExpiryDot(*self.dot, incarnation.created_at_ms)
                for other in (
                    other for other in incarnations if other.created_ms < incarnation.expiry_ms
                ):
                    self._drop_rivals(other, name, incarnation)
        self.expired = [incarnation for incarnation in self.expired if incarnation.root.exists]
        if self.content is not None and not self.content.root.exists:
            self.content = None

    def _drop_rivals(self, incarnation: Content, name: bytes | None, winner: Content) -> None:
        """Remove this region's unconfirmed conditional writes from a key or field.

        If `incarnation` expired before `winner` was created, remove all of that key or field.
        """
        node = (
            incarnation.root if name is None else incarnation.root.children.get(name, ContentNode())
        )
        rivals = [
            entry
            for entry in node.entries
            if is_unconfirmed_claim(entry) and self.is_claim_of_this_region(entry)
        ]
        node.entries = tuple(entry for entry in node.entries if entry not in rivals)
        if incarnation.expiry_ms <= winner.created_ms:
            node.entries = ()
            node.children = {}
        elif rivals and name is None and winner.expiry_ms < incarnation.expiry_ms:
            # Increments that were made to a losing conditional write's value expire together with
            # the winner's value.
            incarnation.expires_at_ms = winner.expires_at_ms
        if name is not None and not node.exists:
            incarnation.root.children.pop(name, None)

    def is_claim_of_this_region(self, entry: Entry) -> TypeGuard[Claim]:
        """Whether an entry is a conditional write that was made in this region."""
        return type(entry) is Claim and not self.update_context.is_remote(entry.actor)
