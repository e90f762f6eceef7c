"""Deletes that win: they also end the updates of what they delete that they have not seen.

    eu   SET s a (origin eu1)    DEL s (ends eu1)            SET s c (origin eu3)
    us                           SET s b (keeps origin eu1)

    joined: c, or nothing before c is written

A version's *origin* is the update that last made its key from nothing; there are several if nodes
did that concurrently. Every update of an existing key keeps it, also a SET. A delete that wins ends
the origins that it has found or that its context covers, and all later versions of the key repeat
that. So no clock decides, except for a delete that finds nothing: it ends the origins up to its own
time.
"""

from collections.abc import Iterable, Sequence

from dynamo.core.datatypes.members.chunked import first_dot
from dynamo.core.datatypes.moment import Moment
from dynamo.core.datatypes.versions import Origins, Version
from dynamo.core.expiry import NEVER_MS
from dynamo.core.ids import Actor, Dot
from dynamo.core.siblings import Context, join_contexts


def with_origins(versions: Sequence[Version]) -> list[Version]:
    """These versions with their origins, so that their incarnations may be changed."""
    return [one._replace(origins=_origins_of(one)) if one.incarnations else one for one in versions]


def without_ended(versions: Sequence[Version]) -> Sequence[Version]:
    """These versions, with a tombstone for each that a delete has ended."""
    if (ended := ended_in(versions)) is None:
        return versions
    counters = dict(ended.dots)

    def is_ended(origins: Origins) -> bool:
        is_named = any(counter <= counters.get(actor, 0) for actor, counter in origins.dots)
        return is_named or origins.at_ms <= ended.at_ms

    return [
        one._replace(incarnations=()) if one.incarnations and is_ended(_origins_of(one)) else one
        for one in versions
    ]


def ended_in(versions: Iterable[Version]) -> Origins | None:
    """All that the deletes of these versions have ended."""
    return _highest([one.ended for one in versions if one.ended])


def ending(versions: Sequence[Version], context: Context, until_ms: int) -> Origins | None:
    """What is ended after a delete of these versions and this context, and of all until then."""
    found = [Origins(_origins_of(one).dots, -1) for one in versions if one.incarnations]
    before = [one.ended for one in versions if one.ended]
    return _highest([*before, *found, Origins([*context.items()], until_ms)])


def origins_after(
    versions: Sequence[Version], dot: Dot, moment: Moment, ended: Origins | None, *, is_new: bool
) -> Origins:
    """Those of the version that replaces these. `is_new` says that it has made its key anew."""
    found = [] if is_new else [one for one in without_ended(versions) if one.incarnations]
    if not found:
        return Origins([dot], max(moment.now_ms, ended.at_ms + 1 if ended else 0))
    alive = [one for one in found if moment.read_at_ms < one.incarnations[-1].end_ms]
    all_origins = [*map(_origins_of, alive or found)]
    # An actor's first origin is ended before its others, and its last one ends them.
    dots = sorted({dot for origins in all_origins for dot in origins.dots})
    kept = {*dict(dots).items(), *dict(reversed(dots)).items()}
    return Origins(sorted(kept), min(origins.at_ms for origins in all_origins))


def _origins_of(version: Version) -> Origins:
    """Below level 4, a version's first entry stands for its origin."""
    if version.origins is not None:
        return version.origins
    incarnation = version.incarnations[-1]
    first = [dot] if (dot := first_dot(incarnation.root)) else []
    return Origins(first, min(incarnation.created_at_ms, NEVER_MS))


def _highest(ended: Sequence[Origins]) -> Origins | None:
    counters: Context = dict[Actor, int]()
    for one in ended:
        counters = join_contexts(counters, dict(sorted(one.dots)))
    return Origins(sorted(counters.items()), max(one.at_ms for one in ended)) if ended else None
