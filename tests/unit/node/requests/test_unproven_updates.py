"""Updates do not rely on unconfirmed promises, replication or expiry."""

from types import SimpleNamespace
from unittest.mock import patch

import pytest

from dynamo.core.datatypes.content import Kind
from dynamo.core.datatypes.operations import AddInteger, Update
from dynamo.core.datatypes.versions import DatatypeVersion, encode_version
from dynamo.core.encoding.codec import encode_value
from dynamo.core.ids import Key, encode_key
from dynamo.core.quorums.quorum import ReadQuorum, WriteQuorum
from dynamo.core.versioning.siblings import EMPTY
from dynamo.core.versioning.stamps import ballot_of_plain_set, stamp_after
from dynamo.errors import BallotTooLow, DeadlineExceeded, QuorumError
from dynamo.features.redis.api.databases import DATABASES
from dynamo.node.requests.scope import RequestScope
from dynamo.node.updates import paxos_steps, updater
from tests.unit.http.nodes import running

KEY = Key(*DATABASES[0], b"k")
QUORUMS = ReadQuorum(n=1, r=1, sloppy=False), WriteQuorum(n=1, w=1, sloppy=False)


def increment(node):
    add = Update((AddInteger(Kind.COUNTER, 1),))
    return node.coordinator.update(KEY, add, *QUORUMS, RequestScope(5))


async def test_coordinator_with_lost_promises_does_not_count_local_copy():
    rebuilding = SimpleNamespace(has_all_data=False, may_have_lost=lambda _: True)
    async with running() as node:
        await increment(node)
        with patch.object(node.terms.acceptor, "_rebuild", rebuilding), pytest.raises(QuorumError):
            await increment(node)


async def test_plain_set_is_rejected_unless_ballot_exceeds_promised_floor():
    at, above = (stamp_after(b"", ballot_of_plain_set(b"here", at_us), 1) for at_us in (7, 8))
    async with running() as node:
        node.stores.promises.promise({}, 7, lambda _: None)
        node.terms.acceptor.check_write(encode_key(KEY), above)
        with pytest.raises(BallotTooLow):
            node.terms.acceptor.check_write(encode_key(KEY), at)


async def test_merging_a_write_that_arrives_after_write_back_requires_another():
    value = encode_value(encode_version(DatatypeVersion({}), 0))
    replicated = EMPTY.write(b"a" * 8, value, {}, 0)
    async with running() as node:
        await paxos_steps.await_ballot(node.terms, request := increment(node))
        request.attempt.replicated_version = request.attempt.ballot, replicated.clock()
        assert paxos_steps.assign_stamp(node.terms, request, replicated)
        with pytest.raises(paxos_steps.NeedsWriteBack):
            paxos_steps.assign_stamp(node.terms, request, replicated.write(b"b" * 8, value, {}, 0))


async def test_expiry_is_not_confirmed_if_read_of_all_primaries_fails():
    async with running() as node:
        (request := increment(node)).attempt.settled_ms = 1000
        await request.steps._updater.confirm_expiry(request, request.deadline_s)
        assert request.attempt.settled_ms == 1000
        with patch.object(updater, "make_extra_read", side_effect=DeadlineExceeded):
            await request.steps._updater.confirm_expiry(request, request.deadline_s)
        assert request.attempt.settled_ms == 0


async def test_acknowledgements_of_a_write_without_the_update_are_not_reported():
    unmet = QuorumError("W", needed=3, got=2, definite=False, acks=2)
    async with running() as node:
        writer = (request := increment(node)).steps._update_writer
        with (
            patch.object(type(writer), "store", side_effect=unmet),
            pytest.raises(QuorumError) as raised,
        ):
            await request.steps._coordinate(request)
        assert (raised.value.definite, raised.value.acks) == (True, 0)
