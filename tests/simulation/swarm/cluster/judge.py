"""Judges the requests of one client key by key, whether a key travels alone or in a bulk request.

A `begin_` method enters the request for a key into the history, and returns what to send and what
to call with the answer.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Generic, NamedTuple, TypeVar

from chaos.checkers.recordings.values import make_incompressible_text
from chaos.simulation.process import ProcessDied
from chaos.simulation.world import World
from dynamo.api.bulk import ObjectDelete, ObjectPut
from dynamo.api.objects import DeleteResult, PutResult
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.encoding.compression import BODY_BYTES_MIN
from dynamo.core.ids import NodeId
from dynamo.core.objects.views import ObjectView
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import Siblings
from dynamo.errors import BadRequest, DynamoError
from tests.simulation.support.asking import Listeners, Seen, key_of, seen_in
from tests.simulation.support.checks import Outcome, Violation
from tests.simulation.swarm.cluster.acknowledged import (
    check_copies,
    check_piles,
    primaries_anywhere,
    replaced_by_next,
)
from tests.simulation.swarm.cluster.history import Due, History

T = TypeVar("T")
Item = TypeVar("Item")

Failure = DynamoError | ProcessDied | TimeoutError


class Terms(NamedTuple):
    """What a client asks for in one request, and what it is promised.

    Attributes:
        conflicts: how they are treated.
        keeps_all: no write replaces what its client did not see.
        read, write: what a read and a write need.
        to_read, to_write, to_delete: the options that ask for this.
    """

    conflicts: Conflicts
    keeps_all: bool
    read: ReadQuorum
    write: WriteQuorum
    to_read: RequestOptions = NO_OPTIONS
    to_write: RequestOptions = NO_OPTIONS
    to_delete: RequestOptions = NO_OPTIONS


class Begun(NamedTuple, Generic[Item, T]):
    """What is asked for one key, and what judges its answer."""

    item: Item
    end: Callable[[T | Failure], None]


class Judge:
    """Keeps the history of one client.

    Attributes:
        seen: by key, what the client was last shown.
    """

    def __init__(self, world: World, name: str, history: History) -> None:
        self.seen: dict[str, Seen] = {}
        self._world = world
        self._name = name
        self._history = history
        self._writes = 0

    def begin_get(self, node: NodeId, key: str, terms: Terms) -> Begun[bytes, ObjectView]:
        what = f"get {key} at {node} r={terms.read.r}"
        due, served = self._history.due(key, terms.read), self._begin("get", node, terms.read)

        def end(view: ObjectView | Failure) -> None:
            served(view)
            if not isinstance(view, ObjectView):
                self.note(f"{what}: {view!r}")
                return
            self._show(key, view.state)
            self.note(f"{what}: {sorted(self.seen[key].values)}")
            self._check_shown(key, self.seen[key].values, due, terms)

        return Begun(key_of(key).key, end)

    def begin_put(
        self, node: NodeId, key: str, seen: Seen | None, terms: Terms, size_bytes: int
    ) -> Begun[ObjectPut, PutResult]:
        self._writes += 1
        text = f"{self._name}.{self._writes}"
        saw = seen.values if seen else frozenset[str]()
        quorum = terms.write
        stamp_ms = self._world.node(node).wall_ms()
        number = self._history.invoke(key, text, saw, stamp_ms=stamp_ms)
        what = f"put {text} to {key} at {node} w={quorum.w} over {sorted(saw)}"
        self.note(what)
        # Large values must fill messages, and every third of the others is stored compressed.
        filler = "\0" + make_incompressible_text(size_bytes) if size_bytes else ""
        body = (text + filler[: max(size_bytes - len(text), 0)]).encode()
        body = body.ljust(0 if self._writes % 3 else BODY_BYTES_MIN)
        replaced = frozenset[str]()
        if seen is None and terms.conflicts is not Conflicts.SIBLINGS:
            replaced = replaced_by_next(self._world, key, quorum, node)
        before = primaries_anywhere(self._world, key, quorum.n)
        served = self._begin("put", node, terms.read, quorum)  # one with a condition reads

        def end(stored: PutResult | Failure) -> None:
            served(stored)
            self._history.ended(number, self._outcome(what, stored), quorum)
            if not isinstance(stored, PutResult):
                return
            self.note(f"{what}: {Outcome.ACKNOWLEDGED.value}")
            self._check_acknowledged(number, terms, node, before)
            if replaced and (
                wrong := check_piles(self._world, self._history.write(number), replaced)
            ):
                self.violated("piles", key, wrong)
            if stored.view is not None:
                self._show(key, stored.view.state)

        value = Value(body=body, modified_at_ms=stamp_ms)
        return Begun(ObjectPut(key_of(key).key, value, seen.context if seen else None), end)

    def begin_delete(
        self, node: NodeId, key: str, seen: Seen | None, terms: Terms, listeners: Listeners
    ) -> Begun[ObjectDelete, DeleteResult]:
        """Adds to `listeners` what must be shown the node's read of the key."""
        self._writes += 1
        name, history = f"{self._name}.{self._writes}x", self._history
        read, write = replace(terms.read, sloppy=terms.write.sloppy), terms.write
        what = f"delete {name} of {key} at {node} r={read.r} w={write.w}"
        due = history.due(key, read)
        numbers: list[int] = []

        def covers(values: frozenset[str]) -> None:
            self.note(f"{what} over {sorted(values)}")
            stamp_ms = self._world.node(node).wall_ms()
            numbers.append(history.invoke(key, name, values, stamp_ms=stamp_ms, deletes=True))

        def overhear(state: Siblings) -> None:
            values = seen_in(state).values
            history.show(key, values)
            self._check_shown(key, values, due, terms._replace(read=read))
            covers(values)

        listeners[key_of(key)] = overhear
        if seen is not None:
            covers(seen.values)
        before = primaries_anywhere(self._world, key, write.n)
        served = self._begin("delete", node, read, write)

        def end(deleted: DeleteResult | Failure) -> None:
            served(deleted)
            outcome = self._outcome(what, deleted)
            if not numbers:
                return  # Its read failed, or is still under way: nothing was written on its behalf.
            if isinstance(deleted, DeleteResult):
                self.note(
                    f"{what}: {outcome.value}{'' if deleted.was_there else ', nothing was there'}"
                )
                if deleted.is_precautionary:
                    by_clock = terms.conflicts in (Conflicts.LATEST, Conflicts.LAST_WRITE_WINS)
                    history.ended_with_precaution(numbers[0], wins_by_clock=by_clock)
                    return
                # Otherwise, a delete that found nothing wrote nothing, as if it had failed.
                outcome = outcome if deleted.was_there else Outcome.FAILED
            history.ended(numbers[0], outcome, write)
            if outcome is Outcome.ACKNOWLEDGED:
                self._check_acknowledged(numbers[0], terms, node, before)

        return Begun(ObjectDelete(key_of(key).key, seen.context if seen else None), end)

    def _begin(
        self, kind: str, node: NodeId, *quorums: ReadQuorum | WriteQuorum
    ) -> Callable[[object], None]:
        """What tells the world's `Service` how a request has ended. A refusal is an answer."""
        began_s, spare = self._world.loop.time(), min(one.n - one.required_acks for one in quorums)
        needs_every_disk = kind != "get" and quorums[-1].required_acks == quorums[-1].n

        def served(answer: object) -> None:
            has_failed = isinstance(answer, Failure) and not isinstance(answer, BadRequest)
            failure, service = has_failed and repr(answer), self._world.service
            if service.disks_keep_up or not needs_every_disk:
                service.note(kind, node, began_s, failure, spare=spare, needs_space=kind != "get")

        return served

    def _outcome(self, what: str, answer: object) -> Outcome:
        """How a write ended."""
        if not isinstance(answer, Failure):
            return Outcome.ACKNOWLEDGED
        outcome = Outcome.UNKNOWN
        if isinstance(answer, DynamoError):
            outcome = Outcome.FAILED if answer.definite else Outcome.UNKNOWN
            self._history.refusals[type(answer).__name__] += 1
        self.note(f"{what}: {outcome.value} {answer!r}")
        return outcome

    def _check_shown(self, key: str, values: frozenset[str], due: Due, terms: Terms) -> None:
        """A read with a strict quorum tells of all that was acknowledged with one before."""
        history, quorum = self._history, terms.read
        if stale := due.gone & values:
            self.violated("stale", key, f"a read with {quorum} still shows {sorted(stale)}")
        missing = due.there - history.up_to(values)
        if missing and (missing := missing - history.deleted(key)):
            if not terms.keeps_all:
                missing = {value for value in missing if not history.replaceable(key, value)}
            if missing:
                self.violated("stale", key, f"a read with {quorum} did not show {sorted(missing)}")

    def _check_acknowledged(
        self, number: int, terms: Terms, node: NodeId, before: set[NodeId]
    ) -> None:
        write = self._history.write(number)
        wrong = check_copies(
            self._world,
            self._history,
            write,
            terms.write,
            node,
            keeps_all=terms.keeps_all,
            primaries_before=before,
        )
        if wrong:
            self.violated("copies", write.key, wrong)

    def _show(self, key: str, state: Siblings) -> None:
        seen = self.seen[key] = seen_in(state)
        self._history.show(key, seen.values)

    def violated(self, rule: str, key: str, text: str) -> None:
        self._history.violations.append(Violation(rule=rule, key=key, text=text))
        self.note(f"{rule}: {text}")

    def note(self, text: str) -> None:
        self._world.trace.note_readable_event(f"{self._name} {text}")
