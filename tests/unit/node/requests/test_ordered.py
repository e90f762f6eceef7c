"""Steps of an ordered update that a batch may repeat."""

import pytest

from dynamo.core.datatypes.operations import Delete, Update
from dynamo.core.datatypes.versions import DatatypeVersion, encode_version
from dynamo.core.encoding.codec import encode_value
from dynamo.core.ids import Key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.versioning.siblings import EMPTY
from dynamo.features.redis.api.databases import DATABASES
from dynamo.node.requests.scope import RequestScope
from dynamo.node.updates import paxos_steps
from tests.unit.http.nodes import running


async def test_merging_a_write_that_arrives_after_the_read_requires_write_back():
    arrived = EMPTY.write(b"a" * 8, encode_value(encode_version(DatatypeVersion({}), 0)), {}, 0)
    quorums = ReadQuorum(n=1, r=1, sloppy=False), WriteQuorum(n=1, w=1, sloppy=False)
    async with running() as node:
        coordinator, key = node.coordinator, Key(*DATABASES[0], b"k")
        delete = coordinator.update(key, Update((Delete(),)), *quorums, RequestScope(5))
        await paxos_steps.await_ballot(node.terms, delete)
        delete.attempt.route, delete.holders = node.view.route(delete.encoded, 1, sloppy=False), 1
        for _ in range(2):
            with pytest.raises(paxos_steps.NeedsWriteBack):
                paxos_steps.assign_stamp(node.terms, delete, arrived)
