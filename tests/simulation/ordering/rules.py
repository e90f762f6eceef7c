"""The rules for the history of one key, by what its clients were told and by the true time.

linearizable  One order of the commands explains every reply. An acknowledged command has its place
              between its request and its reply; one with an unknown outcome at any later time, or
              nowhere. A value expires once, and when its TTL says so.
fresh         A plain GET shows what such an order gives after all commands that were acknowledged
              before it began. Each GET may have an order of its own, so it may show a write that
              is not acknowledged, and the next GET the older value.

While a database merges, only these hold:

lost          Only a SET that is concurrent or later replaces an acknowledged write.
definite      No refused write has an effect, and none has two.
winners       At most one SET NX succeeds.

The search is Wing and Gong's ("Testing and Verifying Concurrent Objects", 1993), with a memory of
what was tried. That of the lab relies on shortcuts that only hold for reads and assignments.
"""

import math
from dataclasses import replace

from tests.simulation.support.checks import Outcome

POSITIONS_MAX = 200_000


class SearchTooLong(Exception):
    """Too many commands overlap, or have unknown outcomes."""


def broken_in_order(history, first, error_s):
    """Each rule of a strict database that is broken, with the evidence.

    Args:
        history: the invocations, as they began.
        first: the value before them, which has no TTL.
        error_s: how wrong the cluster's time may be.

    Raises:
        SearchTooLong: there is no verdict.
    """
    ordered = [one for one in history if not one.is_plain_read]
    if not _has_order(ordered, first, error_s):
        ends_s = sorted(one.ended_s for one in ordered)
        prefixes = (_as_known(ordered, at_s, at_s) for at_s in ends_s)
        shortest = next(some for some in prefixes if not _has_order(some, first, error_s))
        yield "linearizable", _listed(f"from {first}, no order explains", shortest)
        return
    for read in history:
        if read.is_plain_read and read.is_acknowledged:
            known = [*_as_known(ordered, read.began_s, read.ended_s), read]
            if not _has_order(known, first, error_s):
                yield "fresh", _listed(f"from {first}, no order explains the last of", known)
                return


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


def _has_order(history, first, error_s):
    certain = sorted((one for one in history if one.is_acknowledged), key=lambda one: one.ended_s)
    unknown = [one for one in history if one.outcome is Outcome.UNKNOWN and not one.is_read]
    tried = set()

    def search(left, optional, value, expiring):
        if not left:
            return True
        if (position := (left, optional, value, expiring)) in tried:
            return False
        tried.add(position)
        if len(tried) > POSITIONS_MAX:
            raise SearchTooLong
        next_by_s, expired_by_s = left[0].ended_s, math.inf
        if expiring:
            expired_by_s = expiring.ended_s + expiring.ttl_s + error_s
        for one in (*left, *optional):
            if one.began_s > next_by_s or one.began_s > expired_by_s:
                continue
            *after, reply = one.applied_to(value, expiring)
            if not one.is_acknowledged:
                if after != [value, expiring] and search(left, _without(optional, one), *after):
                    return True
            elif reply == one.reply and search(_without(left, one), optional, *after):
                return True
        may_expire = expiring and expiring.began_s + expiring.ttl_s - error_s <= next_by_s
        return bool(may_expire) and search(left, optional, None, None)

    return search(tuple(certain), tuple(unknown), first, None)


def _without(some, one):
    at = some.index(one)
    return some[:at] + some[at + 1 :]
