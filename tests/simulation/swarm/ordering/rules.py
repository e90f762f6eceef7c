"""Invariants for the history of one key, checked against the replies and the true time.

linearizable  A single order of the commands explains every reply. An acknowledged command takes
              effect between its request and its reply. A command with an unknown outcome takes
              effect at any later time, or never. A value expires once, at the time set by its TTL.
              A flush, a rename and a restore also take effect at a single point. A later DEL or
              flush can rule out an unknown outcome. A pipelined command follows the previous
              command, if that command was acknowledged.
fresh         With `linearizable_reads` set to false, a GET returns the result of such an order that
              includes all commands acknowledged before the GET began. Each GET may use a different
              order, so one GET may return an unacknowledged write, and the next the older value.

While a database merges concurrent updates instead of ordering them, only these invariants hold:

lost          Only a concurrent or later SET replaces an acknowledged write.
definite      A rejected write has no effect, and no write takes effect twice.
winners       At most one SET NX succeeds.

The check uses the lab's linearizability search, with the model in `operations.py`.
"""

import math
from contextlib import suppress
from dataclasses import replace
from functools import partial

from chaos.checkers.linearizability.order_search import OrderSearch
from tests.simulation.support.checks import Outcome

STEPS_MAX = 200_000


class SearchTooLong(Exception):
    """Too many commands overlap, or have unknown outcomes."""


def broken_in_order(history, first, error_s, evicts_from_s=math.inf):
    """Each rule of a strict database that is broken, with the evidence.

    Args:
        history: the invocations, as they began.
        first: the value before them, which has no TTL.
        error_s: how wrong the cluster's time may be.
        evicts_from_s: from then on the value may vanish at any time.

    Raises:
        SearchTooLong: there is no verdict.
    """
    explains = partial(has_order, first=first, error_s=error_s, evicts_from_s=evicts_from_s)
    ordered = [one for one in history if not one.is_plain_read]
    if not explains(ordered):
        ends_s = sorted(one.ended_s for one in ordered)
        prefixes = (_as_known(ordered, at_s, at_s) for at_s in ends_s)
        with suppress(SearchTooLong):
            ordered = next(some for some in prefixes if not explains(some))
        yield "linearizable", _listed(f"from {first}, no order explains", ordered)
        return
    for read in history:
        if (
            read.is_plain_read
            and read.is_acknowledged
            and not explains(known := up_to(read, history))
        ):
            rule = "asleep" if read.kind == "timeout" else "fresh"
            yield rule, _listed(f"from {first}, no order explains the last of", known)
            return


def up_to(read, history):
    """What must have an order if a plain read is right."""
    ordered = [one for one in history if not one.is_plain_read]
    return [*_as_known(ordered, read.began_s, read.ended_s), read]


def broken_in_merging(history, last):
    """The same for a key that had only increments and SETs, or only SET NX, and ended as `last`."""
    writes = [one for one in history if one.bit and one.outcome is not Outcome.FAILED]
    done = [one for one in writes if one.is_acknowledged and one.reply is not None]
    sets, shown = [one for one in writes if one.kind == "set"], last or 0

    def is_replaced(write):
        is_set = any(one.bit & shown for one in sets)
        return is_set and any(one is not write and one.ended_s >= write.began_s for one in sets)

    if lost := [one.bit for one in done if not one.bit & shown and not is_replaced(one)]:
        yield "lost", _listed(f"{last} lacks {lost} of", history)
    if shown & ~sum(one.bit for one in writes):
        yield "definite", _listed(f"{last} is no sum of", history)
    if sum(one.kind == "nx" for one in done) > 1:
        yield "winners", _listed("several have won", history)


def _listed(heading, history):
    return "\n    ".join([heading, *map(str, history)])


def _as_known(history, ended_by_s, began_by_s):
    """Those that had begun by one time, with only the acknowledgements that had come by another."""
    return [
        replace(one, outcome=Outcome.UNKNOWN, ended_s=math.inf)
        if one.is_acknowledged and one.ended_s > ended_by_s
        else one
        for one in history
        if one.began_s <= began_by_s
    ]


def has_order(history, first, error_s, evicts_from_s):
    """Whether one order explains all replies. Arguments and errors as for `broken_in_order`."""
    found = _KeySearch(history, first, error_s, evicts_from_s).run(STEPS_MAX)
    if found is None:
        raise SearchTooLong
    return found.complete


class _KeySearch(OrderSearch):
    """The state is the value, and the invocation whose TTL it has."""

    def __init__(self, history, first, error_s, evicts_from_s):
        unknown = [one for one in history if one.outcome is Outcome.UNKNOWN and not one.is_read]
        certain = [one for one in history if one.is_acknowledged]
        super().__init__(certain + unknown, (first, None), lambda one: (one.began_s, one.ended_s))
        self._error_s, self._evicts_from_s = error_s, evicts_from_s
        bits = {one: 1 << number for number, one in enumerate(certain)}
        self._needs = {one: bits.get(one.follows, 0) for one in certain + unknown}
        # A plain SET needs no coordinator, so it can outlast a DEL, with all that has built on it.
        sets = {
            one: 1 << number
            for number, one in enumerate(unknown, len(certain))
            if one.kind in ("set", "setex")
        }
        self._may_build_on = {
            one: sum(bit for plain, bit in sets.items() if plain.began_s <= one.failed_s)
            for one in unknown
            if one.kind != "flush"
        }
        self._ruled_out_by = {
            one: sum(
                1 << number
                for number, later in enumerate(certain)
                if later.began_s > one.failed_s
                and later.kind == ("flush" if one.kind == "flush" else "del")
            )
            for one in unknown
            if one not in sets
        }

    def _is_ruled_out(self, one):
        is_late = self.placed & self._ruled_out_by.get(one, 0)
        return is_late and not self.placed & self._may_build_on.get(one, 0)

    def possible_moves(self, state, ready):
        (value, expiring), pipelines = state, set()
        ready.sort(key=lambda number: self.calls[number].ended_s)
        vanishes_from_s, expired_by_s = self._evicts_from_s, math.inf
        if expiring:
            vanishes_from_s = min(
                vanishes_from_s, expiring.began_s + expiring.ttl_s - self._error_s
            )
            expired_by_s = expiring.ended_s + expiring.ttl_s + self._error_s
        for number in ready:
            one = self.calls[number]
            if one.began_s > expired_by_s or self._is_ruled_out(one):
                continue
            if self._needs[one] & ~self.placed:
                continue
            if one.pipeline and (one.pipeline, one.outcome) in pipelines:
                continue
            pipelines.add((one.pipeline, one.outcome))
            for new, new_expiring, reply in one.applied_to(value, expiring):
                if reply == one.reply if one.is_acknowledged else (new, new_expiring) != state:
                    yield [number], (new, new_expiring)
        if value is not None and vanishes_from_s <= self.calls[ready[0]].ended_s:
            yield [], (None, None)
