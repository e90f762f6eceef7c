"""Finding, downloading and building Toxiproxy, and the choice of the relay in its place."""

import asyncio
import hashlib
import os
import shutil
from pathlib import Path

import pytest

from chaos.clusters.local.ports import HOST, free_ports
from chaos.clusters.proxies import choice
from chaos.clusters.proxies.choice import run_proxy_server
from chaos.clusters.proxies.toxiproxy import install, installers
from chaos.clusters.proxies.toxiproxy.api import ToxiproxyClient
from chaos.clusters.proxies.toxiproxy.install import find_or_install, find_toxiproxy
from chaos.clusters.proxies.toxiproxy.installers import (
    RELEASE_URL,
    Installer,
    InstallFailed,
    ReleaseAsset,
)
from chaos.errors import ServerMissing, SettingError
from dynamo.core.ids import Address
from tests.lab.tcp_server import listening

pytestmark = pytest.mark.chaos


def closed_url() -> str:
    return f"http://{HOST}:{free_ports(1)[0]}"


@pytest.fixture(autouse=True)
def without_internet(monkeypatch):
    monkeypatch.setattr(installers, "RELEASE_URL", f"{closed_url()}/")
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


def heard(messages: list[str]) -> str:
    return " / ".join(messages)


def script(path, body):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)
    return path


# Finding and getting it


def elsewhere(tmp_path: Path, **names: str) -> dict[str, str]:
    """An environment in which there is no server."""
    return {"PATH": "", "XDG_CACHE_HOME": str(tmp_path), "TOXIPROXY_URL": closed_url()} | names


async def test_find_toxiproxy_searches_all_supported_locations(
    toxiproxy_bin: Path, toxiproxy: ToxiproxyClient, tmp_path: Path
) -> None:
    assert await find_toxiproxy(print, elsewhere(tmp_path)) is None

    named = await find_toxiproxy(print, elsewhere(tmp_path, TOXIPROXY_BIN=str(toxiproxy_bin)))
    assert named is not None
    assert named.binary == toxiproxy_bin

    running = await find_toxiproxy(
        print, elsewhere(tmp_path, TOXIPROXY_URL=f"http://{toxiproxy.address}")
    )
    assert running is not None
    assert (running.binary, running.running) == (None, toxiproxy.address)

    cached = install.cached_binary_path(elsewhere(tmp_path))
    cached.parent.mkdir(parents=True)
    cached.symlink_to(toxiproxy_bin)
    kept = await find_toxiproxy(print, elsewhere(tmp_path))
    assert kept is not None
    assert kept.binary == cached

    in_path = tmp_path / "toxiproxy-server"
    in_path.symlink_to(toxiproxy_bin)
    found = await find_toxiproxy(print, elsewhere(tmp_path, PATH=str(tmp_path)))
    assert found is not None
    assert found.binary == in_path


async def test_variables_take_precedence_over_a_program_in_path(toxiproxy_bin, toxiproxy, tmp_path):
    (tmp_path / "toxiproxy-server").symlink_to(toxiproxy_bin)
    environment = elsewhere(tmp_path, PATH=str(tmp_path), TOXIPROXY_URL=str(toxiproxy.address))
    assert (await find_toxiproxy(print, environment)).running == toxiproxy.address
    assert not any(name.startswith("lab-") for name in await toxiproxy.proxies())
    named = await find_toxiproxy(print, environment | {"TOXIPROXY_BIN": str(toxiproxy_bin)})
    assert named.binary == toxiproxy_bin


async def test_server_on_another_loopback_interface_is_reported_and_skipped(
    toxiproxy_bin, toxiproxy, tmp_path, monkeypatch
):
    create_proxies = ToxiproxyClient.create_proxies

    async def create_out_of_reach(api, specs):
        await create_proxies(api, [spec._replace(upstream=Address(HOST, closed)) for spec in specs])

    [closed] = free_ports(1)
    monkeypatch.setattr(ToxiproxyClient, "create_proxies", create_out_of_reach)
    (tmp_path / "toxiproxy-server").symlink_to(toxiproxy_bin)
    environment = elsewhere(tmp_path, PATH=str(tmp_path), TOXIPROXY_URL=str(toxiproxy.address))
    messages = []
    found = await find_toxiproxy(messages.append, environment)
    assert found.binary == tmp_path / "toxiproxy-server"
    [skipped] = messages
    assert ("$TOXIPROXY_URL" in skipped, "container" in skipped) == (True, True)
    assert not any(name.startswith("lab-") for name in await toxiproxy.proxies())


async def test_unusable_candidates_are_reported_and_skipped(toxiproxy_bin, tmp_path):
    old = script(tmp_path / "old" / "toxiproxy-server", "echo toxiproxy-server version 2.3.0")
    other = script(tmp_path / "other" / "toxiproxy-server", "echo I am something else")
    cached = install.cached_binary_path(elsewhere(tmp_path))
    cached.parent.mkdir()
    cached.symlink_to(toxiproxy_bin)
    path, messages = f"{old.parent}:{other.parent}", []
    found = await find_toxiproxy(
        messages.append, elsewhere(tmp_path, TOXIPROXY_BIN="/nowhere/server", PATH=path)
    )
    assert found.binary == cached
    named, closed, too_old, broken = messages
    assert "$TOXIPROXY_URL" in closed
    assert "$TOXIPROXY_BIN: /nowhere/server" in named
    assert (str(old) in too_old, "2.3.0" in too_old) == (True, True)
    assert (str(other) in broken, "I am something else" in broken) == (True, True)


async def test_outdated_binary_does_not_hide_later_one_in_path(toxiproxy_bin, tmp_path):
    old = script(tmp_path / "old" / "toxiproxy-server", "echo toxiproxy-server version 2.6.0")
    (tmp_path / old.name).symlink_to(toxiproxy_bin)
    found = await find_toxiproxy(print, elsewhere(tmp_path, PATH=f"{old.parent}:{tmp_path}"))
    assert found.binary == tmp_path / old.name


async def test_damaged_cache_and_invalid_url_are_reported(tmp_path):
    cached, messages = install.cached_binary_path(elsewhere(tmp_path)), []
    cached.parent.mkdir()
    cached.touch()
    assert (
        await find_toxiproxy(messages.append, elsewhere(tmp_path, TOXIPROXY_URL="http://host:port"))
        is None
    )
    assert "$TOXIPROXY_URL" in messages[0]
    assert str(cached) in messages[1]


async def fails(_: Path) -> Path:
    raise InstallFailed("the moon is full")


async def test_install_error_lists_causes_and_remedies(tmp_path: Path) -> None:
    messages: list[str] = []
    routes = [Installer("a long walk", fails), Installer("a short walk", fails)]
    with pytest.raises(ServerMissing) as missing:
        await find_or_install(messages.append, elsewhere(tmp_path), routes)
    assert "install Go 1.23" in str(missing.value)
    assert "$TOXIPROXY_BIN" in str(missing.value)
    assert "a long walk: the moon is full; a short walk: the moon is full" in str(missing.value)
    assert "trying a short walk" in messages


async def test_install_uses_first_working_installer(toxiproxy_bin: Path, tmp_path: Path) -> None:
    async def no_server(directory: Path) -> Path:
        made = directory / "server"
        made.write_text("#!/bin/sh\necho I am something else\n")
        return made

    async def copied(directory: Path) -> Path:
        return Path(shutil.copy(toxiproxy_bin, directory / "server"))

    messages: list[str] = []
    routes = [Installer("a fake", no_server), Installer("a copy", copied)]
    environment = elsewhere(tmp_path)
    found = await find_or_install(messages.append, environment, routes)
    assert found.binary == install.cached_binary_path(environment)
    assert "I am something else" in heard(messages)
    again = await find_or_install(messages.append, environment, [Installer("never", fails)])
    assert again.binary == found.binary
    assert [path.name for path in found.binary.parent.iterdir()] == [found.binary.name]


async def test_concurrent_installs_do_not_conflict(toxiproxy_bin: Path, tmp_path: Path) -> None:
    async def copied(directory: Path) -> Path:
        return Path(shutil.copy(toxiproxy_bin, directory / "server"))

    environment, routes = elsewhere(tmp_path), [Installer("a copy", copied)]
    await asyncio.gather(*(find_or_install(print, environment, routes) for _ in range(3)))
    cached = install.cached_binary_path(environment)
    assert list(cached.parent.iterdir()) == [cached]


async def test_outdated_go_toolchain_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    go = tmp_path / "go"
    go.write_text("#!/bin/sh\necho go1.19.8\n")
    go.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    _, installed, _ = installers.default_installers()
    with pytest.raises(InstallFailed, match=r"1\.23 or later is required, found go1\.19\.8"):
        await installed.get(tmp_path)


async def test_stalled_build_times_out(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    go = tmp_path / "go"
    go.write_text('#!/bin/sh\n[ "$1" = env ] && echo go1.30.1 || /bin/sleep 60\n')
    go.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(installers, "SILENCE_S_MAX", 0.5)
    _, installed, _ = installers.default_installers()
    async with asyncio.timeout(5):
        with pytest.raises(InstallFailed, match=r"go install -v made no progress for 0.5 s"):
            await installed.get(tmp_path)


async def test_progressing_build_does_not_time_out(tmp_path, monkeypatch):
    build = 'for n in $(/usr/bin/seq 20); do [ "$2" = -v ] && echo $n; /bin/sleep 0.1; done'
    script(tmp_path / "go", f'[ "$1" = env ] && echo go1.30.1 && exit; {build}')
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(installers, "SILENCE_S_MAX", 1.0)
    _, installed, _ = installers.default_installers()
    assert await installed.get(tmp_path) == tmp_path / "server"


async def test_download_with_wrong_hash_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def something(url: str, _: float) -> bytes:
        assert url == installers.RELEASE_URL + "toxiproxy-server-linux-amd64"
        return b"something"

    monkeypatch.setattr(installers, "_download", something)
    monkeypatch.setattr("platform.system", lambda: "Linux")
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    release, *_ = installers.default_installers()
    with pytest.raises(InstallFailed, match="checksum mismatch"):
        await release.get(tmp_path)
    assert os.listdir(tmp_path) == []


def test_releases_are_pinned_by_sha256() -> None:
    assert RELEASE_URL.endswith("/v2.12.0/")
    for release in installers.RELEASES.values():
        assert len(bytes.fromhex(release.sha256)) == 32
    assert len({release.sha256 for release in installers.RELEASES.values()}) == len(
        installers.RELEASES
    )


# The choice between Toxiproxy and the relay


async def start(tmp_path, environment):
    """What a start says."""
    messages = []
    async with (
        asyncio.timeout(30),
        run_proxy_server(tmp_path, messages.append, environment) as proxy,
    ):
        assert await proxy.api.proxies()
    return messages


async def test_toxiproxy_is_default_unless_relay_is_requested(toxiproxy_bin, tmp_path):
    environment = elsewhere(tmp_path, TOXIPROXY_BIN=str(toxiproxy_bin))
    [line] = await start(tmp_path, environment)
    assert "Toxiproxy 2.12.0" in line
    [line] = await start(tmp_path, environment | {"CHAOS_PROXY": "relay"})
    assert "built-in relay" in line


async def test_unavailable_or_unknown_proxy_choice_raises(tmp_path):
    with pytest.raises(ServerMissing, match="dynamo chaos doctor"):
        await start(tmp_path, elsewhere(tmp_path, CHAOS_PROXY="toxiproxy"))
    with pytest.raises(SettingError, match="toxiproxy or relay"):
        await start(tmp_path, elsewhere(tmp_path, CHAOS_PROXY="socat"))


async def test_downloaded_release_is_used(toxiproxy_bin, tmp_path, monkeypatch):
    content = toxiproxy_bin.read_bytes()
    release = ReleaseAsset("server", hashlib.sha256(content).hexdigest())
    monkeypatch.setattr(installers, "RELEASES", dict.fromkeys(installers.RELEASES, release))

    async def send_release(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(content) + content)

    async with listening(free_ports(1)[0], send_release) as address:
        monkeypatch.setattr(installers, "RELEASE_URL", f"http://{address}/")
        assert (
            "Toxiproxy 2.12.0, newly installed" in (await start(tmp_path, elsewhere(tmp_path)))[-1]
        )


@pytest.mark.parametrize(
    "trouble", ["stall", "trickle", "stalled proxy", "dead proxy", "bad proxy"]
)
async def test_failed_download_falls_back_to_relay_without_building(trouble, tmp_path, monkeypatch):
    async def serve(reader, writer):
        if trouble == "trickle":
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 9000000\r\n\r\n")
            while not writer.is_closing():
                writer.write(b"x")
                await asyncio.sleep(0.02)
        await reader.read()

    monkeypatch.setattr(choice, "QUICK_DOWNLOAD_S_MAX", 0.2)
    monkeypatch.setenv("PATH", str(script(tmp_path / "go", f": >{tmp_path}/built").parent))
    async with listening(free_ports(1)[0], serve) as address:
        monkeypatch.setattr(installers, "RELEASE_URL", f"http://{address}/")
        proxies = {"stalled": f"http://{address}", "dead": closed_url(), "bad": "http://[:x"}
        if trouble.endswith("proxy"):
            monkeypatch.setenv("http_proxy", proxies[trouble.split()[0]])
        async with asyncio.timeout(15):
            skipped, last = await start(tmp_path, elsewhere(tmp_path))
            with pytest.raises(ServerMissing, match="cannot download http"):  # what `doctor` shows
                await find_or_install(
                    print, elsewhere(tmp_path), [installers.download_installer(0.2)]
                )
    assert "$TOXIPROXY_URL" in skipped
    assert "could not download" in last
    assert "built-in relay" in last
    assert "dynamo chaos doctor" in last
    assert not (tmp_path / "built").exists()


@pytest.mark.parametrize(
    ("cache", "reason"), [("~nobody-at-all", "cannot determine the home"), ("file", "Not a dir")]
)
async def test_unusable_cache_falls_back_to_relay(cache, reason, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "file").touch()
    environment = elsewhere(tmp_path, XDG_CACHE_HOME=cache)
    *_, last = await start(tmp_path, environment)
    assert "built-in relay" in last
    with pytest.raises(ServerMissing, match=reason):  # what `doctor` shows
        await find_or_install(print, environment, [])
