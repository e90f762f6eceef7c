"""Wrong rules for quorums that count machines."""

from dataclasses import replace
from unittest.mock import patch

from dynamo.core.cluster.placement import Placement, QuorumUnit
from dynamo.core.cluster.ring import PreferenceList
from dynamo.core.quorums import requirements
from dynamo.core.rebalancing import next_placement
from tests.planted.replacing import replaced


def requires_only_nodes():
    return patch.object(requirements, "require_machines", lambda *_: [])


def accepts_any_stand_in():
    return patch.object(
        PreferenceList, "eligible_stand_ins", lambda _list, _primary, free, _asked: free
    )


def warns_by_counting_nodes():
    return patch.object(PreferenceList, "quorum_size_of", lambda _list, nodes, *_: len(nodes))


def never_changes_over():
    return patch.object(next_placement, "is_due_to_count_machines", lambda _survey: False)


def skips_the_pending_state():
    def wrong(to_gossip_record):
        def without_pending_state(placement):
            if placement.quorum_unit is QuorumUnit.MACHINE_PENDING:
                placement = replace(placement, quorum_unit=QuorumUnit.MACHINE)
            return to_gossip_record(placement)

        return without_pending_state

    return replaced(Placement, "to_gossip_record", wrong)
