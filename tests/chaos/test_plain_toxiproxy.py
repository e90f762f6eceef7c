"""A chaos test that creates its network partition with `toxiproxy-python` alone."""

import itertools
import time

import pytest
from toxiproxy import Toxiproxy

from dynamo import TEXT, StandInWarning

pytestmark = pytest.mark.core


def test_writes_on_both_sides_of_a_partition_become_siblings(dynamo_cluster):
    toxiproxy = Toxiproxy()
    toxiproxy.update_api_consumer(*dynamo_cluster.proxy_address())
    pairs = list(itertools.product(["n1", "n2"], ["n3", "n4", "n5"]))
    pairs += [(target, source) for source, target in pairs]  # each direction is a separate link
    links = [toxiproxy.get_proxy(dynamo_cluster.link_name(*pair)) for pair in pairs]

    with dynamo_cluster.sync_client("n1") as n1, dynamo_cluster.sync_client("n3") as n3:
        left, right = (client.bucket("carts", codec=TEXT) for client in (n1, n3))
        for link in links:
            link.disable()
        with pytest.warns(StandInWarning):  # the key's primaries are n3, n4 and n5
            left.put("bob", "milk")
        right.put("bob", "tea")
        assert right.get("bob").values == ("tea",)

        for link in links:
            link.enable()
        deadline_s = time.monotonic() + 15
        while sorted(right.get("bob").values) != ["milk", "tea"]:
            assert time.monotonic() < deadline_s, "the milk never reached the primaries"
            time.sleep(0.1)
