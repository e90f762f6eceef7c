"""A watch does not claim to have caught up while it still has to read some keys."""

import json

import pytest

from dynamo.client.watches import unread
from dynamo.client.watches.events import WatchEvent
from dynamo.client.watches.reported import ReportedStates
from dynamo.core.bulk.bulk import BulkSibling
from dynamo.core.encoding.codec import encode_context
from dynamo.core.ids import ACTOR_BYTES


def test_watch_is_synced_only_once_each_large_key_has_a_result_or_an_error():
    reported = ReportedStates(is_range=True)
    for key in ("read", "failed"):
        reported.on_event(WatchEvent(key=key, too_large=True))
    reported.on_event(WatchEvent(synced=True))
    assert not reported.is_synced
    reported.needed_reads[b"read"].has_result = True
    assert not reported.is_synced
    reported.key_errors[b"failed"] = "no response"
    assert reported.is_synced


@pytest.mark.parametrize(
    ("context", "is_deleted"),
    [(None, False), (encode_context({}), False), (encode_context({bytes(ACTOR_BYTES): 2}), True)],
    ids=["no context", "a missing key's context", "a tombstone's context"],
)
def test_stand_ins_prove_a_delete_only_with_a_tombstone(context, is_deleted):
    reported = ReportedStates(is_range=False)
    assert reported.on_event(WatchEvent(key="k", values=[BulkSibling(value="v")]))
    reported.on_disconnected()
    state = reported.on_event(WatchEvent(key="k", values=[], context=context, primaries=0))
    assert (state is not None) == is_deleted
    assert (b"k" in reported.needed_reads) != is_deleted


@pytest.mark.parametrize("allow_partial", [False, True])
def test_key_that_stand_ins_do_not_know_is_reported_only_on_request(allow_partial):
    reported = ReportedStates(is_range=False, allow_partial=allow_partial)
    state = reported.on_event(WatchEvent(key="k", values=[], primaries=0))
    assert (state is not None) == allow_partial
    assert (b"k" in reported.needed_reads) != allow_partial


@pytest.mark.parametrize("is_range", [False, True])
@pytest.mark.parametrize("values", [[], [BulkSibling(value="new")]], ids=["deleted", "changed"])
def test_state_from_stand_ins_is_reported_again_once_a_primary_confirms_it(values, is_range):
    reported = ReportedStates(is_range=is_range, allow_partial=True)
    reported.on_event(WatchEvent(key="k", values=[BulkSibling(value="old")]))
    states = [
        reported.on_event(WatchEvent(key="k", values=values, primaries=primaries))
        for primaries in (0, 0, None, None, 0)
    ]
    reached = [None if state is None else state.reached_primary for state in states]
    assert reached == [False, None, True, None, None]


def unread_after(*events):
    waiting = unread.UnreadEvents(is_reconnect=False)
    waiting.feed(b"".join(json.dumps(event).encode() + b"\n" for event in events))
    return waiting


def state(key, value):
    return {"key": key, "values": [{"value": value}]}


def test_later_state_takes_the_place_of_an_unread_one():
    events = [state("a", "1"), state("b", "1"), {"synced": True}, state("a", "2")]
    waiting = unread_after(*events, {"unreachable": ["n2"]})
    status, first, second, synced = iter(waiting.take, None)
    assert status.unreachable == ("n2",)
    assert (first.key, first.values[0].value, second.key, synced.synced) == ("a", "2", "b", True)


def test_unread_states_are_bounded_in_bytes(monkeypatch):
    monkeypatch.setattr(unread, "STATES_BYTES_MAX", 25_000)
    monkeypatch.setattr(unread, "BYTES_MAX", 50_000)
    waiting = unread_after(*(state(key, "x" * 10_000) for key in "abcd"))
    assert not waiting.is_full
    assert [event.too_large for event in iter(waiting.take, None)] == [False, False, True, True]
    assert unread_after(*(state(str(number), "x") for number in range(100))).is_full
