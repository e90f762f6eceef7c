"""The manual's `toxiproxy-python` test, and the methods of `dynamo_cluster` that it uses."""

import re
import runpy
from pathlib import Path

import pytest
from toxiproxy import Toxiproxy

from chaos.errors import SettingError
from tests.demo.proxies import with_each_proxy

pytestmark = [pytest.mark.chaos, pytest.mark.usefixtures("toxiproxy_python")]

EXAMPLE = Path(__file__).parents[1] / "chaos/test_plain_toxiproxy.py"


def run_example(cluster):
    runpy.run_path(EXAMPLE)["test_writes_on_both_sides_of_a_partition_become_siblings"](cluster)


@with_each_proxy
def test_example_passes(dynamo_cluster):
    run_example(dynamo_cluster)
    dynamo_cluster.recover()
    with dynamo_cluster.sync_client("n1") as client:
        assert len(client.bucket("carts").get("bob", pr=3).siblings) == 2


@pytest.mark.costly("demo/test_toxiproxy_example.py", "test_example_passes")
def test_example_fails_without_hinted_handoff_and_repair(dynamo_cluster):
    dynamo_cluster.reset(hinted_handoff=False, read_repair=False, anti_entropy=False)
    with pytest.raises(AssertionError, match="never reached the primaries"):
        run_example(dynamo_cluster)


@with_each_proxy
def test_reset_undoes_changes_made_through_the_proxy_api(dynamo_cluster):
    server = Toxiproxy()
    server.update_api_consumer(*dynamo_cluster.proxy_address())
    cut = dynamo_cluster.link_name("n1", "n2")
    slow = dynamo_cluster.link_name("n2", "n1")
    assert re.fullmatch(r".+\.n1~n2", cut)
    server.get_proxy(cut).disable()
    server.get_proxy(slow).add_toxic(type="latency", attributes={"latency": 60_000})

    dynamo_cluster.reset()
    assert server.get_proxy(cut).enabled
    assert server.get_proxy(slow).toxics() == {}


def test_link_name_requires_two_different_nodes(dynamo_cluster):
    for source, target in [("n1", "n1"), ("n1", "n9"), ("n1,n2", "n3"), ("", "n1,n2")]:
        with pytest.raises(SettingError):
            dynamo_cluster.link_name(source, target)
