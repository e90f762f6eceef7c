"""The state of a key: its sibling values and one dotted version vector set.

Dynamo (§4.4) versions an object with a vector clock in which one node's counter stands for a write.
When two clients write through one node from the same version, such a clock has two choices. Either
it orders the writes and loses one, or it cannot tell what each of them replaced, and siblings
accumulate. A dotted version vector set gives each write its own dot (actor, counter) and keeps one
counter per actor for everything seen, so exactly the concurrent writes stay as siblings (Preguiça
et al., "Dotted Version Vectors", arXiv 1011.5808; Almeida et al., "Scalable and Accurate Causality
Tracking for Eventually Consistent Stores", DAIS 2014):

    actor  counter  values       meaning
    a      5        v5, v4       a1 .. a5 were seen; a1 .. a3 are gone, a4 and a5 are live
    b      2                     b1 and b2 were seen and are gone

For each actor, the dots that were seen always form a contiguous range starting at 1, and so do the
dots that are gone. Two numbers per actor therefore describe both ranges. They only increase, and a
merge takes the maximum of each.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from msgspec import Struct

from dynamo.core.ids import Actor, Dot

Context = Mapping[Actor, int]
"""The dots that a client has seen: per actor, all up to and including this counter."""

WHOLE_CONTEXT_ACTORS_MAX = 256
"""The maximum number of actors in a full context. Above this, clients get a `ShortContext`.

256 actors take 5.5 KB in a header, and many clients and proxies accept at most 8 KiB.
"""


class ShortContext(dict[Actor, int]):
    """A context with only the actors of live values, and the newest dot of each.

    These are the latest writes of the key: a client that has seen them has also seen every dot
    that is left out. `node/requests/writes/context_expansion.py` adds those dots before a write.
    """

    __slots__ = ()


Encoded = bytes | memoryview
"""An encoded value. A large one is a `memoryview` into the encoded state, to avoid a copy."""

Entry = tuple[int, tuple[Encoded, ...]]
"""The entry of one actor: the counter of the last dot seen, and the live values, newest first."""

_UNSEEN: Entry = (0, ())


class Siblings(Struct, frozen=True, gc=False):  # constructed 5 times as fast as a frozen dataclass
    """The state of one key on one replica. Immutable; the values are opaque here.

    `len()` is the number of live values. A state without live values is falsy, but may still record
    replaced dots. Use `is_empty` to find out whether the key is unknown.

    Attributes:
        entries: value i of the entry (counter, values) has the dot (actor, counter - i).
            1 <= counter, len(values) <= counter.
    """

    entries: Mapping[Actor, Entry]

    def write(self, actor: Actor, value: bytes, context: Context, minted_count: int) -> "Siblings":
        """This state after a client with `context` wrote `value` through `actor`.

        The write gets a new dot and replaces exactly what `context` covers. Marking the context's
        dots as seen is safe because contexts come from whole states: a client that has seen a dot
        has also seen every earlier dot, or what replaced it.

        If the actor's last dot is live here, the new dot has the next counter. Otherwise its
        counter is also above `minted_count`, so that no dot is used twice: a tombstone may have
        been purged while clients still hold its dots in contexts, which would cover a reused dot. A
        gap between dots only means that the skipped numbers are gone.

        The caller guarantees that `self` has seen every dot of `actor` on this key whose value may
        still be live anywhere. A node that lost such a state, dropped it (handoff, delivered hint)
        or failed to store one that it had already sent must write as a new actor. Writing as the
        old actor would mark those values as superseded.

        Args:
            actor: the actor that mints the dot.
            value: the bytes to store, which are not interpreted here.
            context: what the client has seen; empty if nothing.
            minted_count: number of dots that `actor` has minted so far, on all keys. All its
                counters are at most this, unless a client forged a context. Counting dots instead
                of taking the highest counter confines a forged context to its own key.
        """
        entries = {**self.entries, **_superseded(self.entries, context)}
        counter, values = entries.get(actor, _UNSEEN)
        # Dots of live values must be consecutive. Without a live value, skipped dots count as gone.
        minted = counter + 1 if values else max(counter, minted_count) + 1
        entries[actor] = (minted, (value, *values))
        return Siblings(entries=entries)

    def merge(self, other: "Siblings") -> "Siblings":
        """The join of both states: a value is live unless one side has seen it and dropped it.

        Commutative, associative, idempotent. Returns `self` if `other` adds nothing.
        """
        mine = self.entries
        if not mine:
            return other
        changed: dict[Actor, Entry] = {}
        for actor, theirs in other.entries.items():
            ours = mine.get(actor)
            joined = theirs if ours is None else _join(ours, theirs)
            if joined is not ours:
                changed[actor] = joined
        return Siblings(entries={**mine, **changed}) if changed else self

    def supersede(self, context: Context) -> "Siblings":
        """This state after everything that `context` covers was overwritten or deleted.

        Equals the merge with a state that has seen `context` and holds no value: the covered dots
        count as seen, so a covered value that arrives later is dropped. Returns `self` if nothing
        changes.
        """
        changed = _superseded(self.entries, context)
        return Siblings(entries={**self.entries, **changed}) if changed else self

    def __len__(self) -> int:
        count = 0
        for _, values in self.entries.values():
            count += len(values)
        return count

    @property
    def is_empty(self) -> bool:
        """Whether no dot was ever seen."""
        return not self.entries

    def version_vector(self) -> Context:
        """The version vector of all dots seen, whether their values are live or replaced."""
        return {actor: counter for actor, (counter, _) in self.entries.items()}

    seen = version_vector

    def context(self) -> Context:
        """The causal context that a client gets with this state, and sends with its next write."""
        if len(self.entries) <= WHOLE_CONTEXT_ACTORS_MAX:
            return self.version_vector()
        return ShortContext(
            {actor: counter for actor, (counter, live) in self.entries.items() if live}
        )

    def clock(self) -> "DottedVersionVector":
        """The state's clock: which dots were seen and which are still live, without the values."""
        return DottedVersionVector(
            entries={a: (counter, counter - len(v)) for a, (counter, v) in self.entries.items()}
        )

    def dots(self) -> list[tuple[Dot, Encoded]]:
        """The live values with their dots, ordered by actor, then newest first."""
        return [
            (Dot(actor, counter - age), value)
            for actor, (counter, values) in sorted(self.entries.items())
            for age, value in enumerate(values)
        ]


EMPTY = Siblings(entries={})
"""The state of a key that was never seen."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DottedVersionVector:
    """A state without its values, enough to compare replicas.

    A coordinator has the merged state `mine` and only the clock `theirs` of another replica:

        theirs.count_unseen_by(mine.clock())
                                            not 0: fetch that replica's values
        mine.supersede(theirs.superseded_dots())
                                            drops what that replica knows to be gone; if nothing was
                                            missing, the result equals a merge with its whole state
        theirs.covers(mine.clock())         False: that replica is behind and needs read repair

    Attributes:
        entries: per actor (seen, gone): dots up to `gone` are gone, those above up to `seen` live.
    """

    entries: Mapping[Actor, tuple[int, int]]

    def merge(self, other: "DottedVersionVector") -> "DottedVersionVector":
        """The clock of the merge of both states."""
        merged = dict(self.entries)
        for actor, (counter, gone) in other.entries.items():
            ours = merged.get(actor, (0, 0))
            merged[actor] = (max(ours[0], counter), max(ours[1], gone))
        return DottedVersionVector(entries=merged)

    def superseded_dots(self) -> Context:
        """The dots that were seen and are no longer live."""
        return {actor: gone for actor, (_, gone) in self.entries.items() if gone}

    def context(self) -> Context:
        """The causal context of the state that has this clock (`Siblings.context`)."""
        entries = self.entries
        if len(entries) <= WHOLE_CONTEXT_ACTORS_MAX:
            return {actor: seen for actor, (seen, _) in entries.items()}
        return ShortContext({actor: seen for actor, (seen, gone) in entries.items() if seen > gone})

    def has_seen(self, context: Context) -> bool:
        """Whether all dots of `context` were seen here."""
        return all(
            counter <= self.entries.get(actor, (0, 0))[0] for actor, counter in context.items()
        )

    def covers(self, other: "DottedVersionVector") -> bool:
        """Whether merging the other state into this one would change nothing."""
        mine = self.entries
        for actor, (counter, gone) in other.entries.items():
            ours = mine.get(actor, (0, 0))
            if ours[0] < counter or ours[1] < gone:
                return False
        return True

    def count_unseen_by(self, other: "DottedVersionVector") -> int:
        """The number of dots that are live here, and that the `other` clock has not seen.

        Returns a count because a peer's clock may claim more dots than memory can hold.
        """
        missing = 0
        theirs = other.entries
        for actor, (counter, gone) in self.entries.items():
            seen = theirs.get(actor, (0, 0))[0]
            missing += max(counter - max(gone, seen), 0)
        return missing


def join_contexts(first: Context, second: Context) -> Context:
    """The smallest context that covers both contexts."""
    if not second:
        return first
    both = dict(first)
    for actor, counter in second.items():
        both[actor] = max(counter, both.get(actor, 0))
    return both


def _join(ours: Entry, theirs: Entry) -> Entry:
    """Merge two entries of one actor: the larger counter, and the values that neither has dropped.

    Returns that entry itself, not a copy, if one of them already includes the other.
    """
    longer, shorter = (ours, theirs) if ours[0] >= theirs[0] else (theirs, ours)
    counter, values = longer
    # A dot that is gone in either entry is gone.
    live = counter - shorter[0] + len(shorter[1])
    return longer if live >= len(values) else (counter, values[:live])


def _superseded(entries: Mapping[Actor, Entry], context: Context) -> dict[Actor, Entry]:
    """The entries that change if every dot that `context` covers is marked as seen and replaced."""
    changed: dict[Actor, Entry] = {}
    for actor, seen in context.items():
        counter, values = entries.get(actor, _UNSEEN)
        if seen > counter:
            changed[actor] = (seen, ())
        elif counter - seen < len(values):
            changed[actor] = (counter, values[: counter - seen])
    return changed
