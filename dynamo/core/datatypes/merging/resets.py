"""Counter resets: a delete or assignment subtracts the increments that it has seen, and no others.

    both   a's run has 3 changes and the total 30
    eu     DEL: the run is gone, and a `CounterReset` has (3 changes, 30)
    us     a adds 5: the run has 4 changes and the total 35

    joined: the run has 4 changes and the total 5, beside the same `CounterReset`

A *run* holds one actor's increments. Any update that removes a run resets it: a delete, an
assignment, the removal of a field. A version stores each run with its reset already subtracted. So
a read of one version does not need this module, and a join first rebases all versions on the latest
reset of each run.

A run with no changes since its reset is *spent*. A version that drops the reset removes the whole
run in a join, including later increments, as in encodings 2 and 3. That is harmless once the run's
actor has seen the reset, so each actor drops the resets of its own spent runs. If the actor never
writes again, others drop them once they are a day older than the *settled* time, up to which all
updates are known (`../updates.py`).

Every update of a large collection sends all its resets. So the collection keeps only the newest
`LARGE_SPENT_MAX` spent ones, and one update records resets for at most that many members.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Final, TypeAlias

from msgspec.structs import replace

from dynamo.core.datatypes.content import (
    NUMBERS,
    ActorScoreTotal,
    ActorTotal,
    Content,
    ContentNode,
    Kind,
    exact_sum_parts,
)
from dynamo.core.datatypes.members.chunked import ChunkedMembers, is_chunked, lacks_chunk_source
from dynamo.core.datatypes.members.rewrite import keys_that_differ
from dynamo.core.datatypes.merging.trees import is_entry_dot_covered
from dynamo.core.datatypes.update_context import UpdateContext
from dynamo.core.datatypes.versions import CounterReset, DatatypeVersion, deep_copy_of
from dynamo.core.ids import Actor
from dynamo.core.versioning.siblings import Context

KEPT_MS: Final = 86_400_000
"""How long a counter reset is kept if no increment follows it.

A day allows for a link between regions that works only one way.
"""

LARGE_SPENT_MAX: Final = 500

AnyRun: TypeAlias = ActorTotal | ActorScoreTotal
RunId: TypeAlias = tuple[tuple[bytes, ...], Actor, int, type[AnyRun]]
"""Identifies a run (one actor's increments): the path of its node, its dot, and its class."""

_RUNS: Final = ActorTotal, ActorScoreTotal
_WITHOUT_RUNS: Final = Kind.SET, Kind.GSET


def actor_totals_in(
    incarnations: Iterable[Content], names: Sequence[bytes] = ()
) -> dict[RunId, AnyRun]:
    """All runs (per-actor increment totals) in the incarnations.

    In a large collection, only the members in `names` are searched.
    """
    roots = [
        _part(incarnation.root, names)
        for incarnation in incarnations
        if incarnation.kind not in _WITHOUT_RUNS
    ]
    return {_id(path, run): run for root in roots for path, run in _runs(root, ())}


def may_have_counters(content: Content, *, is_partial: bool) -> bool:
    """Whether a key has increments. A large collection counts if its kind allows them.

    `is_partial` means that `content` has only some of the key's members.
    """
    if is_partial or is_chunked(content.root):
        return content.kind in (Kind.HASH, Kind.ZSET, Kind.MAP)
    return content.kind not in _WITHOUT_RUNS and any(_runs(content.root, ()))


def latest_resets(versions: Iterable[DatatypeVersion]) -> dict[RunId, CounterReset]:
    """The latest reset of each per-actor counter total: the one that covers the most increments."""
    resets = (reset for version in versions for reset in version.resets)
    ordered = sorted(resets, key=lambda reset: (reset.run.changes, reset.at_ms))
    return {_id(reset.path, reset.run): reset for reset in ordered}


def rebase_on_resets(versions: Sequence[DatatypeVersion]) -> Sequence[DatatypeVersion]:
    """Make the versions' counter totals comparable, by subtracting the same resets from all.

    Each total gets the latest reset (removal of increments) that any of the versions knows.
    """
    if len(versions) < 2 or not (newest := latest_resets(versions)):
        return versions
    return [_rebased(version, newest) for version in versions]


def tree_of_reset_totals(resets: Iterable[CounterReset]) -> ContentNode:
    """Build a content tree that holds each reset's counter total, at the reset's path."""
    root = ContentNode()
    for reset in resets:
        node = root
        for name in reset.path:
            node = node.children.setdefault(name, ContentNode())
        node.entries += (reset.run,)
    return root


class ResetFinder:
    """Finds the counter resets to store, by comparing counter totals before and after an update."""

    def __init__(self, versions: Sequence[DatatypeVersion], joined: Sequence[Content]) -> None:
        """Record a key's counter totals and resets, before the update changes its content."""
        self._resets = latest_resets(versions)
        names = _names_of(self._resets) if self._resets else []
        self._runs = actor_totals_in(joined, names)
        self._large = [
            deep_copy_of(incarnation)
            for incarnation in joined
            if is_chunked(incarnation.root) and incarnation.kind not in _WITHOUT_RUNS
        ]
        self._complete = set(self._resets)
        if not self._resets:
            return
        for version in versions:
            runs = actor_totals_in(version.incarnations, names)
            own = latest_resets([version])
            self._complete &= {
                name
                for name, reset in self._resets.items()
                if _is_complete(reset, version.seen, runs, own)
            }

    def resets_to_store(
        self,
        left: Sequence[Content],
        stored: Sequence[Content],
        actor: Actor,
        update_context: UpdateContext,
    ) -> tuple[list[CounterReset], list[CounterReset]]:
        """The counter resets to store, as two lists.

        The first list has the resets of counter totals that were incremented since their reset. The
        second has the resets of totals that were not, which may be left out to save space.

        Args:
            left: the incarnations as the update has left them.
            stored: the incarnations that the update stores; a subset of `left`.
            actor: the actor that applies the update.
            update_context: the update's time and rules.
        """
        for incarnation in self._large:
            for runs in _removed_runs(incarnation, left):
                self._runs |= runs
        if not (self._runs or self._resets):
            return [], []
        resets = dict(self._resets)
        complete = set(self._complete)
        is_large = any(is_chunked(incarnation.root) for incarnation in left)
        names = _names_of([*self._runs, *resets]) if is_large else []
        unchanged = actor_totals_in(left, names)
        going_on = actor_totals_in(stored, names)
        for name, run in self._runs.items():
            if name not in unchanged and (whole := _moved(run, resets.pop(name, None), None)):
                resets[name] = CounterReset(name[0], whole, update_context.now_ms)
                complete.add(name)
        spent = [
            reset
            for name, reset in resets.items()
            if name in complete and name not in going_on and reset.run.actor != actor
            if not is_reset_droppable(reset, update_context.settled_ms)
        ]
        if is_large:
            spent = sorted(spent, key=lambda reset: reset.at_ms)[-LARGE_SPENT_MAX:]
        # Refresh the time of resets whose totals are still in use, so that only unused ones age.
        now_ms = update_context.now_ms
        needed = [
            replace(reset, at_ms=now_ms) for name, reset in resets.items() if name in going_on
        ]
        return needed, spent


def is_reset_droppable(reset: CounterReset, settled_ms: int) -> bool:
    """Whether a counter reset is old enough to drop, provided no increment has followed it."""
    return reset.at_ms + KEPT_MS <= settled_ms


def _names_of(runs: Iterable[RunId]) -> list[bytes]:
    """The names of the members that contain these counter totals."""
    return sorted({path[0] for path, *_ in runs if path})


def _part(root: ContentNode, names: Iterable[bytes]) -> ContentNode:
    """`root` itself if it is not chunked; otherwise a node with only the members in `names`."""
    if type(children := root.children) is not ChunkedMembers:
        return root
    return ContentNode(root.entries, {name: children[name] for name in names if name in children})


def _removed_runs(before: Content, left: Sequence[Content]) -> list[dict[RunId, AnyRun]]:
    """The counter totals that an update may have removed from a large collection, per member.

    Only the first `LARGE_SPENT_MAX` changed members are examined.

    Raises `WorkSliceExceeded`.
    """
    old = before.root.children
    assert type(old) is ChunkedMembers
    same = (
        incarnation
        for incarnation in left
        if (incarnation.kind, incarnation.created_at_ms) == (old.kind, before.created_at_ms)
    )
    new = [
        incarnation.root.children
        for incarnation in same
        if type(incarnation.root.children) is ChunkedMembers
    ]
    keys = keys_that_differ(old, new) if new else old.trie_keys()
    after = [replace(before, root=ContentNode((), members.copy())) for members in new]

    def removed(key: bytes) -> dict[RunId, AnyRun]:
        runs = actor_totals_in([before], names := [old.member_name_in(key)])
        kept = actor_totals_in(after, names) if runs else {}
        return {name: run for name, run in runs.items() if name not in kept}

    inputs = [members.trie_roots for members in (old, *new)]
    return old.workspace.collect_in_slices(
        _removed_runs, inputs, map(removed, islice(keys, LARGE_SPENT_MAX))
    )


def _is_complete(
    reset: CounterReset, seen: Context, runs: Mapping[RunId, AnyRun], resets: Container[RunId]
) -> bool:
    """Whether a reset covers every increment of its counter total that one version has seen.

    If it does not, keeping the reset would revive later increments that expired or were removed.
    """
    if (run := runs.get(name := _id(reset.path, reset.run))) is not None:
        return run.changes <= reset.run.changes
    return name in resets or not is_entry_dot_covered(seen, reset.run)


def _id(path: tuple[bytes, ...], run: AnyRun) -> RunId:
    return path, run.actor, run.counter, type(run)


def _runs(node: ContentNode, path: tuple[bytes, ...]) -> Iterator[tuple[tuple[bytes, ...], AnyRun]]:
    for entry in node.entries:
        if isinstance(entry, _RUNS):
            yield path, entry
    for name, child in node.children.items():
        if child.children or len(child.entries) != 1 or isinstance(child.entries[0], _RUNS):
            yield from _runs(child, (*path, name))


def _rebased(version: DatatypeVersion, newest: Mapping[RunId, CounterReset]) -> DatatypeVersion:
    own = latest_resets([version])

    def rest(path: tuple[bytes, ...], run: AnyRun) -> AnyRun | None:
        if (reset := newest.get(name := _id(path, run))) is None:
            return run
        if run.changes <= reset.run.changes:
            # Adopt the reset, so that the join keeps other versions' later increments.
            own[name] = reset
            return None
        return _moved(run, own.get(name), reset)

    def rebased_root(root: ContentNode) -> ContentNode:
        if type(root.children) is not ChunkedMembers:
            return _map_runs(root, (), rest)
        if lacks_chunk_source(root):
            return root
        children = root.children.copy()
        part = _part(root, _names_of(newest))
        for name in part.children:
            del children[name]
        children.update(_map_runs(part, (), rest).children)
        return ContentNode(root.entries, children)

    incarnations = [
        replace(incarnation, root=rebased_root(incarnation.root))
        for incarnation in version.incarnations
    ]
    return version._replace(incarnations=incarnations, resets=list(own.values()))


def _map_runs(
    node: ContentNode,
    path: tuple[bytes, ...],
    new: Callable[[tuple[bytes, ...], AnyRun], AnyRun | None],
) -> ContentNode:
    """A copy of a tree with `new` applied to each counter total, and with empty nodes dropped."""
    entries = (
        new(path, entry) if isinstance(entry, ActorTotal | ActorScoreTotal) else entry
        for entry in node.entries
    )
    children = {name: _map_runs(child, (*path, name), new) for name, child in node.children.items()}
    return ContentNode(
        tuple(filter(None, entries)),
        {name: child for name, child in children.items() if child.exists},
    )


def _moved(run: AnyRun, old: CounterReset | None, new: CounterReset | None) -> AnyRun | None:
    """The counter total with the `new` reset subtracted instead of the `old`; None on overflow."""
    signed = [(sign, reset.run) for sign, reset in ((1, old), (-1, new)) if reset is not None]
    if isinstance(run, ActorTotal):
        total = run.total + sum(
            sign * entry.total for sign, entry in signed if isinstance(entry, ActorTotal)
        )
        return replace(run, total=total) if total in NUMBERS else None
    terms = [
        sign * part
        for sign, entry in signed
        if isinstance(entry, ActorScoreTotal)
        for part in entry.parts
    ]
    parts = exact_sum_parts([*run.parts, *terms])
    return None if parts is None else replace(run, parts=parts)
