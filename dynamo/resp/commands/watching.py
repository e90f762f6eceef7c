"""WATCH, for one key. Its EXEC is one linearizable update, which first checks the key's version.

The server keeps nothing of a WATCH but that version, on the connection. So it costs other clients
nothing, and survives a change of coordinator.
"""

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from dynamo.core.commands.command import CommandPlan, Words, constant_reply_plan
from dynamo.core.commands.replies import (
    NO_ARRAY,
    OK,
    Failure,
    Reply,
    quote_argument,
    unsupported_error,
)
from dynamo.core.datatypes.operations import CheckVersion, Outcome, ReadKey
from dynamo.core.ids import Key
from dynamo.resp.commands.command import TIMEOUT_S, RedisClient, WatchedKey

_ACROSS_KEYS = "because multi-key transactions are not supported"


async def watch(client: RedisClient, words: Words) -> Reply:
    """WATCH key. If it fails, the next EXEC fails too, since the client may have pipelined both."""
    key = client.key(words[1])
    before = client.watched
    kept = before if before and before.version is not None else None
    client.watched = WatchedKey(key, None)
    if len(set(words[1:])) > 1 or (kept and kept.key != key):
        raise unsupported_error(f"a connection can WATCH only one key, {_ACROSS_KEYS}")
    if kept is None:
        began_s = client.api.stopwatch_s()
        deadline_s = asyncio.get_running_loop().time() + TIMEOUT_S
        [found] = await client.api.databases.run_key_operations(
            [(key, [CheckVersion()])], deadline_s
        )
        lifetime_s = client.api.databases.watch_lifetime_s(key, found.number)
        kept = WatchedKey(key, found.number, began_s + lifetime_s)
    client.watched = kept
    return OK


def unwatch(client: RedisClient, _: Words) -> CommandPlan:
    """UNWATCH."""
    client.watched = None
    return constant_reply_plan(OK)


def with_ordered_reads(plan: CommandPlan, watched: WatchedKey) -> CommandPlan:
    """Make the plan's reads of the watched key linearizable.

    A plain quorum read could return a write that is ordered after the EXEC, and so escapes WATCH.
    """
    reads = any(key == watched.key and type(operation) is ReadKey for key, operation in plan.steps)
    return (
        _with_version_check(plan, watched.key, None)
        if reads and watched.version is not None
        else plan
    )


def plan_watched_exec(plan: CommandPlan, watched: WatchedKey, now_s: float) -> CommandPlan:
    """The plan of an EXEC after a WATCH: it takes effect only if the watched key is unchanged.

    Raises a `Failure` if the WATCH has failed, or if the plan writes another key.
    """
    if watched.version is None:
        raise Failure("EXECABORT Transaction discarded because WATCH failed.")
    for key, operation in plan.steps:
        if key != watched.key and type(operation) is not ReadKey:
            raise unsupported_error(
                "the MULTI had no effect: it can write only the watched key, not"
                f" '{quote_argument(key.key)}', {_ACROSS_KEYS}"
            )
    if now_s >= watched.ends_at_s:
        return constant_reply_plan(NO_ARRAY)
    return _with_version_check(plan, watched.key, watched.version)


def _with_version_check(plan: CommandPlan, key: Key, version: int | None) -> CommandPlan:
    def render(outcomes: Sequence[Outcome]) -> Reply:
        return plan.render(outcomes[1:]) if outcomes[0].refusal is None else NO_ARRAY

    return replace(plan, steps=[(key, CheckVersion(version)), *plan.steps], render=render)
