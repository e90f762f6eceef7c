"""Ways in which a watch can miss a change or go back. Each removes one rule of its design."""

from unittest.mock import patch

from msgspec.structs import replace

from dynamo.features.watches.api import followed_keys
from dynamo.features.watches.api.followed_keys import KeyFollower
from dynamo.features.watches.api.topics import WatchTopics
from dynamo.features.watches.http import handlers as watches
from dynamo.features.watches.messages import ChangeReport
from dynamo.features.watches.node.hint_search import HintSearch
from dynamo.features.watches.node.reporter import ChangeReporter
from dynamo.features.watches.node.subscriber import ChangeSubscriber
from dynamo.features.watches.rules import key_states
from dynamo.features.watches.rules.interests import Interest
from dynamo.features.watches.rules.key_states import KeyProgress
from dynamo.features.watches.rules.pending_changes import PendingChanges
from tests.planted.replacing import replaced


def does_not_report_hints():
    return patch.object(ChangeReporter, "_on_hint_stored", lambda _reporter, _key, _state: None)


def does_not_repeat_lost_reports():
    def wrong(confirm):
        return lambda changes, _sequence: confirm(changes, changes.sequence)

    return replaced(PendingChanges, "confirm", wrong)


def ignores_the_gap_after_registration():
    return _without_gaps(in_known_session=True)


def ignores_the_gap_after_a_restart():
    return _without_gaps(in_known_session=False)


def _without_gaps(*, in_known_session):
    def wrong(on_updated):
        def without_gap(subscriber, source, sent, started, *reply):
            started = [] if source.is_known == in_known_session else started
            on_updated(subscriber, source, sent, started, *reply)

        return without_gap

    return replaced(ChangeSubscriber, "_on_updated", wrong)


def ignores_the_gap_after_an_overflow():
    def wrong(on_polled):
        def without_gap(subscriber, source, sent_s, node, reply):
            if isinstance(reply, ChangeReport):
                reply = replace(reply, has_gap=False)
            on_polled(subscriber, source, sent_s, node, reply)

        return without_gap

    return replaced(ChangeSubscriber, "_on_polled", wrong)


def reads_only_once_after_a_gap():
    return _with_arguments(ChangeSubscriber, "_report_gap", has_hidden_hints=False)


def reports_hints_only_once():
    return patch.object(ChangeReporter, "_report_hints_again", lambda _reporter: None)


def does_not_search_hints():
    return patch.object(HintSearch, "request", lambda _search, _prefix: None)


def does_not_restart_scopes():
    def wrong(on_update):
        def without_restart(reporter, update, incoming):
            ended = [scope for scope in update.ended if scope not in update.started]
            on_update(reporter, replace(update, ended=ended), incoming)

        return without_restart

    return replaced(ChangeReporter, "_on_update", wrong)


def follows_the_whole_scope():
    return patch.object(Interest, "is_within_bounds", lambda _interest, _key: True)


def excludes_the_end_of_a_range():
    def wrong(range_interest):
        def without_end(*arguments, **bounds):
            interest = range_interest(*arguments, **bounds)
            return interest._replace(stop=interest.stop[:-1])

        return without_end

    return replaced(watches, "range_interest", wrong)


def shows_older_states():
    return _with_arguments(followed_keys, "choose_showing", is_confirmed=True)


def forgets_deleted_keys_without_confirmation():
    return _with_arguments(KeyFollower, "_plan_next_read", is_confirmed=True)


def _with_arguments(owner, name, **fixed):
    def wrong(right):
        return lambda *arguments, **options: right(*arguments, **options | fixed)

    return replaced(owner, name, wrong)


def never_reads_all_primaries():
    return patch.object(KeyProgress, "needs_all_primaries", False)


def ignores_returning_peers():
    return patch.object(WatchTopics, "check_unsettled", lambda _topics: None)


def has_no_expiry_timer():
    return patch.object(followed_keys, "_next_expiry_ms", lambda _view: None)


def ignores_jumps_of_the_time():
    return patch.object(KeyFollower, "follow_cluster_time", lambda _follower: None)


def does_not_confirm_stand_ins():
    return patch.object(key_states, "_is_first_from_primaries", lambda _last, _found: False)


def counts_deleted_keys():
    def wrong(on_read):
        return lambda topics, key, _exists: on_read(topics, key, True)

    return replaced(WatchTopics, "_on_read", wrong)


def keeps_all_deleted_keys():
    return patch.object(WatchTopics, "_limit_deleted_keys", lambda _topics: None)


def retries_while_a_primary_is_down():
    return patch.object(KeyFollower, "_reaches_all_primaries", lambda _follower, _key: True)


def never_backs_off():
    return patch.object(key_states, "BACKOFF_FACTOR", 1)


def fetches_large_values():
    return patch.object(KeyFollower, "_may_fetch_large_value", lambda *_arguments: False)


def ignores_flushes_and_properties():
    return patch.object(WatchTopics, "check_buckets", lambda _topics, _buckets: None)
