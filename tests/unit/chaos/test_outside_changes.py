"""The cluster's state when its proxies or its nodes disagree with the injected faults."""

import pytest
from msgspec.structs import replace

from chaos.clusters.cluster_state import ClusterState
from chaos.clusters.proxies.outside_changes import OutsideChanges
from chaos.clusters.proxies.toxiproxy.messages import ProxyJson, ProxySpec, ToxicJson
from chaos.faults.active import ActiveFaults
from chaos.faults.fault import Fault
from chaos.faults.links import Link, LinkState, all_links, link_state_under_effects
from dynamo.core.ids import Address

NODES = dict.fromkeys(["n1", "n2", "n3"], ("", "serving"))
LINKS = all_links(NODES)
INTACT = dict.fromkeys(LINKS, LinkState())
HEALTHY = ClusterState.of(NODES, ActiveFaults())


def proxies_in(states):
    spec = ProxySpec("link", Address("127.0.0.1", 1), Address("127.0.0.1", 2))
    return {link: ProxyJson.from_spec(spec, state) for link, state in states.items()}


def with_toxics(*toxics):
    proxies = proxies_in(INTACT)
    link = Link("n1", "n2")
    proxies[link] = replace(proxies[link], toxics=list(toxics))
    return OutsideChanges.between(INTACT, proxies)


def toxic(kind, name="mine", toxicity=1.0, **attributes):
    return ToxicJson(
        name=name, type=kind, stream="Upstream", toxicity=toxicity, attributes=attributes
    )


@pytest.mark.parametrize(
    "command",
    [
        "split n1",
        "cut n1 n2 --one-way",
        "cut n1 n2 --one-way --how refuse",
        "cut n1 n3 --how stall",
        "delay n1 n2 --ms 100",
        "delay n1 n2 --ms 900",
    ],
)
def test_fault_has_the_same_effect_whoever_injects_it(command):
    faults = ActiveFaults()
    faults.begin(None, Fault.parse(command).resolve_nodes(NODES), list(NODES), ())
    injected = ClusterState.of(NODES, faults)
    states = {link: link_state_under_effects(link, [faults.link_effect(LINKS)]) for link in LINKS}
    assert not OutsideChanges.between(states, proxies_in(states))
    added = OutsideChanges.between(INTACT, proxies_in(states)).apply_to(HEALTHY)
    assert replace(added, others=[]) == injected
    removed = OutsideChanges.between(states, proxies_in(INTACT)).apply_to(injected)
    assert replace(removed, others=[]) == HEALTHY


@pytest.mark.parametrize(
    ("added", "is_up", "blocks"),
    [
        (toxic("timeout", timeout=0), False, True),
        (toxic("timeout", toxicity=0.5, timeout=0), None, False),
        (toxic("timeout", toxicity=0, timeout=0), True, False),
        (toxic("bandwidth", rate=0), False, True),
        (toxic("latency", latency=9000, jitter=0), None, True),
        (toxic("slow_close", delay=1), None, False),
    ],
)
def test_only_a_certain_cut_is_reported_as_one(added, is_up, blocks):
    changes = with_toxics(added)
    assert changes.apply_to(HEALTHY).expects_up("n1", "n2") is is_up
    assert changes.blocks_traffic is blocks


def test_default_name_of_a_toxic_is_omitted():
    assert with_toxics(toxic("timeout", "timeout_Upstream")).describe() == "timeout on n1>n2"


def test_names_are_escaped_and_abridged():
    changes = with_toxics(*(toxic("timeout", f"{i}\x1b\n`$(x)" * 50) for i in range(100)))
    assert changes.describe().isprintable()
    assert changes.describe().endswith("and 96 more")
    assert len(changes.describe()) < 400
    [advice] = with_toxics(toxic("timeout", "\x1b $(x)")).describe_removal("http://proxy")
    assert "`curl -X DELETE http://proxy/proxies/link/toxics/%1B%20%24%28x%29`" in advice


def test_outage_that_only_the_nodes_report_is_described():
    state = HEALTHY.with_peer_reports({"n1": ["n1", "n2"], "n2": ["n1", "n2"], "n3": ["n3"]})
    assert state.describe_faults() == ["n3 unreachable from n1,n2", "n1,n2 unreachable from n3"]
    assert state.describe_reachable_quorums([list(NODES)]).endswith("no quorum is available at n3.")
