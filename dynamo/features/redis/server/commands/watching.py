"""WATCH. Its EXEC first checks the version of each watched key, in one update or transaction.

The server keeps nothing of a WATCH but these versions, on the connection. So it costs other clients
nothing, and survives a change of coordinator.
"""

import asyncio
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from dynamo.core.datatypes.operations import CheckVersion, Outcome, ReadKey
from dynamo.core.ids import Key
from dynamo.features.redis.api.operations import TRANSACTION_KEYS_MAX
from dynamo.features.redis.rules.command import Atomicity, CommandPlan, Words, constant_reply_plan
from dynamo.features.redis.rules.replies import NO_ARRAY, OK, Failure, Reply, unsupported_error
from dynamo.features.redis.server.commands.command import TIMEOUT_S, RedisClient, WatchedKeys


async def watch(client: RedisClient, words: Words) -> Reply:
    """WATCH key [key ...]. If it fails, so does the next EXEC, which may have been pipelined."""
    named = dict.fromkeys(map(client.key, words[1:]))
    before = client.watched
    if before is None or before.versions is None:
        before = WatchedKeys({})
    versions = dict(before.versions or {})
    ends_at_s = before.ends_at_s
    client.watched = WatchedKeys(None)
    keys = [key for key in named if key not in versions]
    if len(versions) + len(keys) > TRANSACTION_KEYS_MAX:
        raise unsupported_error(f"a connection can WATCH at most {TRANSACTION_KEYS_MAX} keys")
    if len(versions) + len(keys) > 1:
        client.redis.operations.require_transactions(client.database, "WATCH on several keys")
    databases = client.redis.databases
    began_s = client.api.stopwatch_s()
    deadline_s = asyncio.get_running_loop().time() + TIMEOUT_S
    found = await databases.run_key_operations(
        [(key, [CheckVersion()]) for key in keys], deadline_s
    )
    for key, version in zip(keys, found, strict=True):
        versions[key] = version.number
        ends_at_s = min(ends_at_s, began_s + databases.watch_lifetime_s(key, version.number))
    client.watched = WatchedKeys(versions, ends_at_s)
    return OK


def unwatch(client: RedisClient, _: Words) -> CommandPlan:
    """UNWATCH."""
    client.watched = None
    return constant_reply_plan(OK)


def with_ordered_reads(plan: CommandPlan, watched: WatchedKeys) -> CommandPlan:
    """Make the plan's reads of watched keys linearizable.

    A plain quorum read could return a write that is ordered after the EXEC, and so escapes WATCH.
    """
    versions = watched.versions or {}
    keys = [key for key, operation in plan.steps if key in versions and type(operation) is ReadKey]
    return _with_version_checks(plan, dict.fromkeys(keys)) if keys and not plan.program else plan


def plan_watched_exec(plan: CommandPlan, watched: WatchedKeys, now_s: float) -> CommandPlan:
    """The plan of an EXEC after a WATCH: it takes effect only if the watched keys are unchanged.

    Raises a `Failure` if a WATCH has failed.
    """
    if watched.versions is None:
        raise Failure("EXECABORT Transaction discarded because WATCH failed.")
    if now_s >= watched.ends_at_s:
        return constant_reply_plan(NO_ARRAY)
    return replace(_with_version_checks(plan, watched.versions), atomicity=Atomicity.WATCHED)


def _with_version_checks(plan: CommandPlan, versions: Mapping[Key, int | None]) -> CommandPlan:
    checks = [(key, CheckVersion(version)) for key, version in versions.items()]

    def render(outcomes: Sequence[Outcome]) -> Reply:
        return plan.render(outcomes[len(checks) :]) if outcomes[0].refusal is None else NO_ARRAY

    return replace(plan, steps=[*checks, *plan.steps], render=render)
