"""Deletes that win: they also end the updates of what they delete that they have not seen.

    eu   SET s a (origin 10)    DEL s (ends origins up to 10)    SET s c (origin 30)
    us                          SET s b (keeps origin 10)

    joined: c, or nothing before c is written

A version's *origin* is the time at which its key was last made from nothing. Every update of an
existing key keeps it, also a SET. A delete that wins ends all origins up to those that it has
found, and all later versions of the key repeat that. A key that is made anew gets a higher origin.
So no clock decides, except for a delete that finds nothing: it ends the origins up to its own time.
"""

from collections.abc import Sequence

from dynamo.core.datatypes.moment import Moment
from dynamo.core.datatypes.versions import Version


def without_ended(versions: Sequence[Version]) -> Sequence[Version]:
    """These versions, with a tombstone for each that a delete has ended."""
    if (ended_ms := max((one.ended_ms for one in versions), default=-1)) < 0:
        return versions
    return [one if min(one.origins_ms) > ended_ms else one._replace(lives=()) for one in versions]


def origins_and_end_ms(
    versions: Sequence[Version], moment: Moment, *, existed: bool, has_deleted: bool
) -> tuple[tuple[int, int], int]:
    """`origins_ms` and `ended_ms` of the version that replaces these.

    Args:
        versions: the siblings that an update has found.
        moment: of the update.
        existed: they showed something.
        has_deleted: the update has deleted the key, and perhaps made it anew.
    """
    ended_ms = max((one.ended_ms for one in versions), default=-1)
    found = [one for one in without_ended(versions) if one.lives]
    if has_deleted and moment.deletes_win:
        origins_ms = [max(one.origins_ms) for one in found]
        ended_ms = max([ended_ms, *origins_ms, -1 if existed else moment.read_at_ms])
    if has_deleted or not (existed and found):
        origin_ms = max(moment.now_ms, ended_ms + 1)
        return (origin_ms, origin_ms), ended_ms
    alive = [one for one in found if moment.read_at_ms < one.lives[-1].end_ms]
    origins_ms = [at_ms for one in alive or found for at_ms in one.origins_ms]
    return (min(origins_ms), max(origins_ms)), ended_ms
