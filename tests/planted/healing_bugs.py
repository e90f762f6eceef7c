"""Ways in which a read or a listing can miss hints, or wait too long for them."""

from collections import defaultdict
from unittest.mock import AsyncMock, patch

from dynamo.core.hints.announced_keys import AnnouncedKeys
from dynamo.core.hints.held_keys import HeldKeys
from dynamo.node.repair import hint_announcer
from dynamo.node.repair.awaited_hints import AwaitedHints
from dynamo.node.repair.hint_announcer import HintAnnouncer
from dynamo.node.repair.hint_finder import HintFinder
from dynamo.node.repair.hint_holders import HintHolders
from dynamo.node.streaming.older_hints import OlderHints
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


def trusts_probes_alone():
    return patch.object(HintHolders, "_is_overdue", lambda *_: False)


def gives_every_read_the_grace_period():
    return _with_grace(1.0)


def gives_holders_no_grace_period():
    return _with_grace(0.0)


def _with_grace(grace_s):
    def wrong(wait):
        return lambda hints, holders, limit_s, _, *rest: wait(
            hints, holders, limit_s, grace_s, *rest
        )

    return replaced(AwaitedHints, "wait", wrong)


def lists_despite_pending_hints():
    return replaced(HeldKeys, "targets_with_prefix", lambda _: lambda _held, _prefix: [])


def raises_n_val_despite_older_hints():
    return patch.object(OlderHints, "check_delivered", AsyncMock())


def forgets_delivered_hints():
    return replaced(HintFinder, "_on_cleared", lambda _: lambda _finder: None)
