"""Channels at one node: scripts, grants, limits and slow subscribers."""

import socket

import pytest

from dynamo.core.users.changes import UserChange
from dynamo.core.users.permissions import Grant, Permission
from dynamo.errors import BadRequest
from dynamo.features.redis.api.services import RedisServices
from dynamo.features.redis.node.pubsub import broker, table
from dynamo.features.redis.rules import channels
from dynamo.features.redis.server import mailbox, plans
from tests.support.redis_client import CLOSED, HeldUpdates, front_end
from tests.unit.http.nodes import until

PUBLISH, SUBSCRIBE = Permission.PUBLISH, Permission.SUBSCRIBE
ANNOUNCE = "redis.call('set', KEYS[1], 1) return redis.call('publish', 'c', 'm')"
RELAY = "for i = 1, ARGV[2] or 1 do redis.call('publish', ARGV[1], 'm') end"
PONG = [b"pong", b""]
MIB = 2**20


async def log_in(at, client, name, *grants, **change):
    made = await at.api.users.create(name, UserChange(grant=[*grants], **change))
    assert await client.ask("AUTH", name, made.password) == "OK"


def stop_reading(client):
    client.writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2**17)
    client.writer.transport.pause_reading()


@pytest.mark.parametrize(
    "commands",
    [
        [("EVAL", ANNOUNCE, 1, "k")],
        [("SET", "k", 1), ("PUBLISH", "c", "m")],
        [("MULTI",), ("PUBLISH", "c", "m"), ("SET", "k", 1), ("EXEC",)],
    ],
)
async def test_publish_waits_for_preceding_write(commands):
    async with front_end() as at, at.another() as listener:
        await listener.ask("SUBSCRIBE", "c")
        held = HeldUpdates(at)
        at.client.send(*commands)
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
async def test_rejected_command_publishes_nothing(commands):
    async with front_end() as at, at.another() as listener:
        await listener.ask("PSUBSCRIBE", "?*")
        assert (await at.client.pipeline(*commands))[-1].code in ("ERR", "UNSUPPORTED", "EXECABORT")
        assert await listener.ask("PING") == PONG


async def test_exec_aborted_by_watch_publishes_nothing():
    async with front_end() as at, at.another() as listener:
        await listener.ask("SUBSCRIBE", "c")
        await at.client.pipeline(("WATCH", "k"), ("SET", "k", 1), ("MULTI",), ("PUBLISH", "c", "m"))
        assert await at.client.ask("EXEC") is None
        assert await listener.ask("PING") == PONG


async def test_exec_with_failed_reply_reports_unknown_outcome(monkeypatch):
    monkeypatch.setattr(plans, "REPLY_STEPS_MAX", 100)
    async with front_end() as at:
        replies = await at.client.pipeline(
            ("MULTI",), ("PUBLISH", "c", "m"), ("COMMAND",), ("EXEC",)
        )
        assert replies[-1].startswith("ERR outcome unknown")


async def test_grants_cover_channel_or_prefix():
    async with front_end(logins="required") as at, at.another() as other:
        await log_in(at, other, "all", Grant(SUBSCRIBE, "redis"))
        await other.pipeline(("SUBSCRIBE", "secret"), ("SUBSCRIBE", "news"))
        grants = [Grant(one, "redis", "chat:*") for one in (PUBLISH, SUBSCRIBE)]
        grants += Grant(SUBSCRIBE, "redis", "news"), Grant(Permission.SCRIPT)
        await log_in(at, at.client, "web", *grants)
        for words in (
            ("PUBLISH", "news", "m"),
            ("EVAL", RELAY, 0, "news"),
            ("EVAL", RELAY, 1, "k", "news"),
            ("SUBSCRIBE", "chat:1", "newsletter"),
            ("PSUBSCRIBE", "news*"),
            ("PSUBSCRIBE", "chat?*"),
            ("PUBSUB", "NUMSUB", "secret"),
        ):
            assert (await at.client.ask(*words)).code == "NOPERM", words
        assert await at.client.ask("PUBSUB", "CHANNELS") == [b"news"]
        assert await at.client.ask("PUBLISH", "chat:1", "m") == 0
        assert await at.client.ask("EVAL", RELAY, 1, "k", "chat:1") is None
        assert await at.client.ask("PSUBSCRIBE", "chat:[12]*") == [b"psubscribe", b"chat:[12]*", 1]


async def test_channel_grant_with_wrong_scope_causes_error_or_warning():
    async with front_end() as at:
        for scope in (("default",), ("redis", "a*b")):
            with pytest.raises(BadRequest):
                await at.api.users.create("web", UserChange(grant=[Grant(PUBLISH, *scope)]))
        made = await at.api.users.create("web", UserChange(grant=[Grant(PUBLISH, "redis", "0")]))
        assert any("not belong to a database" in warning for warning in made.warnings)


async def test_wildcard_subscription_gets_no_messages_without_grant():
    async with front_end(logins="required") as at, at.another() as listener:
        await log_in(at, listener, "lettuce")
        await log_in(at, at.client, "web", Grant(PUBLISH))
        assert await listener.ask("PSUBSCRIBE", "*") == [b"psubscribe", b"*", 1]
        assert await at.client.ask("PUBLISH", "c", "m") == 0
        assert await listener.ask("PING") == PONG


async def test_revocation_closes_subscribers_and_applies_to_open_multi():
    async with front_end(logins="required") as at, at.another() as listener:
        await log_in(at, listener, "ear", Grant(SUBSCRIBE), Grant(PUBLISH))
        await log_in(at, at.client, "web", Grant(PUBLISH))
        await listener.ask("SUBSCRIBE", "c")
        await at.client.pipeline(("MULTI",), ("PUBLISH", "c", "m"))
        for name in ("ear", "web"):
            await at.api.users.change(name, UserChange(revoke=[Grant(PUBLISH)]))
        assert (await at.client.ask("EXEC"))[0].code == "NOPERM"
        assert await listener.ask("PING") == PONG
        await at.api.users.change("ear", UserChange(revoke=[Grant(SUBSCRIBE)]))
        assert await listener.read() == CLOSED


@pytest.mark.parametrize(
    "commands", [[("PUBLISH", "c", "m")] * 3, [("EVAL", RELAY, 0, "c", 100)]], ids=len
)
async def test_each_message_counts_towards_the_rate_limit(commands):
    async with front_end(logins="required") as at:
        await log_in(
            at, at.client, "web", Grant(PUBLISH), Grant(Permission.SCRIPT), requests_per_s=2
        )
        await at.client.pipeline(*commands)
        refused = await at.client.pipeline(("PUBLISH", "c", "m"), ("SUBSCRIBE", "+sdown"))
        assert refused[0].code == "TRYAGAIN"
        assert refused[1] == [b"subscribe", b"+sdown", 1]


@pytest.mark.parametrize(
    ("command", "limit", "value"),
    [("SUBSCRIBE", "SIZE_BYTES_MAX", 1100), ("PSUBSCRIBE", "PATTERN_STEPS_MAX", 4)],
)
async def test_subscriptions_are_limited_and_end_on_disconnect(monkeypatch, command, limit, value):
    monkeypatch.setattr(table, limit, value)
    async with front_end() as at:
        async with at.another() as first:
            await first.ask(command, "a*")
            assert (await at.client.ask(command, "b*", "c*")).code == "UNSUPPORTED"
            assert await at.client.ask("PUBLISH", "b*", "m") == 0
        await until(lambda: not at.api.installed[RedisServices].pubsub.topics())
        assert (await at.client.ask(command, "b*", "c*"))[2] == 1


async def test_publish_is_rejected_if_too_many_messages_are_unconfirmed(monkeypatch):
    monkeypatch.setattr(broker, "UNCONFIRMED_BYTES_MAX", 0)
    async with front_end() as at:
        assert (await at.client.ask("PUBLISH", "c", "m")).code == "TRYAGAIN"


@pytest.mark.parametrize("limit", ["BYTES_MAX", "ALL_BYTES_MAX"])
async def test_slow_subscriber_is_closed_without_delaying_others(monkeypatch, limit):
    monkeypatch.setattr(mailbox, limit, 3 * MIB)
    async with front_end() as at, at.another() as slow, at.another() as quick:
        for client in (slow, quick):
            await client.ask("SUBSCRIBE", "c")
        stop_reading(slow)
        for number in range(12):
            receivers = await at.client.ask("PUBLISH", "c", message := bytes([number]) * MIB)
            assert (await quick.read())[2] == message
        memory = at.server.totals.mailboxes
        assert (receivers, memory.closed, memory.size_bytes) == (1, 1, 0)


async def test_lagging_subscriber_gets_whole_messages_before_replies():
    async with front_end() as at, at.another() as slow:
        await slow.ask("SUBSCRIBE", "c")
        stop_reading(slow)
        messages = [bytes([number]) * size for number in range(7) for size in (MIB, 1)]
        await at.client.pipeline(*(("PUBLISH", "c", one) for one in messages))
        assert at.server.totals.mailboxes.size_bytes
        slow.send(("UNSUBSCRIBE",), ("GET", "k"))
        await until(lambda: not at.api.installed[RedisServices].pubsub.topics())
        slow.writer.transport.resume_reading()
        assert [(await slow.read())[2] for _ in messages] == messages
        assert [await slow.read(), await slow.read()] == [[b"unsubscribe", b"c", 0], None]


async def test_dropping_old_password_closes_subscribers_still_using_it():
    async with front_end(logins="required") as at, at.another() as stale:
        old = await at.api.users.create("ear", UserChange(grant=[Grant(SUBSCRIBE)]))
        for client in (at.client, stale):
            await client.ask("HELLO", 3, "AUTH", "ear", old.password)
            await client.ask("SUBSCRIBE", "news")
        change = UserChange(generate_password=True, keep_old_password=True)
        await at.client.ask("AUTH", "ear", (await at.api.users.change("ear", change)).password)
        await at.api.users.change("ear", UserChange(drop_old_password=True))
        assert [await stale.read(), await at.client.ask("ECHO", "here")] == [CLOSED, b"here"]
