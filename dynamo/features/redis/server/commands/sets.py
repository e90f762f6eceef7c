"""SINTER and SDIFF outside MULTI, where they also work on large sets.

The small sets are read whole. A second read asks each large set only for the candidate members.
"""

from typing import Final

from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.members.queries import ByName, InRange, MemberQuery
from dynamo.core.datatypes.operations import ReadKey
from dynamo.errors import DynamoError
from dynamo.features.redis.rules.command import Words, selected_members, too_many_members_error
from dynamo.features.redis.rules.replies import Failure, Reply, SetReply
from dynamo.features.redis.server.commands.command import TIMEOUT_S, RedisClient, Runner


async def sinter(client: RedisClient, words: Words) -> Reply:
    """SINTER key [key ...]. One of the sets must be small enough to read whole."""
    small, large = await _read(client, words[1:], InRange(Kind.SET))
    if not small:
        raise too_many_members_error()
    common = set.intersection(*small.values())
    return SetReply(sorted(common.intersection(*await _intersections(client, large, common))))


async def sdiff(client: RedisClient, words: Words) -> Reply:
    """SDIFF key [key ...]. The first set must be small enough to read whole."""
    small, large = await _read(client, words[1:], InRange(Kind.SET))
    if words[1] in large:
        raise too_many_members_error()
    rest = small[words[1]].difference(*(small[name] for name in small.keys() & words[2:]))
    return SetReply(sorted(rest.difference(*await _intersections(client, large, rest))))


RUNNERS: Final[dict[str, Runner]] = {"sinter": sinter, "sdiff": sdiff}


async def _intersections(
    client: RedisClient, names: Words, members: set[bytes]
) -> list[set[bytes]]:
    """The intersection of `members` with each of the named sets."""
    if not (names and members):
        return []
    found, refused = await _read(client, names, ByName(Kind.SET, tuple(sorted(members))))
    if refused:
        raise too_many_members_error()
    return list(found.values())


async def _read(
    client: RedisClient, names: Words, query: MemberQuery
) -> tuple[dict[bytes, set[bytes]], list[bytes]]:
    """The selected members of each key, and the keys whose selection would be too large."""
    names = list(dict.fromkeys(names))
    small = {}
    large = []
    steps = [(client.key(name), [ReadKey(query)]) for name in names]
    done = await client.redis.operations.run(steps, TIMEOUT_S, client.memory)
    for name, outcomes in zip(names, done, strict=True):
        if isinstance(outcomes, DynamoError):
            outcomes.definite = True
            raise outcomes
        if (answer := outcomes[0].selected_members(query)) is not None and answer.is_too_large:
            large.append(name)
        elif isinstance(selected := selected_members(client, outcomes[0], query), Failure):
            raise selected
        else:
            small[name] = set(selected.names)
        await client.work_counter.pause()
    return small, large
