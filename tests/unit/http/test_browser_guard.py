"""Cross-site and unknown-host requests are rejected; other clients are unaffected."""

from pathlib import Path

import pytest

from dynamo.core.ids import NodeId
from dynamo.net.browser_guard import allowed_hosts_of, refusal_reason
from dynamo.settings.schema import NodeConfig
from tests.support.http_client import PLAIN, connected, serving
from tests.support.routes import ROUTES
from tests.unit.http.nodes import running

HERE = "127.0.0.1:8098"


def config(http_host="127.0.0.1", **settings):
    return NodeConfig(node_id=NodeId("n1"), data_dir=Path("any"), http_host=http_host, **settings)


@pytest.mark.parametrize(
    ("headers", "answered"),
    [
        # Programs: curl, Riak's clients, Prometheus; an HTTP/1.0 health check sends no Host.
        ({}, True),
        ({"Host": HERE}, True),
        ({"Host": HERE, "Accept": "*/*", "User-Agent": "Prometheus/2.53"}, True),
        # A browser that opens a page of this node, and that page.
        ({"Host": HERE, "Sec-Fetch-Site": "none"}, True),
        ({"Host": HERE, "Sec-Fetch-Site": "same-origin", "Origin": f"http://{HERE}"}, True),
        ({"Host": HERE, "Origin": f"http://{HERE}", "Referer": f"http://{HERE}/stats"}, True),
        ({"Host": "LocalHost", "Origin": "http://localhost"}, True),
        ({"Host": "localhost", "Origin": "http://localhost.:80"}, True),
        ({"Host": "[::1]:8098", "Origin": "http://[::1]:8098"}, True),
        # A page of another site: a fetch, a form, an image, a websocket, a file, a sandboxed frame.
        ({"Host": HERE, "Sec-Fetch-Site": "cross-site"}, False),
        ({"Host": HERE, "Sec-Fetch-Site": "same-site"}, False),
        ({"Host": HERE, "Sec-Fetch-Site": "cross-site", "Origin": f"http://{HERE}"}, False),
        ({"Host": HERE, "Origin": "https://other.example"}, False),
        ({"Host": HERE, "Origin": "http://127.0.0.1:3000"}, False),
        ({"Host": HERE, "Origin": "http://127.0.0.1"}, False),
        ({"Host": HERE, "Origin": "null"}, False),
        ({"Host": HERE, "Origin": ""}, False),
        ({"Host": HERE, "Origin": f"ftp://{HERE}"}, False),
        ({"Host": HERE, "Origin": f"http://{HERE}@other.example"}, False),
        ({"Host": HERE, "Origin": "http://[x"}, False),
        ({"Host": HERE, "Origin": f"http://{HERE}", "Referer": "http://other.example/"}, False),
        ({"Host": HERE, "Referer": "http://other.example/page"}, False),
        ({"Host": HERE, "Referer": ""}, False),
        ({"Host": HERE, "Referer": "http://127.0.0.1:x/"}, False),
        ({"Origin": "https://other.example"}, False),
        # The same where a proxy takes HTTPS, with the browser's Host and with one of its own.
        (
            {"Host": "localhost", "Origin": "https://localhost", "Referer": "https://localhost/"},
            True,
        ),
        ({"Host": "localhost:443", "Referer": "https://localhost/page"}, True),
        ({"Host": HERE, "Sec-Fetch-Site": "same-origin", "Origin": "https://store.example"}, True),
        ({"Host": HERE, "Sec-Fetch-Site": "cross-site", "Origin": "https://store.example"}, False),
        # A name that its owner lets resolve to this machine.
        ({"Host": "other.example:8098"}, False),
        ({"Host": "other.example:8098", "Sec-Fetch-Site": "same-origin"}, False),
        ({"Host": "localhost.other.example"}, False),
        ({"Host": "127.0.0.1.other.example"}, False),
        ({"Host": "x" * 400}, False),
        ({"Host": "[x"}, False),
        # Names and addresses that cannot be anybody else's.
        ({"Host": "localhost:8098"}, True),
        ({"Host": "LOCALHOST.:8098"}, True),
        ({"Host": "10.0.0.7:80"}, True),
        ({"Host": "[FE80::1]"}, True),
    ],
)
def test_loopback_node_allows_non_browser_and_same_origin_requests(headers, answered):
    assert (refusal_reason(headers, allowed_hosts_of(config())) is None) == answered


@pytest.mark.parametrize(
    ("settings", "host", "answered"),
    [
        ({"http_names": ("Store.example",)}, "store.example:80", True),
        ({"http_names": ("store.example.",)}, "STORE.example", True),
        ({"http_names": ("store.example",)}, "other.example", False),
        ({"advertise_host": "tunnel.example"}, "tunnel.example:8098", True),
        ({"http_host": "::1"}, "other.example", False),
        ({"http_host": "localhost"}, "other.example", False),
        ({"logins": "required"}, "other.example", False),
        ({"http_host": "10.0.0.7"}, "other.example", False),
        ({"http_host": "10.0.0.7", "logins": "trial"}, "other.example", False),
        ({"http_host": "10.0.0.7", "logins": "required"}, "db1.example", True),
        ({"http_host": "0.0.0.0", "advertise_host": "db1.example"}, "other.example", False),
        ({"http_host": "0.0.0.0", "advertise_host": "db1.example"}, "db1.example", True),
    ],
)
def test_node_without_logins_or_on_loopback_allows_only_known_hosts(settings, host, answered):
    assert (
        refusal_reason({"Host": host}, allowed_hosts_of(config(**settings))) is None
    ) == answered


@pytest.mark.parametrize("header", [("Origin", "https://other.example"), ("Host", "other.example")])
async def test_cross_site_requests_are_rejected_on_every_route(header):
    name, text = header
    # A rejected request must not reveal whether the node has joined a cluster.
    async with (
        running(joins=False) as node,
        serving(node) as server,
        connected(server) as client,
    ):
        static = ("/console", "/dynamo.js")  # these are the same on every node, and hold no data
        for path in sorted({route.path for route in ROUTES if not route.path.startswith(static)}):
            statuses = set()
            for method in ("GET", "HEAD", "PUT", "POST", "DELETE"):
                response = await client.ask(
                    method, path.replace("{", "").replace("}", ""), {**PLAIN, name: text}, b"{}"
                )
                assert "access-control-allow-origin" not in response.headers
                statuses.add(response.status)
            assert 403 in statuses <= {403, 405}, path
