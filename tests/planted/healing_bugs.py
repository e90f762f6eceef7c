"""Ways in which a read can miss the hints of its key."""

from collections import defaultdict
from unittest.mock import patch

from dynamo.core.hints.announced_keys import AnnouncedKeys
from dynamo.node.repair import hint_announcer
from dynamo.node.repair.awaited_hints import AwaitedHints
from dynamo.node.repair.hint_announcer import HintAnnouncer
from tests.planted.replacing import replaced


def does_not_repeat_announcements():
    informed_replicas = defaultdict(set)

    def wrong(update):
        def update_unless_forgotten(announcer, replica, filters):
            announcement = announcer._announcements.get(replica)
            if announcement and announcement.is_confirmed:
                informed_replicas[announcer].add(replica)
            elif replica in informed_replicas[announcer]:
                return
            update(announcer, replica, filters)

        return update_unless_forgotten

    return replaced(HintAnnouncer, "_update", wrong)


def does_not_announce_later_hints():
    def wrong(renew):
        return lambda announced, _positions, now_s: renew(announced, [], now_s)

    return replaced(AnnouncedKeys, "renew", wrong)


def does_not_announce_moved_partitions():
    return patch.object(hint_announcer, "replicas_that_await", lambda target, *_: {target})


def waits_only_for_the_coordinators_copy():
    return patch.object(AwaitedHints, "delay_read", lambda *_: False)
