"""Which requests the demo's server accepts, and how a new shell runs the commands it prints."""

from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import make_mocked_request

from chaos.demo.run import shell_invocation
from chaos.demo.server import make_guard, page_hosts
from dynamo.settings.schema import NodeConfig

CODESPACE = {"CODESPACE_NAME": "lab", "GITHUB_CODESPACES_PORT_FORWARDING_DOMAIN": "ports.example"}
LINK = {"Sec-Fetch-Site": "cross-site", "Referer": "https://code.example/"}


async def send(method, path, headers):
    async def handler(request):
        return web.Response()

    config = NodeConfig(node_id="n1", data_dir=Path("n1"), http_names=("lab.example",))
    guard = make_guard(page_hosts(config, 8097, CODESPACE), Path("data/dynamo-up.toml"))
    request = make_mocked_request(method, path, {"Host": "localhost:8097"} | headers)
    return await guard(request, handler)


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [("GET", "/", 200), ("POST", "/", 403), ("GET", "/page/state", 403), ("POST", "/verbs", 403)],
)
async def test_guard_accepts_a_cross_site_request_only_for_the_page(method, path, status):
    assert (await send(method, path, LINK)).status == status


@pytest.mark.parametrize("host", ["localhost:9000", "lab.example", "lab-8097.ports.example"])
async def test_guard_accepts_only_same_site_commands_through_a_forwarded_port(host):
    for origin, status in ((host, 200), ("other-8097.ports.example", 403)):
        headers = {"Host": host, "Origin": f"https://{origin}"}
        assert (await send("POST", "/verbs", headers)).status == status


@pytest.mark.parametrize("path", ["/", "/page/state"])
async def test_guard_rejects_an_unknown_host_and_names_the_setting(path):
    response = await send("GET", path, {"Host": "other-8097.ports.example"})
    assert response.status == 403
    assert "http_names in the [node] section of data/dynamo-up.toml" in response.text


def test_shell_invocation_does_not_depend_on_the_current_path(tmp_path, monkeypatch):
    scripts = tmp_path / "my env" / "bin"
    scripts.mkdir(parents=True)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(scripts))
    installation = scripts.parent, Path("/usr/bin/python3")
    assert shell_invocation(*installation) == ([], "/usr/bin/python3 -m dynamo")
    (scripts / "dynamo").touch(0o755)
    assert shell_invocation(*installation) == ([], f"'{scripts}/dynamo'")
    (scripts / "activate").touch()
    assert shell_invocation(*installation) == ([". 'my env/bin/activate'"], "dynamo")
