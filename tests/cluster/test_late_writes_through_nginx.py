"""Where a reset is not forwarded, as by nginx, only its deadline stops an abandoned write."""

import time

import pytest

from dynamo import Client, DynamoError
from tests.support.delaying_relay import DelayingRelay
from tests.support.http_client import connected, serving
from tests.support.http_proxies import running_proxy
from tests.support.processes import eventually
from tests.unit.http.nodes import running

pytestmark = [pytest.mark.cluster]

PATH = "/buckets/b/keys/k"


@pytest.mark.parametrize("proxy", ["nginx", "haproxy-by-key"])
@pytest.mark.parametrize("skew_s", [-3600, 3600])
@pytest.mark.sample_combinations
async def test_timed_out_put_does_not_replace_a_newer_value(tmp_path, skew_s, proxy):
    async def has_late_response():
        return bool(relay.late_responses)

    async with (
        running(wall_ms=lambda: int(1000 * (time.time() + skew_s))) as node,
        serving(node) as server,
        connected(server) as direct,
    ):
        relay = DelayingRelay("127.0.0.1", server.port)
        async with (
            relay.serving() as relay_url,
            running_proxy(proxy, tmp_path, [relay_url] * 3) as url,
            Client(url) as client,
        ):
            await client.bucket("b").put("k", bytes(2**21))  # may be rejected during its upload
            relay.delay_from(b"POST ")
            with pytest.raises(DynamoError):
                await client.bucket("b").put("k", b"abandoned", timeout_s=1)
            assert (await direct.put(PATH, b"newer")).status == 204
            relay.release()
            await eventually(has_late_response, within_s=30, what="the late put gets a response")
        assert (await direct.get(PATH)).body == b"newer"
    assert b"X-Dynamo-Error: deadline-passed" in relay.late_responses[0]
