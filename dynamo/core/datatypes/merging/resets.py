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

Neither age nor size overrides this rule for keys that are shared between regions: **an update
records a reset for every run of another region that it removes, and only the run's actor may drop a
reset before all regions have confirmed it** (`core/regions/confirmations.py`). An update that would
leave a large collection with more than `UNCONFIRMED_MAX` unconfirmed resets is refused instead.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from itertools import islice, starmap
from operator import is_
from typing import Final, TypeAlias, cast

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
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.ids import Actor
from dynamo.core.versioning.siblings import Context
from dynamo.errors import BadRequest, NotReady

KEPT_MS: Final = 86_400_000
"""How long a counter reset is kept if no increment follows it.

A day allows for a replica that has missed the reset, and then writes with a sloppy quorum.
"""

LARGE_SPENT_MAX: Final = 500

UNCONFIRMED_MAX: Final = 2000
"""The most resets that removals may leave in a large collection before regions confirm them.

The limit exists because each update and each join of the key processes them all without pausing.
"""

AnyRun: TypeAlias = ActorTotal | ActorScoreTotal
RunId: TypeAlias = tuple[tuple[bytes, ...], Actor, int, type[AnyRun]]
"""Identifies a run (one actor's increments): the path of its node, its dot, and its class."""

_SCAN_STEPS: Final = 5
_SCAN_MEMBERS: Final = 32
_REBASED_MEMBERS: Final = 10_000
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
        self._versions = versions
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
            is_joined = len(joined) == len(version.incarnations) and all(
                map(is_, joined, version.incarnations)
            )
            runs = self._runs if is_joined else actor_totals_in(version.incarnations, names)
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
        *,
        is_cancelled: bool,
    ) -> tuple[list[CounterReset], list[CounterReset]]:
        """The counter resets to store, as two lists.

        The first list has the resets that must be stored: those of counter totals that were
        incremented since their reset, and those that other regions have not confirmed. The second
        list may be left out to save space.

        Args:
            left: the incarnations as the update has left them.
            stored: the incarnations that the update stores; a subset of `left`.
            actor: the actor that applies the update.
            update_context: the update's time and rules.
            is_cancelled: the update is a winning delete, which discards concurrent increments.

        Raises:
            BadRequest: the update alone removes more than `UNCONFIRMED_MAX` totals of other regions
                from a large collection.
            NotReady: it exceeds that limit together with earlier, unconfirmed resets.
        """
        confirmed_ms = update_context.confirmed_ms
        is_shared = confirmed_ms != NEVER_MS
        remote = self._remote_actors(update_context) if is_shared and not is_cancelled else set()
        for incarnation in self._large:
            # Once an expiry is final, concurrent increments have expired too.
            is_settled = incarnation.expiry_ms <= update_context.settled_ms
            for runs in _removed_runs(incarnation, left, set() if is_settled else remote):
                self._runs |= runs
        if not (self._runs or self._resets):
            return [], []
        resets = dict(self._resets)
        complete = set(self._complete)
        is_large = any(is_chunked(incarnation.root) for incarnation in left)
        names = _names_of(self._runs) if is_large else []
        unchanged = actor_totals_in(left, names)
        going_on = actor_totals_in(stored, names)
        added = 0
        for name, run in self._runs.items():
            if name not in unchanged and (whole := _moved(run, resets.pop(name, None), None)):
                resets[name] = CounterReset(name[0], whole, update_context.now_ms)
                complete.add(name)
                if run.actor in remote:
                    added += 1
        unconfirmed: list[CounterReset] = []
        spent: list[CounterReset] = []
        for name, reset in resets.items():
            if name not in complete or name in going_on or reset.run.actor == actor:
                continue
            if reset.at_ms > confirmed_ms and (name in self._resets or reset.run.actor in remote):
                unconfirmed.append(reset)
            elif not is_reset_droppable(reset, update_context.settled_ms, confirmed_ms):
                spent.append(reset)
        if self._large and added and len(unconfirmed) > UNCONFIRMED_MAX:
            is_live = any(update_context.now_ms < large.expiry_ms for large in self._large)
            raise _too_many_unconfirmed(is_permanent=is_live and added > UNCONFIRMED_MAX)
        # A key that was large may be small now, and still hold the resets of all its old members.
        workspace = update_context.workspace
        if is_large or (is_shared and workspace is not None and not workspace.refusal):
            surplus = max(len(unconfirmed) + len(spent) - LARGE_SPENT_MAX, 0)
            spent = sorted(spent, key=lambda reset: reset.at_ms)[surplus:]
        # Refresh the time of resets whose totals are still in use, so that only unused ones age.
        now_ms = update_context.now_ms
        needed = [
            replace(reset, at_ms=now_ms) for name, reset in resets.items() if name in going_on
        ]
        return needed + unconfirmed, spent

    def _remote_actors(self, update_context: UpdateContext) -> set[Actor]:
        """The key's writers, except those that certainly belong to this region."""
        is_own = update_context.is_own or (lambda _actor: False)
        actors = {actor for version in self._versions for actor in version.seen}
        return {actor for actor in actors if not is_own(actor)}


def _too_many_unconfirmed(*, is_permanent: bool) -> BadRequest | NotReady:
    """The error for exceeding `UNCONFIRMED_MAX`. It is permanent if waiting would not help."""
    if is_permanent:
        return BadRequest(
            f"a single update cannot remove more than {UNCONFIRMED_MAX} counters or scores that"
            " other regions have incremented, because concurrent increments would be lost; remove"
            " the members in smaller batches, or give the key a TTL"
        )
    return NotReady(
        f"more than {UNCONFIRMED_MAX} removals from this key would be unconfirmed by other regions,"
        " so concurrent increments could be lost; try again in a minute, and run `dynamo region"
        " status` if this persists"
    )


def is_reset_droppable(reset: CounterReset, settled_ms: int, confirmed_ms: int) -> bool:
    """Whether a counter reset is old enough to drop, provided no increment has followed it."""
    return reset.at_ms + KEPT_MS <= min(settled_ms, confirmed_ms)


def _names_of(runs: Iterable[RunId]) -> list[bytes]:
    """The names of the members that contain these counter totals."""
    return sorted({path[0] for path, *_ in runs if path})


def _part(root: ContentNode, names: Iterable[bytes]) -> ContentNode:
    """`root` itself if it is not chunked; otherwise a node with only the members in `names`."""
    if type(children := root.children) is not ChunkedMembers:
        return root
    # A collection limits how many members one reader may look up, so each lookup uses a new copy.
    found = ((name, children.copy().get(name)) for name in names)
    return ContentNode(root.entries, {name: node for name, node in found if node is not None})


def _removed_runs(
    before: Content, left: Sequence[Content], remote: set[Actor]
) -> list[dict[RunId, AnyRun]]:
    """The counter totals that an update may have removed from a large collection, in groups.

    It finds all totals in the first `LARGE_SPENT_MAX` changed members. In the other members, it
    finds those of the `remote` actors, and stops once there are more than `UNCONFIRMED_MAX`.

    Raises `WorkSliceExceeded`.
    """
    old = before.root.children
    assert type(old) is ChunkedMembers
    after = [
        deep_copy_of(incarnation)
        for incarnation in left
        if is_chunked(incarnation.root) and incarnation.kind is before.kind
    ]
    remaining = [cast(ChunkedMembers, incarnation.root.children) for incarnation in after]
    new = [
        members
        for incarnation, members in zip(after, remaining, strict=True)
        if incarnation.created_at_ms == before.created_at_ms
    ]
    changed = old.members_from(0)
    if new:
        names = map(old.member_name_in, keys_that_differ(old, new))
        changed = ((name, old.copy().get(name) or ContentNode()) for name in names)

    def removed(member: bytes, node: ContentNode) -> dict[RunId, AnyRun]:
        old.workspace.steps += _SCAN_STEPS
        runs = {_id(path, run): run for path, run in _runs(node, (member,))}
        kept = actor_totals_in(after, [member]) if runs and after else {}
        return {name: run for name, run in runs.items() if name not in kept}

    def groups() -> Iterator[dict[RunId, AnyRun]]:
        yield from starmap(removed, islice(changed, LARGE_SPENT_MAX))
        found: set[RunId] = set()
        while remote and len(found) <= UNCONFIRMED_MAX:
            if not (batch := list(starmap(removed, islice(changed, _SCAN_MEMBERS)))):
                return
            group = {
                name: run for runs in batch for name, run in runs.items() if run.actor in remote
            }
            found.update(group)
            yield group

    inputs = [members.trie_roots for members in (old, *remaining)]
    return old.workspace.collect_in_slices((_removed_runs, frozenset(remote)), inputs, groups())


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
    outdated = _names_of(
        name for name, reset in newest.items() if name not in own or own[name].run != reset.run
    )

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
        for at in range(0, len(outdated), _REBASED_MEMBERS):
            part = _part(root, outdated[at : at + _REBASED_MEMBERS])
            for name in part.children:
                del children[name]
            children.update(_map_runs(part, (), rest).children)
            children.flush()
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
