"""The torn streams experiment: requests complete and connections are restored."""

from collections import Counter
from random import Random

import msgspec
import pytest

from chaos.checkers.findings import Findings
from chaos.checkers.outcomes import LabVerdict
from chaos.checkers.recordings.recording import Operation, RequestOutcome
from chaos.experiments.catalogue.torn_streams import (
    AFTERWARDS,
    BEFORE,
    BROKEN_CONNECTIONS_ARE_CLOSED,
    ERRORS_ARE_EXPLAINED,
    NODES_RECONNECT,
    STRICT,
    TURNS,
    TornStreams,
    classify_error,
    draw_link_faults,
)
from chaos.faults.links import Link
from chaos.workloads.clients.lab_client import NEVER_RETURNED
from tests.unit.chaos.checkers.histories import FAIL, INFO, NODES, OK, HistoryBuilder, fault, marks
from tests.unit.chaos.experiments.findings import looked, rows, rule
from tests.unit.chaos.experiments.recordings import recording


def findings_for(
    *,
    error: str = "the connection ended",
    status: int | None = None,
    after: RequestOutcome = OK,
    peers: float = 4.0,
    files: float | None = 20.0,
) -> Findings:
    """Streams are torn from 2 to 10 s, and a request fails; two follow when all is over."""
    history = HistoryBuilder(mode=STRICT)
    torn = history.write("torn", at=(3.0, 3.1), outcome=INFO)
    history.read(at=(14.0, 14.1))
    history.read(at=(15.0, 15.1), outcome=after)
    history.operations[torn.index] = msgspec.structs.replace(torn, error=error, status=status)
    history.operations = [_explained(operation) for operation in history.operations]
    figures = {} if files is None else {f"{BEFORE}n1": 20.0, f"{AFTERWARDS}n1": files}
    history.head = {
        "modes": (STRICT,),
        "faults": (fault("torn", 2.0, 10.0, "n1>n2"),),
        "marks": marks(warm=0.5, healed=10.0, quiet=16.0),
        "figures": figures,
    }
    history.samples = [looked(1.0), looked(16.0, n2={"peers_connected": peers})]
    return TornStreams().conclude(recording(history.trial()))


def _explained(operation: Operation) -> Operation:
    if operation.outcome is OK or operation.error is not None:
        return operation
    return msgspec.structs.replace(operation, error="the request timed out")


def test_completed_requests_and_restored_connections_pass() -> None:
    assert {outcome.verdict for outcome in findings_for().rules} == {LabVerdict.PASS}


@pytest.mark.parametrize(
    ("error", "status"), [(NEVER_RETURNED, None), ("", None), ("it broke", 500)]
)
@pytest.mark.violates("torn_streams.ERRORS_ARE_EXPLAINED")
def test_unclassified_request_error_fails(error: str, status: int | None) -> None:
    outcome = rule(findings_for(error=error, status=status), ERRORS_ARE_EXPLAINED)
    assert (outcome.verdict, outcome.evidence) == (LabVerdict.FAIL, (0,))


@pytest.mark.violates("torn_streams.NODES_RECONNECT")
def test_request_errors_after_healing_fail() -> None:
    outcome = rule(findings_for(after=FAIL), NODES_RECONNECT)
    assert (outcome.verdict, outcome.evidence) == (LabVerdict.FAIL, (2,))


def test_peer_not_reconnected_fails() -> None:
    outcome = rule(findings_for(peers=3.0), NODES_RECONNECT)
    assert outcome.verdict is LabVerdict.FAIL
    assert [one.node for one in outcome.breaches] == ["n2"]


@pytest.mark.violates("torn_streams.BROKEN_CONNECTIONS_ARE_CLOSED")
def test_leaked_file_descriptors_fail() -> None:
    assert rule(findings_for(files=45.0), BROKEN_CONNECTIONS_ARE_CLOSED).verdict is LabVerdict.FAIL


def test_descriptor_rule_is_skipped_without_metric() -> None:
    assert BROKEN_CONNECTIONS_ARE_CLOSED.name not in {
        outcome.rule for outcome in findings_for(files=None).rules
    }


def test_each_round_affects_half_the_links_and_fault_kinds_are_balanced() -> None:
    among = [Link(a, b) for a in NODES for b in NODES if a != b]
    of_clients = [Link("c1", node) for node in NODES]
    drawn = [*draw_link_faults(Random(1), among, of_clients)]
    assert len(drawn) == TURNS
    for turn in drawn:
        directions = {one for fault in turn for one in fault.directions(NODES, ["c1"])}
        hit = {link for one in directions for link, _ in one.streams}
        assert len(hit) == len(among) // 2 + len(of_clients) // 2
    assert Counter(turn[0].kind for turn in drawn) == {"tear": 3, "slice": 3, "reset-links": 3}


def test_link_faults_are_deterministic_for_seed() -> None:
    links = [Link("n1", "n2"), Link("n2", "n1")]
    assert [*draw_link_faults(Random(7), links, links)] == [
        *draw_link_faults(Random(7), links, links)
    ]


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        ("n1: 2 of 3 replicas failed", "a node: # of # replicas failed"),
        ("n2: 1 of 3 replicas failed", "a node: # of # replicas failed"),
        ("the connection to http://127.0.0.1:80 ended: Server disconnected", None),
        ("the connection to http://127.0.0.1:99 ended: Server disconnected", None),
    ],
)
def test_classify_error_ignores_node_names_and_numbers(error: str, kind: str | None) -> None:
    failed = msgspec.structs.replace(HistoryBuilder().read(outcome=FAIL), error=error)
    assert classify_error(failed) == (kind or "connection closed before the response")


def test_table_separates_failed_and_unknown_writes() -> None:
    [table] = findings_for().tables
    assert rows(table) == [("the connection ended", "none", 0, 0, 1)]
