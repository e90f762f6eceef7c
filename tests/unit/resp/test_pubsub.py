"""Channels at one node: scripts, grants, limits and slow subscribers."""

import socket

import pytest

from dynamo.core.commands import channels
from dynamo.core.users.changes import UserChange
from dynamo.core.users.permissions import Grant, Permission
from dynamo.errors import BadRequest, LevelTooLow
from dynamo.node.extensions.pubsub import broker, table
from dynamo.resp import mailbox, output
from tests.support.redis_client import CLOSED, HeldUpdates, front_end
from tests.unit.http.nodes import until

PUBLISH, SUBSCRIBE = Permission.PUBLISH, Permission.SUBSCRIBE
ANNOUNCE = "redis.call('set', KEYS[1], 1) return redis.call('publish', 'c', 'm')"
RELAY = "for i = 1, ARGV[2] or 1 do redis.call('publish', ARGV[1], 'm') end"
PONG = [b"pong", b""]
MIB = 2**20


async def log_in(at, talk, name, *grants, **change):
    made = await at.api.users.create(name, UserChange(grant=[*grants], **change))
    assert await talk.ask("AUTH", name, made.password) == "OK"


def stop_reading(talk):
    talk.writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2**17)
    talk.writer.transport.pause_reading()


@pytest.mark.parametrize(
    "commands",
    [
        [("EVAL", ANNOUNCE, 1, "k")],
        [("SET", "k", 1), ("PUBLISH", "c", "m")],
        [("MULTI",), ("PUBLISH", "c", "m"), ("SET", "k", 1), ("EXEC",)],
    ],
)
async def test_a_message_waits_for_the_write_that_it_announces(commands):
    async with front_end() as at, at.another() as listener:
        await listener.ask("SUBSCRIBE", "c")
        held = HeldUpdates(at)
        at.talk.send(*commands)
        await until(lambda: held.waiting)
        assert await listener.ask("PING") == PONG
        held.let_go.set()
        assert await listener.read() == [b"message", b"c", b"m"]


@pytest.mark.parametrize(
    "commands",
    [
        [("EVAL", f"{RELAY} error('no')", 0, "c")],
        [("EVAL", f"{RELAY} error('no')", 1, "k", "c")],
        [("EVAL", RELAY, 0, "c", channels.SCRIPT_MESSAGES_MAX + 1)],
        [("EVAL", RELAY, 0, "+switch-master")],
        [("EVAL_RO", RELAY, 0, "c")],
        [("MULTI",), ("PUBLISH", "c", "m"), ("GET",), ("EXEC",)],
        [("PUBLISH", "+switch-master", "m")],
        [("PUBLISH", "c" * 1025, "m")],
        [("PUBLISH", "c", bytes(channels.MESSAGE_BYTES_MAX + 1))],
    ],
)
async def test_what_is_refused_publishes_nothing(commands):
    async with front_end() as at, at.another() as listener:
        await listener.ask("PSUBSCRIBE", "?*")
        assert (await at.talk.pipeline(*commands))[-1].code in ("ERR", "UNSUPPORTED", "EXECABORT")
        assert await listener.ask("PING") == PONG


async def test_an_exec_whose_watched_key_has_changed_publishes_nothing():
    async with front_end() as at, at.another() as listener:
        await listener.ask("SUBSCRIBE", "c")
        await at.talk.pipeline(("WATCH", "k"), ("SET", "k", 1), ("MULTI",), ("PUBLISH", "c", "m"))
        assert await at.talk.ask("EXEC") is None
        assert await listener.ask("PING") == PONG


async def test_an_exec_whose_reply_fails_does_not_deny_its_messages(monkeypatch):
    monkeypatch.setattr(output, "REPLY_STEPS_MAX", 100)
    async with front_end() as at:
        replies = await at.talk.pipeline(("MULTI",), ("PUBLISH", "c", "m"), ("COMMAND",), ("EXEC",))
        assert replies[-1].startswith("ERR outcome unknown")


async def test_below_level_4_only_the_clients_of_a_sentinel_subscribe():
    async with front_end() as at:
        at.node.view.level = 3
        for words in (
            ("PUBLISH", "c", "m"),
            ("SUBSCRIBE", "c"),
            ("PUBSUB", "NUMPAT"),
            ("EVAL", ANNOUNCE, 1, "k"),
        ):
            assert "dynamo cluster upgrade" in await at.talk.ask(*words)
        with pytest.raises(LevelTooLow):
            await at.api.users.create("web", UserChange(grant=[Grant(PUBLISH)]))
        assert await at.talk.ask("PSUBSCRIBE", "*") == [b"psubscribe", b"*", 1]


async def test_grants_cover_a_channel_or_a_prefix():
    async with front_end(logins="required") as at, at.another() as other:
        await log_in(at, other, "all", Grant(SUBSCRIBE, "redis"))
        await other.pipeline(("SUBSCRIBE", "secret"), ("SUBSCRIBE", "news"))
        grants = [Grant(one, "redis", "chat:*") for one in (PUBLISH, SUBSCRIBE)]
        grants += Grant(SUBSCRIBE, "redis", "news"), Grant(Permission.SCRIPT)
        await log_in(at, at.talk, "web", *grants)
        for words in (
            ("PUBLISH", "news", "m"),
            ("EVAL", RELAY, 0, "news"),
            ("EVAL", RELAY, 1, "k", "news"),
            ("SUBSCRIBE", "chat:1", "newsletter"),
            ("PSUBSCRIBE", "news*"),
            ("PSUBSCRIBE", "chat?*"),
            ("PUBSUB", "NUMSUB", "secret"),
        ):
            assert (await at.talk.ask(*words)).code == "NOPERM", words
        assert await at.talk.ask("PUBSUB", "CHANNELS") == [b"news"]
        assert await at.talk.ask("PUBLISH", "chat:1", "m") == 0
        assert await at.talk.ask("EVAL", RELAY, 1, "k", "chat:1") is None
        assert await at.talk.ask("PSUBSCRIBE", "chat:[12]*") == [b"psubscribe", b"chat:[12]*", 1]


async def test_grants_that_miss_their_channels_are_refused_or_warned_of():
    async with front_end() as at:
        for scope in (("default",), ("redis", "a*b")):
            with pytest.raises(BadRequest):
                await at.api.users.create("web", UserChange(grant=[Grant(PUBLISH, *scope)]))
        made = await at.api.users.create("web", UserChange(grant=[Grant(PUBLISH, "redis", "0")]))
        assert any("no database" in warning for warning in made.warnings)


async def test_the_pattern_of_a_sentinels_client_brings_no_messages_without_a_grant():
    async with front_end(logins="required") as at, at.another() as listener:
        await log_in(at, listener, "lettuce")
        await log_in(at, at.talk, "web", Grant(PUBLISH))
        assert await listener.ask("PSUBSCRIBE", "*") == [b"psubscribe", b"*", 1]
        assert await at.talk.ask("PUBLISH", "c", "m") == 0
        assert await listener.ask("PING") == PONG


async def test_a_revocation_closes_subscribers_and_holds_for_an_open_multi():
    async with front_end(logins="required") as at, at.another() as listener:
        await log_in(at, listener, "ear", Grant(SUBSCRIBE), Grant(PUBLISH))
        await log_in(at, at.talk, "web", Grant(PUBLISH))
        await listener.ask("SUBSCRIBE", "c")
        await at.talk.pipeline(("MULTI",), ("PUBLISH", "c", "m"))
        for name in ("ear", "web"):
            await at.api.users.change(name, UserChange(revoke=[Grant(PUBLISH)]))
        assert (await at.talk.ask("EXEC"))[0].code == "NOPERM"
        assert await listener.ask("PING") == PONG
        await at.api.users.change("ear", UserChange(revoke=[Grant(SUBSCRIBE)]))
        assert await listener.read() == CLOSED


@pytest.mark.parametrize(
    "commands", [[("PUBLISH", "c", "m")] * 3, [("EVAL", RELAY, 0, "c", 100)]], ids=len
)
async def test_each_message_counts_towards_the_rate_limit(commands):
    async with front_end(logins="required") as at:
        await log_in(at, at.talk, "web", Grant(PUBLISH), Grant(Permission.SCRIPT), requests_per_s=2)
        await at.talk.pipeline(*commands)
        refused = await at.talk.pipeline(("PUBLISH", "c", "m"), ("SUBSCRIBE", "+sdown"))
        assert refused[0].code == "TRYAGAIN"
        assert refused[1] == [b"subscribe", b"+sdown", 1]


@pytest.mark.parametrize(
    ("command", "limit", "value"),
    [("SUBSCRIBE", "SIZE_BYTES_MAX", 1100), ("PSUBSCRIBE", "PATTERN_STEPS_MAX", 4)],
)
async def test_subscriptions_have_limits_and_end_with_their_connection(
    monkeypatch, command, limit, value
):
    monkeypatch.setattr(table, limit, value)
    async with front_end() as at:
        async with at.another() as first:
            await first.ask(command, "a*")
            assert (await at.talk.ask(command, "b*", "c*")).code == "UNSUPPORTED"
            assert await at.talk.ask("PUBLISH", "b*", "m") == 0
        await until(lambda: not at.api.pubsub.topics())
        assert (await at.talk.ask(command, "b*", "c*"))[2] == 1


async def test_a_publisher_is_refused_while_too_much_is_on_its_way(monkeypatch):
    monkeypatch.setattr(broker, "UNCONFIRMED_BYTES_MAX", 0)
    async with front_end() as at:
        assert (await at.talk.ask("PUBLISH", "c", "m")).code == "TRYAGAIN"


@pytest.mark.parametrize("limit", ["BYTES_MAX", "ALL_BYTES_MAX"])
async def test_a_slow_subscriber_is_closed_and_delays_nobody(monkeypatch, limit):
    monkeypatch.setattr(mailbox, limit, 3 * MIB)
    async with front_end() as at, at.another() as slow, at.another() as quick:
        for talk in (slow, quick):
            await talk.ask("SUBSCRIBE", "c")
        stop_reading(slow)
        for number in range(12):
            receivers = await at.talk.ask("PUBLISH", "c", message := bytes([number]) * MIB)
            assert (await quick.read())[2] == message
        memory = at.server.totals.mailboxes
        assert (receivers, memory.closed, memory.size_bytes) == (1, 1, 0)


async def test_a_subscriber_that_is_behind_gets_whole_messages_before_its_replies():
    async with front_end() as at, at.another() as slow:
        await slow.ask("SUBSCRIBE", "c")
        stop_reading(slow)
        messages = [bytes([number]) * size for number in range(7) for size in (MIB, 1)]
        await at.talk.pipeline(*(("PUBLISH", "c", one) for one in messages))
        assert at.server.totals.mailboxes.size_bytes
        slow.send(("UNSUBSCRIBE",), ("GET", "k"))
        await until(lambda: not at.api.pubsub.topics())
        slow.writer.transport.resume_reading()
        assert [(await slow.read())[2] for _ in messages] == messages
        assert [await slow.read(), await slow.read()] == [[b"unsubscribe", b"c", 0], None]


async def test_only_a_subscriber_that_has_given_the_new_password_outlasts_the_old_one():
    async with front_end(logins="required") as at, at.another() as stale:
        old = await at.api.users.create("ear", UserChange(grant=[Grant(SUBSCRIBE)]))
        for talk in (at.talk, stale):
            await talk.ask("HELLO", 3, "AUTH", "ear", old.password)
            await talk.ask("SUBSCRIBE", "news")
        change = UserChange(generate_password=True, keep_old_password=True)
        await at.talk.ask("AUTH", "ear", (await at.api.users.change("ear", change)).password)
        await at.api.users.change("ear", UserChange(drop_old_password=True))
        assert [await stale.read(), await at.talk.ask("ECHO", "here")] == [CLOSED, b"here"]
