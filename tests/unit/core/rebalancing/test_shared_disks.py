"""Plans and admissions when several nodes receive data on one disk."""

import pytest

from dynamo.core.rebalancing.changes import MembershipChanges, planned_placement
from dynamo.core.rebalancing.rebalance_progress import decode_progress, encode_progress
from dynamo.core.rebalancing.report import rebalance_status_of
from dynamo.core.rebalancing.shared_disks import DiskSpace
from dynamo.errors import BadRequest
from tests.unit.core.rebalancing.clusters import COPY_BYTES, SEAT, initial_placement, surveyed

SHARE_BYTES = 12 * COPY_BYTES  # 96 copies on eight nodes
SMALL = DiskSpace(b"sda", 2 * SHARE_BYTES - 1)
LARGE = DiskSpace(b"sda", 2 * SHARE_BYTES)
JOIN = MembershipChanges(join=["a", "b"])


def arriving(first, second, second_machine="m"):
    """Two new nodes, each with a size limit that just holds its share."""
    limit = {"room_bytes": SHARE_BYTES}
    return surveyed(
        initial_placement(6),
        a={"seat": SEAT._replace(machine="m"), "disk_space": first, **limit},
        b={"seat": SEAT._replace(machine=second_machine), "disk_space": second, **limit},
    )


def test_nodes_that_fit_only_separately_are_rejected():
    survey = arriving(SMALL, SMALL)
    with pytest.raises(BadRequest, match="a, b share a disk"):
        planned_placement(JOIN, survey)
    assert not survey.admissible_nodes
    assert [wait.node for wait in rebalance_status_of(survey).waits] == ["a", "b"]


@pytest.mark.parametrize(
    "disks",
    [
        (LARGE, LARGE),
        (SMALL, SMALL._replace(disk=b"sdb")),
        (SMALL, SMALL._replace(unused_bytes=1)),
        (SMALL, SMALL, "another machine"),
        (None, None),
    ],
)
def test_nodes_that_fit_are_accepted(disks):
    survey = arriving(*disks)
    assert planned_placement(JOIN, survey).joining_members == {"a", "b"}
    assert survey.admissible_nodes.keys() == {"a", "b"}


def test_admission_counts_node_that_is_still_copying_to_same_disk():
    report = {"seat": SEAT._replace(machine="m"), "disk_space": SMALL}
    moving = planned_placement(
        MembershipChanges(join=["a"]), surveyed(initial_placement(6), a=report)
    )
    assert not surveyed(moving, a=report, b=report).admissible_nodes


def test_disk_is_encoded_only_if_reported():
    reports = arriving(SMALL, None).progress_by_node
    assert decode_progress(encode_progress(reports["a"])) == reports["a"]
    assert b"disk_space" not in encode_progress(reports["b"])
