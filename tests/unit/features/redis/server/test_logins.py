"""Authentication and grants for every command in the command table."""

import pytest

from dynamo.api.logins import ConnectionOrigin
from dynamo.api.password_checks import PasswordChecker
from dynamo.core.users.changes import UserChange
from dynamo.core.users.permissions import OF_CLUSTER, Grant, Permission
from dynamo.errors import Overloaded
from dynamo.features.redis.server import connection
from dynamo.features.redis.server.commands.table import COMMANDS
from tests.support.redis_client import CLOSED, front_end
from tests.unit.features.redis.server.users import DELETE, GET, PUT, user

SECRET = b"4711081542"


def example(command):
    name = command.name.split("|")
    word = "0.001" if command.name.startswith("b") else "1"  # also the timeout of a blocking pop
    return (*name, *[word] * (abs(command.arity) - len(name)))


def code(reply):
    return getattr(reply, "code", None)


async def test_commands_require_auth():
    async with front_end(logins="required") as at:
        for command in COMMANDS:
            if command.name not in ("auth", "quit", "reset"):
                assert code(await at.client.ask(*example(command))) == "NOAUTH", command.name
        assert await at.client.ask("QUIT") == "OK"


@pytest.mark.parametrize("in_multi", [False, True])
async def test_each_command_requires_exactly_its_declared_grants(in_multi):
    async with front_end(logins="required") as at:
        logins = {}

        async def refusal(command, permissions, bucket):
            if (which := (frozenset(permissions), bucket)) not in logins:
                logins[which] = await user(at, f"user{len(logins)}", *which)
            assert await at.client.ask("AUTH", *logins[which]) == "OK"
            if not in_multi:
                return code(await at.client.ask(*example(command)))
            _, queued, done = await at.client.pipeline(("MULTI",), example(command), ("EXEC",))
            # As in Redis, a misplaced WATCH is an error that leaves the transaction alone.
            is_misplaced = command.name == "watch" and code(queued) == "ERR"
            assert code(done) == ("EXECABORT" if code(queued) and not is_misplaced else None)
            return code(queued)

        for command in (command for command in COMMANDS if command.needs):
            right, wrong = ("", "0") if command.is_for_all else ("0", "1")
            assert await refusal(command, command.needs, right) != "NOPERM", command.name
            if not OF_CLUSTER.issuperset(command.needs):  # these have no narrower scope
                assert await refusal(command, command.needs, wrong) == "NOPERM", command.name
            for missing in command.needs:
                others = {GET, PUT, DELETE, Permission.LIST_KEYS} - {missing}
                assert await refusal(command, others, "") == "NOPERM", command.name


async def test_get_grant_is_required_to_read_and_does_not_allow_writes():
    with_keys = [command for command in COMMANDS if command.needs]
    tries = [(one.name, "1", *example(one)[2:]) for one in with_keys] + [("set", 1, 1, "get")]
    async with front_end(logins="required") as at, at.another() as owner:
        await owner.ask("AUTH", "local-admin", "of this start")
        blind = await user(at, "blind", [PUT, DELETE, Permission.LIST_KEYS], "")
        reader = await user(at, "reader", [GET, Permission.LIST_KEYS], "")
        for fill in (("SET", 1, SECRET), ("HSET", 1, 1, SECRET), ("SADD", 1, 1, SECRET)):
            look = {"SET": "GET", "HSET": "HGETALL", "SADD": "SMEMBERS"}[fill[0]]
            await at.client.ask("AUTH", *blind)
            for words in tries:
                *_, before = await owner.pipeline(("DEL", 1), fill, (look, 1))
                assert SECRET[:-2].decode() not in str(await at.client.ask(*words)), words
            await owner.pipeline(("DEL", 1), fill)
            await at.client.pipeline(("AUTH", *reader), *tries)
            assert await owner.pipeline((look, 1), ("TTL", 1)) == [before, -1]


async def test_revocation_applies_to_open_connection_and_queued_multi():
    async with front_end(logins="required") as at:
        login = await user(at, "web", [GET, PUT])
        await at.client.pipeline(("AUTH", *login), ("MULTI",), ("SET", "k", 1))
        await at.api.users.change("web", UserChange(revoke=[Grant(PUT, "redis", "0")]))
        assert code(await at.client.ask("EXEC")) == "NOPERM"
        assert await at.client.ask("GET", "k") is None
        await at.api.users.remove("web")
        assert code(await at.client.ask("GET", "k")) == "NOAUTH"


async def test_auth_defaults_to_default_user_and_failure_keeps_session():
    async with front_end(logins="required") as at:
        _, password = await user(at, "default", [GET])
        assert code(await at.client.ask("HELLO", 3, "AUTH", "default", "wrong")) == "WRONGPASS"
        assert await at.client.ask("AUTH", password) == "OK"
        assert code(await at.client.ask("AUTH", b"\xff", password)) == "WRONGPASS"
        assert await at.client.ask("GET", "k") is None
        await at.client.ask("SELECT", 1)
        assert code(await at.client.ask("GET", "k")) == "NOPERM"


async def test_input_limit_is_small_until_auth_succeeds():
    async with front_end(logins="required") as at, at.another() as stranger:
        large = ("SET", "k", bytes(200_000))
        hello = ("HELLO", 2, "AUTH", *await user(at, "web", [PUT]))
        assert (await at.client.pipeline(hello, large))[1] == "OK"
        wrong, refused = await stranger.pipeline(("AUTH", "web", "wrong"), large)
        assert code(wrong) == "WRONGPASS"
        assert "Protocol error" in refused
        assert await stranger.read() == CLOSED


async def test_unauthenticated_connection_times_out(monkeypatch):
    monkeypatch.setattr(connection, "STALL_S_MAX", 0.05)
    async with front_end(logins="required") as at:
        while (reply := await at.client.ask("PING")) != CLOSED:
            assert code(reply) == "NOAUTH"


async def test_remote_auth_requires_tls(monkeypatch):
    monkeypatch.setattr(
        connection, "origin_of", lambda _: ConnectionOrigin("192.0.2.1", False, False)
    )
    async with front_end(logins="required") as at:
        assert "TLS" in await at.client.ask("AUTH", *await user(at, "web", [GET]))
        assert code(await at.client.ask("GET", "k")) == "NOAUTH"


async def test_credentials_are_checked_although_authentication_is_optional():
    async with front_end(logins="off") as at:
        login = await user(at, "web", [GET])
        for wrong in (("web", "wrong"), ("default", "wrong"), ("wrong",)):
            assert code(await at.client.ask("AUTH", *wrong)) == "WRONGPASS"
        assert await at.client.pipeline(("AUTH", *login), ("GET", "k")) == ["OK", None]
        for command in (("SET", "k", 1), ("FLUSHALL",), ("PUBLISH", "c", 1), ("SUBSCRIBE", "c")):
            assert code(await at.client.ask(*command)) == "NOPERM"
        assert await at.client.pipeline(("RESET",), ("SET", "k", 1)) == ["RESET", "OK"]


async def test_trial_mode_serves_unauthenticated_commands():
    async with front_end(logins="trial") as at:
        assert await at.client.pipeline(("AUTH", "wrong"), ("SET", "k", 1)) == ["OK", "OK"]


async def test_rate_limit_exempts_connection_state_commands():
    async with front_end(logins="required") as at:
        login = await user(at, "web", [GET, PUT], "", requests_per_s=1)
        await at.client.pipeline(("AUTH", *login), ("MGET", *range(100)))
        assert code(await at.client.ask("GET", "k")) == "TRYAGAIN"
        changes = [("AUTH", *login), ("HELLO", 2), ("SELECT", 3), ("MULTI",), ("SET", "k", 1)]
        assert not any(map(code, await at.client.pipeline(*changes, ("DISCARD",))))


@pytest.mark.parametrize(
    "many",
    [
        [("MSET", *range(200))],
        [("MGET", *range(100))],
        [("DEL", *range(100))],
        [("EXISTS", *["k"] * 100)],
        [("MULTI",), *[("INCR", "k")] * 100, ("EXEC",)],
    ],
    ids=lambda many: many[0][0],
)
async def test_rate_limit_counts_keys_and_rejects_whole_command(many):
    async with front_end(logins="required") as at, at.another() as owner:
        await owner.ask("AUTH", "local-admin", "of this start")
        await at.client.ask("AUTH", *await user(at, "web", [GET, PUT, DELETE], requests_per_s=3))
        assert not any(map(code, await at.client.pipeline(*many)))
        await owner.ask("FLUSHDB")
        *queued, last = await at.client.pipeline(*many)
        assert (any(map(code, queued)), code(last)) == (False, "TRYAGAIN")
        assert await owner.ask("DBSIZE") == 0


@pytest.mark.parametrize("around", [False, True])
async def test_keyless_script_counts_toward_rate_limit(around):
    async with front_end(logins="required") as at:
        await at.client.ask("AUTH", *await user(at, "web", [Permission.SCRIPT], requests_per_s=1))
        script = ("EVAL", "return 1", 0)
        commands = [("MULTI",), script, ("EXEC",)] if around else [script]
        replies = await at.client.pipeline(*commands * 20)
        assert (code(replies[len(commands) - 1]), code(replies[-1])) == (None, "TRYAGAIN")


async def test_unknown_script_lookup_counts_toward_rate_limit():
    async with front_end(logins="required") as at:
        await at.client.ask("AUTH", *await user(at, "web", [Permission.SCRIPT], requests_per_s=1))
        replies = await at.client.pipeline(*[("EVALSHA", "0" * 40, 0)] * 20)
        assert (code(replies[0]), code(replies[-1])) == ("NOSCRIPT", "TRYAGAIN")


async def test_auth_rejected_by_overload_closes_connection(monkeypatch):
    async def overloaded(*_):
        raise Overloaded("too many passwords are being checked")

    async with front_end(logins="required") as at:
        await at.client.ask("AUTH", *await user(at, "first", [PUT]))
        monkeypatch.setattr(PasswordChecker, "verify", overloaded)
        refused, written = await at.client.pipeline(("AUTH", "second", "secret"), ("SET", "k", 1))
        assert (code(refused), written) == ("TRYAGAIN", CLOSED)
