"""The steps that a delete takes, and its result, for each kind of key and bucket."""

import asyncio
import copy
from types import SimpleNamespace
from typing import NamedTuple
from unittest.mock import Mock

import pytest

from chaos.simulation.world import WorldOptions
from dynamo.core.buckets.property_settings import REDIS_TYPE
from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import AddInteger, Refusal, Update
from dynamo.core.ids import Key
from dynamo.core.quorums.quorum import Conflicts, ReadQuorum, WriteQuorum
from dynamo.core.retries.attempts import Attempt
from dynamo.core.values import Value
from dynamo.errors import DeadlineExceeded, DynamoError
from dynamo.node.requests.scope import RequestScope
from tests.simulation.support.scenario import in_world

pytestmark = pytest.mark.simulation

NEWEST = Conflicts.LAST_WRITE_WINS
VALUES = {
    "value": Value(body=b"v"),
    "expired": Value(body=b"v", expires_at_ms=1),
    "tombstone": Value(body=b"", content_type="", deleted=True),
}


class Case(NamedTuple):
    """`typed` means a bucket of sets, in which no key is expected to hold a counter."""

    stored: str
    context: bool = False
    conflicts: Conflicts = Conflicts.SIBLINGS
    attempt: int = 0
    down: int = 0
    w: int = 2
    sloppy: bool = True
    typed: bool = False
    redis: bool = False
    ordered: bool = False
    deletes_win: bool = False
    update: str = "succeeds"


# "tombstone+dots" is a tombstone that also records the dots that the delete has seen.
DECISIONS = [
    (Case("nothing"), "read: absent"),
    (Case("tombstone"), "read: absent"),
    (Case("value"), "read, tombstone: deleted"),
    (Case("expired"), "read, tombstone: absent"),
    (Case("value", context=True), "tombstone+dots: deleted"),
    (Case("value", context=True, conflicts=NEWEST), "tombstone: deleted"),
    (Case("nothing", context=True), "tombstone: deleted"),
    # The default policy
    (Case("nothing", conflicts=Conflicts.CAUSAL), "read: absent"),
    (Case("value", conflicts=Conflicts.CAUSAL), "read, tombstone: deleted"),
    (Case("value", context=True, conflicts=Conflicts.CAUSAL), "tombstone: deleted"),
    (Case("nothing", down=1, w=1, conflicts=Conflicts.CAUSAL), "read, tombstone: precautionary"),
    # Unreachable nodes
    (Case("nothing", down=1, conflicts=NEWEST), "read: absent"),
    (Case("nothing", down=1, w=1, conflicts=NEWEST), "read, tombstone: precautionary"),
    (Case("value", down=1, w=1, conflicts=NEWEST), "read, tombstone: deleted"),
    (Case("nothing", down=1, w=1), "read: absent"),
    (Case("value", down=1, w=3), ": QuorumError"),
    # Retries
    (Case("nothing", attempt=1), "read: absent"),
    (Case("nothing", attempt=2), "read, tombstone: absent"),
    (Case("nothing", attempt=2, redis=True), "read, tombstone: absent"),
    (Case("nothing", attempt=2, typed=True), "read: AttemptRejected"),
    (Case("counter", attempt=2), "read: AttemptRejected"),
    (Case("value", attempt=2, deletes_win=True), "read: AttemptRejected"),
    # Data types
    (Case("nothing", typed=True), "read: absent"),
    (Case("value", typed=True, ordered=True), "read, tombstone: deleted"),
    (Case("counter"), "read, update: deleted"),
    (Case("counter", sloppy=False), "read, tombstone+dots: deleted"),
    (Case("counter", sloppy=False, ordered=True), "read, update: deleted"),
    (Case("counter", context=True), "tombstone+dots: deleted"),
    (Case("counter", context=True, typed=True), "update: deleted"),
    (Case("counter", context=True, redis=True), "update: deleted"),
    (Case("counter", update="refused"), "read, update, tombstone+dots: deleted"),
    (Case("counter", update="fails"), "read, update: DeadlineExceeded"),
    (Case("counter", typed=True, update="fails"), "read, update, tombstone+dots: deleted"),
    (Case("counter", update="unknown"), "read, update: DeadlineExceeded"),
    # Regions in which deletes win
    (Case("nothing", deletes_win=True), "read, update: absent"),
    (Case("counter", deletes_win=True, update="refused"), "read, update: deleted"),
    (Case("counter", deletes_win=True, update="fails"), "read, update: DeadlineExceeded"),
]


def recording_coordinator(real, key, case, steps):
    """A copy of a coordinator that has the policies of `case`, and appends its steps to `steps`."""

    def get(*arguments, **options):
        steps.append("read")
        return real.get(*arguments, **options)

    def put(key, value, context, *arguments, **options):
        assert value.deleted
        assert (context is None) == (not case.context)
        steps.append("tombstone+dots" if value.datatype_state else "tombstone")
        return real.put(key, value, context, *arguments, **options)

    def update(*arguments, **options):
        steps.append("update")
        if case.update in ("fails", "unknown"):
            raise DeadlineExceeded(definite=case.update == "fails")
        request = real.update(*arguments, **options)
        if case.update == "refused":
            return request.with_result(lambda _: (0, [Mock(refusal=Refusal.NOT_PRESENT)], b""))
        return request

    coordinator = copy.copy(real)
    coordinator.get = get
    coordinator.put = put
    coordinator.update = update
    coordinator._modes = SimpleNamespace(ordered=[key[:2]] if case.ordered else [])
    coordinator._regions = Mock()
    coordinator._regions.region_config.share_of.return_value.deletes_win = case.deletes_win
    return coordinator


@pytest.mark.parametrize(("case", "expected"), DECISIONS)
def test_delete_steps_and_result(case, expected):
    key = Key(REDIS_TYPE if case.redis else b"default", b"b", b"k")
    read = ReadQuorum(n=3, r=2, sloppy=case.sloppy)
    write = WriteQuorum(n=3, w=case.w, sloppy=case.sloppy)
    steps = []

    async def store(node):
        if case.stored == "counter":
            increment = Update((AddInteger(Kind.COUNTER, 1),))
            await node.coordinator.update(key, increment, read, write, RequestScope(5))
        elif case.stored != "nothing":
            value = VALUES[case.stored]
            await node.coordinator.put(key, value, None, write, case.conflicts, RequestScope(5))
        state = await node.coordinator.get(key, read, RequestScope(5))
        return state.context() if case.context else None

    async def delete(node, context):
        coordinator = recording_coordinator(node.coordinator, key, case, steps)
        attempt = None
        if case.attempt:
            attempt = Attempt(node.cluster_ms().to_bytes(6) + bytes(10), case.attempt)
        try:
            result = await coordinator.delete(
                key,
                context,
                read,
                write,
                case.conflicts,
                RequestScope(5),
                datatype="set" if case.typed else "",
                attempt=attempt,
            )
        except DynamoError as error:
            return type(error).__name__
        if result.is_precautionary:
            return "precautionary"
        return "deleted" if result.was_there else "absent"

    async def scenario(world):
        await world.start_all()
        context = await world.call("n1", store)
        for name in world.names[1 : 1 + case.down]:
            world.crash(name)
            await asyncio.sleep(3)
        outcome = await world.call("n1", lambda node: delete(node, context))
        assert f"{', '.join(steps)}: {outcome}" == expected

    in_world(1, WorldOptions(nodes=3, partitions=8), scenario)
