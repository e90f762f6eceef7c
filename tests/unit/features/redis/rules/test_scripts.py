"""Claims made by scripts, and how concurrent claims are resolved."""

from functools import partial

import pytest

from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.join import content_of, decoded_siblings_of
from dynamo.core.datatypes.operations import Add, AddInteger, Script, SetText, Touch, Update
from dynamo.core.datatypes.updates import CLAIMED_MS, SETTLED_MS, UpdateContext, state_after_update
from dynamo.core.users.permissions import Permission
from dynamo.core.versioning.siblings import EMPTY
from dynamo.features.redis.lua.sandbox import Sandbox
from dynamo.features.redis.rules.scripts import run_script

SWAP = b"""if (redis.call('get', 'k') or '') ~= ARGV[1] then return 0 end
    return ARGV[2] and redis.call('set', 'k', ARGV[2]) or redis.call('del', 'k')"""


def update(state, actor, operation, read_at_ms, now_ms=None):
    def run(*arguments):
        return run_script(Sandbox(), *arguments)

    moment = UpdateContext(now_ms or read_at_ms, read_at_ms, 0, 3)
    return state_after_update(state, actor * 8, 0, Update((operation,)), moment, 2**20, run)


def swap(*arguments):
    return Script(SWAP, (b"k",), arguments, tuple(Permission))


def shown(*states):
    return content_of(decoded_siblings_of(states[0].merge(states[1])), 0).value


def test_unconfirmed_lock_cannot_be_released_by_competing_script():
    winner, loser = update(EMPTY, b"a", swap(b"", b"A"), 1), update(EMPTY, b"b", swap(b"", b"B"), 2)
    assert shown(winner.state, loser.state) == b"B"
    both = winner.state.merge(loser.state)
    release = update(both, b"b", swap(b"B"), 3)
    assert release.results[0].packed.startswith(b"-TRYAGAIN")
    assert shown(release.state, update(winner.state, b"a", winner.confirm, 4).state) == b"A"

    too_late_ms = loser.due_ms + SETTLED_MS
    assert winner.due_ms == 1 + CLAIMED_MS
    assert update(both, b"b", swap(b"B"), too_late_ms).results[0].packed == b":1\r\n"


def test_delayed_competing_script_does_not_override_later_update():
    winner = update(EMPTY, b"a", swap(b"", b"A"), 10)
    confirmed = update(winner.state, b"a", winner.confirm, 11).state
    pending = update(confirmed, b"a", swap(b"A", b"A2"), 20).state
    assert shown(pending, update(EMPTY, b"b", swap(b"", b"B"), 9, now_ms=30).state) == b"A2"


def script(*commands):
    calls = (", ".join(f"'{word}'" for word in command.split()) for command in commands)
    source = " ".join(f"redis.call({call})" for call in calls)
    return Script(source.encode(), (b"k",), (), tuple(Permission))


@pytest.mark.parametrize(
    ("commands", "has_decided"),
    [
        (("incr k", "pttl k", "pexpire k 100"), False),
        (("zincrby k 1 a", "zincrby k 1 b", "expire k 5"), False),
        (("set k 1", "get k"), False),
        (("get k", "incr k"), True),
        (("expire k 5", "get k", "incr k"), True),
        (("incr k", "get k", "set k 0"), True),
        (("zincrby k 1 a", "zadd k 5 b"), True),
        (("zincrby k 1 a", "zadd k gt incr 5 b"), True),
    ],
)
def test_script_write_needs_confirmation_unless_it_only_updates_counters(commands, has_decided):
    assert update(EMPTY, b"a", script(*commands), 10).has_won == has_decided


@pytest.mark.parametrize(
    ("first", "undone", "last", "kept"),
    [
        (SetText(b"5"), "set k new", AddInteger(Kind.STRING, 1), b"6"),
        (Add(Kind.SET, (b"x", b"y")), "srem k x", Add(Kind.SET, (b"z",)), [b"x", b"y", b"z"]),
    ],
)
def test_failed_script_keeps_expired_data(first, undone, last, kept):
    expired = update(update(EMPTY, b"a", first, 10).state, b"a", Touch(100), 20).state
    extended = update(expired, b"b", Touch(9000), 50).state
    failing = script(undone, "incrby k no-number")
    moment, run = UpdateContext(200, 200, 0, 3), partial(run_script, Sandbox())
    after = state_after_update(expired, b"a" * 8, 5, Update((failing, last)), moment, 2**20, run)
    assert shown(after.state, extended) == kept
