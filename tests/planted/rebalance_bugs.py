"""Planted bugs in rebalancing. Each omits part of the rule in `core/cluster/placement.py`."""

import contextlib

from dynamo.core.cluster import preference_list
from dynamo.core.cluster.gossip_records import PLACEMENT
from dynamo.core.cluster.placement import decode_placement
from dynamo.core.quorums.replica_failures import ReplicaFailure
from dynamo.core.rebalancing.paxos import AcceptorState
from dynamo.core.rebalancing.rebalance_progress import ClusterRebalanceProgress
from dynamo.errors import StaleEpoch, UnknownEpoch
from dynamo.node.membership.gossip_record_store import GossipRecordStore
from dynamo.node.peers.epochs import EpochSynchroniser
from dynamo.node.placement import voter
from dynamo.node.placement.decommissioner import Decommissioner
from dynamo.node.requests.writes import quorum_write as writes
from dynamo.node.requests.writes.writer import Writer
from dynamo.node.streaming.new_replicas import IncomingPartitionCopier
from dynamo.storage.hints.hints import HintStore
from tests.planted.replacing import replaced


def _ignores(refusal):
    def wrong(right):
        def check(*arguments):
            with contextlib.suppress(refusal):
                right(*arguments)

        return check

    return replaced(EpochSynchroniser, "check_request_epoch", wrong)


def replicas_do_not_refuse():
    return _ignores(StaleEpoch)


def a_replica_behind_answers_without_learning():
    return _ignores(UnknownEpoch)


def reads_ask_only_the_old_set():
    def wrong(right):
        def new_tally(quorum, slots, sets, *others, **options):
            return right(quorum, slots, sets[:1], *others, **options)

        return new_tally

    return replaced(preference_list, "ReadTally", wrong)


def the_switch_does_not_wait():
    return replaced(
        ClusterRebalanceProgress, "incomplete_replicas", lambda _: lambda survey, partition: []
    )


def only_one_old_replica_is_compared():
    return replaced(
        IncomingPartitionCopier, "_sources", lambda right: lambda *arguments: right(*arguments)[:1]
    )


def the_stage_is_not_on_disk():
    def wrong(right):
        def commit(memory, record, on_commit):
            if record.name[:1] != PLACEMENT or decode_placement(record).epoch == 1:
                return right(memory, record, on_commit)
            for stored in memory.on_stored:
                stored(record)
            return on_commit(None)

        return commit

    return replaced(GossipRecordStore, "_commit", wrong)


def a_refused_write_keeps_its_answers():
    def wrong(right):
        def new_write(writer, key_request, *more):
            before, anew = key_request.phase, right(writer, key_request, *more)
            for node in before.stored_by if isinstance(before, writes.QuorumWrite) else ():
                anew.tally.record_stand_in_asked(f"earlier {node}", None)
                anew.stored_by.add(f"earlier {node}")
                anew.tally.record_success(f"earlier {node}")
            return anew

        return new_write

    return replaced(Writer, "new_write", wrong)


def a_stand_in_replaces_a_refusal():
    return replaced(
        writes, "_FAILURE_BY_ERROR", lambda right: right | {StaleEpoch: ReplicaFailure.OTHER}
    )


def a_vote_needs_no_rollback_check():
    return replaced(voter.Voter, "disk_id_for_vote", lambda _: property(lambda one: one.disk_id))


def a_promise_is_forgotten():
    return replaced(
        voter, "encode_acceptor_state", lambda right: lambda promises: right(AcceptorState())
    )


@contextlib.contextmanager
def a_leaver_ends_with_hints():
    async def nothing(leaving):
        pass

    with (
        replaced(HintStore, "is_empty", lambda _: True),
        replaced(Decommissioner, "_forward_hints", lambda _: nothing),
    ):
        yield
