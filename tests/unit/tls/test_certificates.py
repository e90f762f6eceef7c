"""Creation, validation and live reloading of certificates."""

import asyncio
import errno
import os
import shutil
import ssl
import stat
from pathlib import Path

import pytest
from click.testing import CliRunner

from dynamo.api.api import Api
from dynamo.cli import main
from dynamo.core.support.metrics import values_by_name
from dynamo.errors import ConfigError
from dynamo.settings.advice import refusals_of_open_ports
from dynamo.settings.schema import NodeConfig
from dynamo.settings.toml_files import load
from dynamo.tls.authority import CA_LIFE, NODE_LIFE
from tests.support.http_client import serving
from tests.unit.http.nodes import running
from tests.unit.tls.certs import issued, loaded, today_s


def create(*words):
    return CliRunner().invoke(main, ["cert", "create", *map(str, words)], catch_exceptions=False)


def test_create_protects_private_keys_and_keeps_hosts_on_renewal(tmp_path):
    assert create(tmp_path, "--cluster", "books", "n1=10.0.0.1,db.example", "n2").exit_code == 0
    before = (tmp_path / "n1/node.pem").read_bytes()
    renewed = create(tmp_path)
    assert "db.example, 10.0.0.1" in renewed.output
    assert (tmp_path / "n1/node.pem").read_bytes() != before
    for key in ("ca.key", "n1/node.pem"):
        assert stat.S_IMODE((tmp_path / key).stat().st_mode) == 0o600
    assert sorted(path.name for path in (tmp_path / "n2").iterdir()) == ["ca.pem", "node.pem"]
    loaded(tmp_path / "n2")


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("new n1", "--cluster"),
        ("new --cluster shop. n1", "Java"),
        ("new --cluster a..b n1", "Java"),
        ("new --cluster Shop n1", "a-z"),
        ("new --cluster c", "specify the nodes"),
        ("new --cluster c ../n1", "valid node ID"),
        ("new --cluster c n1=host:8098", "port"),
        ("new --cluster c n1=", "host name"),
        ("made --cluster other n1", "books"),
        ("made/n1 n2", "ca.key"),
    ],
)
def test_invalid_arguments_create_nothing(tmp_path, line, cause):
    issued(tmp_path / "made", "n1")
    directory, *words = line.split()
    done = create(tmp_path / directory, *words)
    assert done.exit_code
    assert cause in done.output
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize(
    ("how", "cause"),
    [
        ({"days_ago": NODE_LIFE.days + 1}, "expired"),
        ({"days_ago": -2}, "not yet valid"),
        ({"cluster": "other"}, "dynamo://other/n1"),
    ],
)
def test_invalid_certificate_is_rejected_at_startup(tmp_path, how, cause):
    with pytest.raises(ConfigError, match=cause):
        loaded(issued(tmp_path, "n1", **how))


@pytest.mark.parametrize("damage", ["half", "missing", "of n2", "other authority", "its folder"])
def test_invalid_reload_keeps_old_certificate(tmp_path, damage):
    file = issued(tmp_path / "certs", "n1", days_ago=790) / "node.pem"
    certificates = loaded(file.parent)
    before = certificates.contexts
    match damage:
        case "half":
            file.write_bytes(file.read_bytes()[:500])
        case "missing":
            file.unlink()
        case "of n2":
            (issued(tmp_path / "certs", "n2") / "node.pem").replace(file)
        case "other authority":
            (issued(tmp_path / "other", "n1") / "node.pem").replace(file)
        case "its folder":
            shutil.copytree(issued(tmp_path / "other", "n1"), file.parent, dirs_exist_ok=True)
    certificates.reload_if_changed()
    metrics = values_by_name(certificates.metrics())
    assert certificates.contexts is before
    assert (
        metrics["certificate_files_refused"],
        round(metrics["certificate_expires_seconds"] / 86400),
    ) == (1, 10)
    issued(tmp_path / "certs", "n1")
    certificates.reload_if_changed()
    metrics = values_by_name(certificates.metrics())
    assert (
        metrics["certificate_files_refused"],
        round(metrics["certificate_expires_seconds"] / 86400),
    ) == (0, 800)


def test_expiring_ca_is_renewed_and_accepts_old_certificates(tmp_path):
    issued(tmp_path, "n1", days_ago=CA_LIFE.days - 100)
    old_authority = (tmp_path / "ca.pem").read_bytes()
    folder = issued(tmp_path, "n2")
    assert values_by_name(loaded(folder).metrics())["certificate_expires_seconds"] > 799 * 86400
    (folder / "ca.pem").write_bytes(old_authority)
    assert values_by_name(loaded(folder).metrics())["certificate_expires_seconds"] < 101 * 86400


def test_ca_renewal_lists_nodes_and_clients_that_need_new_certificate(tmp_path):
    issued(tmp_path, "n2", days_ago=CA_LIFE.days - 10)
    output = create(tmp_path, "n1").stdout
    assert all(word in output for word in ("n2", "clients", str(tmp_path / "ca.pem")))
    assert "ca.pem" not in create(tmp_path).stdout


def test_create_warns_if_new_node_lacks_shared_address(tmp_path):
    assert not create(tmp_path, "--cluster", "c", "n1=10.0.0.1,db", "n2=10.0.0.2,db").stderr
    assert "n3=10.0.0.3,db" in create(tmp_path, "n3=10.0.0.3").stderr
    assert not create(tmp_path, "n3=10.0.0.3,db.").stderr


def days_left(certificates):
    return round(values_by_name(certificates.metrics())["certificate_expires_seconds"] / 86400)


def test_ca_can_be_rotated_without_restart(tmp_path):
    folder, new = issued(tmp_path / "old", "n1", days_ago=700), issued(tmp_path / "new", "n1")
    certificates = loaded(folder)
    (folder / "ca.pem").write_text((new / "ca.pem").read_text() + (folder / "ca.pem").read_text())
    certificates.reload_if_changed()
    assert days_left(certificates) == 100
    shutil.copytree(new, folder, dirs_exist_ok=True)
    certificates.reload_if_changed()
    assert days_left(certificates) == 800


def test_unused_expired_ca_is_ignored(tmp_path):
    folder, past = issued(tmp_path / "new", "n1"), issued(tmp_path / "old", "n1", days_ago=4000)
    (folder / "ca.pem").write_text((past / "ca.pem").read_text() + (folder / "ca.pem").read_text())
    assert days_left(loaded(folder)) == 800


def test_reload_rejects_expired_http_certificate_and_warns_about_expiring_one(tmp_path, caplog):
    public = issued(tmp_path / "public", "www", days_ago=798) / "node.pem"
    certificates = loaded(issued(tmp_path / "certs", "n1"), http_cert=str(public))
    issued(tmp_path / "public", "www", days_ago=801)
    certificates.reload_if_changed()
    assert (days_left(certificates), certificates.why_invalid()) == (2, "")
    assert [(one.levelname, getattr(one, "file", None)) for one in caplog.records] == [
        ("ERROR", None),
        ("WARNING", public),
    ]


def test_expired_http_certificate_does_not_block_start_or_renewal(tmp_path):
    public = issued(tmp_path / "public", "www", days_ago=801) / "node.pem"
    certificates = loaded(issued(tmp_path / "certs", "n1"), http_cert=str(public))
    before = certificates.contexts
    issued(tmp_path / "certs", "n1")
    certificates.reload_if_changed()
    assert certificates.contexts is not before
    assert "http_cert" in certificates.why_invalid()


def test_separate_key_and_certificate_files_are_reloaded(tmp_path):
    def write_secret(days_ago, names):
        folder = issued(tmp_path / "certs", "n1", days_ago=days_ago)
        key, head, rest = (folder / "node.pem").read_text().partition("-----BEGIN CERT")
        texts = {"tls.key": key, "tls.crt": head + rest, "ca.crt": (folder / "ca.pem").read_text()}
        for name in names:
            (tmp_path / name).write_text(texts[name])

    write_secret(700, ["tls.key", "tls.crt", "ca.crt"])
    files = {"http_cert": str(tmp_path / "tls.crt"), "http_key": str(tmp_path / "tls.key")}
    certificates = loaded(tmp_path, "n1", **files)
    write_secret(0, ["tls.key"])
    certificates.reload_if_changed()
    assert values_by_name(certificates.metrics())["certificate_files_refused"] == 1
    write_secret(0, ["tls.key", "tls.crt"])
    certificates.reload_if_changed()
    assert days_left(certificates) == 800


async def test_node_is_not_ready_while_certificate_is_expired(tmp_path):
    ahead_s = 0
    folder = issued(tmp_path, "n1", days_ago=799)
    certificates = loaded(folder, wall_ms=lambda: int((today_s() + ahead_s) * 1000))
    async with running() as node:
        admin = Api(node, certificates=certificates).admin
        assert not admin.why_not_ready()
        ahead_s = 2 * 86400
        assert "expired" in admin.why_not_ready()
        issued(tmp_path, "n1")
        certificates.reload_if_changed()
        assert not admin.why_not_ready()


@pytest.mark.parametrize(
    ("lines", "cause"),
    [
        ('peer_tls = "offer"', "requires certs_dir"),
        ('logins = "required"\nrpc_host = "10.0.0.1"', "impersonate a node"),
        ('certs_dir = "data/certs"', "backups"),
        ('http_cert = "tls.crt"\nhttp_key = "data/tls.key"', "backups"),
        ('http_key = "tls.key"', "requires http_cert"),
    ],
)
def test_ineffective_security_settings_are_rejected(tmp_path, lines, cause):
    (tmp_path / "n.toml").write_text(f'[node]\nnode_id = "n1"\ndata_dir = "data"\n{lines}')
    with pytest.raises(ConfigError, match=cause):
        load(tmp_path / "n.toml")


async def test_http_port_accepts_tls_and_plaintext(tmp_path, caplog):
    folder = issued(tmp_path / "certs", "n1", hosts=["db.example"])

    async def ping(port, authority, name="db.example"):
        context = ssl.create_default_context(cafile=authority / "ca.pem") if authority else None
        how = {"ssl": context, "server_hostname": name} if context else {}
        reader, writer = await asyncio.open_connection("127.0.0.1", port, **how)
        writer.write(b"GET /ping HTTP/1.0\r\n\r\n")
        answer = await reader.read()
        writer.close()
        await writer.wait_closed()
        return answer[9:12]

    async with running() as node, serving(node, certificates=loaded(folder)) as server:
        _, silent = await asyncio.open_connection("127.0.0.1", server.port)
        assert [await ping(server.port, authority) for authority in (folder, None)] == [b"200"] * 2
        for authority, name in ((issued(tmp_path / "other", "n1"), "db.example"), (folder, "x")):
            with pytest.raises(ssl.SSLCertVerificationError):
                await ping(server.port, authority, name)
        silent.close()


@pytest.mark.parametrize(
    ("settings", "open_ports"),
    [
        ({}, []),
        ({"http_host": "10.0.0.1", "logins": "trial"}, [8098]),
        ({"rpc_host": "10.0.0.1", "certs_dir": "c", "peer_tls": "offer"}, [9098]),
        ({"http_host": "db", "rpc_host": "db", "logins": "required", "certs_dir": "c"}, []),
    ],
)
def test_open_ports_are_refused(settings, open_ports):
    output = " ".join(
        refusals_of_open_ports(NodeConfig(node_id="n1", data_dir=Path("x"), **settings))
    )
    assert [port for port in (8098, 9098) if f":{port} " in output] == open_ports


def test_unreadable_key_is_reported_with_its_name_and_the_user(tmp_path, monkeypatch):
    issued(tmp_path, "n1")
    key, real_open = tmp_path / "n1/node.pem", Path.open

    def denying_open(path, *arguments, **options):  # root could read the file whatever its mode
        if path == key:
            raise PermissionError(errno.EACCES, "Permission denied")
        return real_open(path, *arguments, **options)

    monkeypatch.setattr(Path, "open", denying_open)
    with pytest.raises(ConfigError, match=rf"user .*{os.geteuid()}.* may not read {key} .*chown"):
        loaded(tmp_path / "n1")
