"""`dynamo prepare`: generated files, repeated runs and rejected input."""

import errno
import fcntl
import io
import os
import shlex
import shutil
import signal
import socket
import ssl
import stat
import sys
import time
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest
import yaml
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.commands.prepare import directory
from dynamo.commands.prepare.site import (
    PrepareArguments,
    SiteMachine,
    new_deployment,
    parse_machine,
    update_deployment,
)
from dynamo.commands.samples import read_sample
from dynamo.core.users.passwords import is_generated
from dynamo.credentials import read_login_file
from dynamo.errors import ConfigError
from dynamo.settings.schema import NodeConfig
from dynamo.settings.toml_files import load
from dynamo.tls.authority import hosts_in_certificate
from dynamo.tls.certificates import NodeCertificates

THREE = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
FIRST = (*THREE, "--balancer", "10.0.0.10", "--partitions", "64")
LISTS = {"admin.env", "haproxy/haproxy.cfg", "prometheus/dynamo-nodes.yml", "dump/nightly"}
SITE = new_deployment("shop", PrepareArguments([*map(SiteMachine, THREE)], ["front"]), 64)


def prepare(shop, *words, status=0, typed=None):
    done = CliRunner().invoke(main, ["prepare", str(shop), *words], typed, catch_exceptions=False)
    assert done.exit_code == status, done.output
    return done.output


def contents(top):
    return {str(it.relative_to(top)): it.is_file() and it.read_bytes() for it in top.rglob("*")}


@pytest.fixture(autouse=True)
def _no_flushes(monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)


@pytest.fixture
def shop(tmp_path):
    prepare(tmp_path / "shop", *FIRST)
    return tmp_path / "shop"


def test_nodes_are_secured_and_configured_for_redis_and_regions(shop):
    for number, host in enumerate(THREE, 1):
        settings = load(shop / f"n{number}/node.toml")
        node = settings.node
        assert (settings.cluster.name, settings.cluster.partitions) == ("shop", 64)
        assert (node.logins, node.requires_peer_tls, node.link_port) == ("required", True, 9198)
        assert node.advertised_redis == (host, 6379)
        assert [seed.address.host for seed in node.seeds] == [*THREE]
        assert {host, "10.0.0.10"} <= set(hosts_in_certificate(Path(node.certs_dir)))
    written = (shop / "haproxy/haproxy.cfg").read_text()
    assert written.partition("\n")[2] == read_sample("haproxy.cfg").partition("\n")[2]


def test_each_secret_is_stored_in_one_private_file(shop):
    passwords = {read_login_file(file)[1] for file in shop.glob("logins/*.login")}
    assert [*map(is_generated, passwords)] == [True] * 4
    files = contents(shop)
    for secret in (files["ca.key"], *map(str.encode, passwords)):
        assert sum(secret in content for content in files.values() if content) == 1
    shared = {it.name for it in (shop, *shop.rglob("*")) if stat.S_IMODE(it.stat().st_mode) & 0o77}
    assert shared == {"ca.pem"}


@pytest.mark.parametrize("words", [["10.0.0.4"], [*FIRST, "10.0.0.4"]])
def test_adding_node_changes_only_files_that_list_nodes(shop, words):
    before = contents(shop)
    prepare(shop, *words)
    after = contents(shop)
    assert {path for path in before if before[path] != after[path]} == {*LISTS, "prepared.json"}
    assert all(b"10.0.0.4" in after[path] for path in LISTS)
    assert {path.split("/")[0] for path in after.keys() - before.keys()} == {"n4"}
    assert {"10.0.0.4", "10.0.0.10"} <= set(hosts_in_certificate(shop / "n4"))
    assert "Nothing has changed" in prepare(shop, *words)
    assert contents(shop) == after


def test_removed_node_is_unlisted_and_its_name_is_not_reused(shop):
    prepare(shop, "--without", "n1", "--without", "n3")
    assert [
        path for path in (*LISTS, "logins/install") if b"10.0.0.1" in contents(shop)[path]
    ] == []
    prepare(shop, "10.0.0.3")
    assert [seed.node_id for seed in load(shop / "n4/node.toml").node.seeds] == ["n2"]


def test_manual_edits_are_kept_and_applied_to_new_node(shop):
    def edit(path, text):
        (shop / path).write_text((shop / path).read_text() + text)

    edit("haproxy/haproxy.cfg", "# mine\n")
    edit("prometheus/prometheus.yml", "# mine\n")
    edit("n1/node.toml", "[cluster.bucket_types.carts]\nn_val = 2\n")
    assert "[cluster] differs" in prepare(shop, "10.0.0.4", status=1)
    for node in ("n2", "n3"):
        edit(f"{node}/node.toml", "[cluster.bucket_types.carts]\nn_val = 2\n")
    assert "haproxy.cfg.new" in prepare(shop, "10.0.0.4")
    assert load(shop / "n4/node.toml").cluster == load(shop / "n1/node.toml").cluster
    files = contents(shop)
    assert sum(b"# mine" in content for content in files.values() if content) == 2
    assert [path for path in files if path.endswith(".new")] == ["haproxy/haproxy.cfg.new"]
    assert b"server n4 10.0.0.4:6379" in files["haproxy/haproxy.cfg.new"]


def test_warning_about_an_edited_file_is_repeated_until_its_new_version_is_deleted(shop):
    config = shop / "haproxy/haproxy.cfg"
    config.write_text(config.read_text() + "# mine\n")
    assert prepare(shop, "10.0.0.4").count("haproxy.cfg.new") == 1
    assert prepare(shop).count("haproxy.cfg.new") == 1
    (shop / "haproxy/haproxy.cfg.new").unlink()
    assert "haproxy.cfg.new" not in prepare(shop)


def test_outdated_new_version_is_not_offered_for_merging(shop):
    config = shop / "haproxy/haproxy.cfg"
    config.write_text(config.read_text() + "# mine\n")
    prepare(shop, "10.0.0.4")
    shutil.copy(shop / "haproxy/haproxy.cfg.new", config)
    prepare(shop, "10.0.0.5")
    config.write_text(config.read_text() + "# mine\n")
    assert "haproxy.cfg.new" not in prepare(shop)


def test_new_balancer_requires_reissued_certificates(shop):
    remedy = prepare(shop, "--balancer", "10.0.0.11", status=1).splitlines()[-1]
    assert CliRunner().invoke(main, shlex.split(remedy)[1:]).exit_code == 0
    assert "Nothing has changed" not in prepare(shop, "--balancer", "10.0.0.11")
    prepare(shop, "10.0.0.4")
    for node in ("n1", "n4"):
        assert {"10.0.0.10", "10.0.0.11"} <= set(hosts_in_certificate(shop / node))


def test_custom_addresses_and_zones_appear_in_generated_files(tmp_path):
    words = "DB1.example.=a fd00:0::2=b n1=c --balancer fd00::9 --partitions 8 --http-port 6379"
    prepare(shop := tmp_path / "a shop/shop", *words.split(), status=1)
    shop.parent.mkdir()
    prepare(shop, *words.split(), "--redis-port", "7000")
    assert load(shop / "n2/node.toml").node.zone == "b"
    [job] = yaml.safe_load((shop / "prometheus/dynamo-nodes.yml").read_text())
    assert job["targets"] == ["db1.example:6379", "[fd00::2]:6379", "n1:6379"]
    balancer = (shop / "haproxy/haproxy.cfg").read_text()
    for line in ("port 6379", ":::7000 v4v6", "n2 [fd00::2]:7000", "n3 n1:6379", "running/n3"):
        assert line in balancer
    assert f"DYNAMO_CA_FILE={shop}/ca.pem" in shlex.split((shop / "admin.env").read_text())


class Terminal(io.BytesIO):
    def isatty(self):
        return True


def test_partition_count_must_be_given_or_prompted(tmp_path):
    assert "cannot be changed" in prepare(tmp_path / "shop", *THREE, status=2)
    prepare(tmp_path / "shop", *THREE, "--partitions", "100", status=2, typed=Terminal())
    assert contents(tmp_path) == {}
    assert "cannot be changed" in prepare(tmp_path / "shop", *THREE, typed=Terminal(b"100\n128\n"))
    assert load(tmp_path / "shop/n1/node.toml").cluster.partitions == 128


@pytest.mark.parametrize(
    "wish",
    [
        PrepareArguments(fixed={"partitions": 128}),
        PrepareArguments(fixed={"redis_port": 7000}),
        PrepareArguments([SiteMachine("10.0.0.1", "rack1")]),
        PrepareArguments([SiteMachine("10.0.0.4", "rack1")]),
        PrepareArguments([SiteMachine("10.0.0.4"), SiteMachine("10.0.0.4")]),
        PrepareArguments([SiteMachine("front")]),
        PrepareArguments(balancers=["10.0.0.2"]),
        PrepareArguments(without=["n4"]),
        PrepareArguments(without=["n1", "n2", "n3"]),
        PrepareArguments([SiteMachine("10.0.0.1")], without=["n1"]),
    ],
)
def test_contradictory_options_are_rejected(wish):
    with pytest.raises(ConfigError):
        update_deployment(SITE, wish)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "a:8098",
        "root@a",
        "a,b",
        "10.0.0.256",
        "0.0.0.0",
        "fe80::1%a b",
        "n1=10.0.0.1",
        "a=",
        "-a",
    ],
)
def test_parse_machine_rejects_invalid_input(text):
    with pytest.raises(ConfigError):
        parse_machine(text)


def test_foreign_damaged_or_locked_directory_is_not_modified(shop):
    before = contents(shop)
    assert "was not created by" in prepare(shop / "n1", *FIRST, status=1)
    assert "no prepared cluster" in prepare(shop / "shop", "10.0.0.4", status=1)
    descriptor = os.open(shop, os.O_RDONLY)
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    assert "another" in prepare(shop, "10.0.0.4", status=1)
    os.close(descriptor)
    assert contents(shop) == before
    (shop / "prepared.json").write_text("{")
    assert "damaged" in prepare(shop, "10.0.0.4", status=1)


def test_invalid_record_is_rejected(shop):
    record = (shop / "prepared.json").read_text()
    for old, new in [
        ('"named": 3', '"named": 0'),
        ('"n2"', '"../n2"'),
        ("10.0.0.1", "a b"),
        ("10.0.0.10", "a b"),
        ("8098", "80980"),
        ('"shop"', '"shop\\u0000"'),
        ('"zone": ""', '"zone": "a b"'),
    ]:
        (shop / "prepared.json").write_text(record.replace(old, new, 1))
        assert "prepared.json is damaged" in prepare(shop, "10.0.0.4", status=1)


def test_edited_hostname_is_normalized(shop):
    record = shop / "prepared.json"
    record.write_text(record.read_text().replace('"10.0.0.3"', '"DB3."'))
    prepare(shop, "db3")
    assert not (shop / "n4").exists()


def test_invalid_ca_key_is_reported(shop):
    prepare(other := shop.parent / "other", *FIRST)
    for content in (b"damaged", (other / "ca.key").read_bytes()):
        (shop / "ca.key").write_bytes(content)
        assert str(shop / "ca.key") in prepare(shop, "10.0.0.4", status=1)


@pytest.mark.parametrize("name", [".", "../link"])
def test_empty_directory_is_populated_in_place(tmp_path, monkeypatch, name):
    (tmp_path / "shop").mkdir()
    (tmp_path / "link").symlink_to("shop")
    monkeypatch.chdir(tmp_path / "shop")
    prepare(name, *FIRST)
    assert load(Path("n1/node.toml")).node.node_id == "n1"
    assert [*Path().glob(".*")] == []


def test_unusual_paths_do_not_cause_traceback(tmp_path):
    (tmp_path / "loop").symlink_to("loop")
    prepare(tmp_path / "loop", *FIRST, status=1)
    if sys.platform == "linux":
        (latin := tmp_path / os.fsdecode(b"caf\xe9")).mkdir()
        prepare(latin / "shop", *FIRST)


def check_before_install(folder, installed, monkeypatch, resolved):
    """Run the Python part of a node's `install`, on a machine where its host is `resolved`."""
    monkeypatch.chdir(folder)
    found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (resolved, 0))]
    monkeypatch.setattr(socket, "getaddrinfo", Mock(side_effect=[found if resolved else OSError]))
    monkeypatch.setattr(socket, "socket", Mock())
    program = (folder / "install").read_text().split("END")[1].removeprefix("'")
    exec(program.replace("/etc/dynamo", str(installed)), {})


def test_install_rejects_directory_of_retired_node(shop, monkeypatch):
    prepare(shop, "--without", "n2")
    prepare(shop, "10.0.0.2")
    installed = shutil.copytree(shop / "n4", shop.parent / "etc")
    check_before_install(shop / "n4", installed, monkeypatch, "10.0.0.2")
    with pytest.raises(SystemExit, match="node n4 is installed"):
        check_before_install(shop / "n2", installed, monkeypatch, "10.0.0.2")


def test_install_rejects_loopback_or_unresolvable_hostname(tmp_path, monkeypatch):
    prepare(shop := tmp_path / "shop", "db1", "db2", "127.0.0.3", "--partitions", "8")
    check_before_install(shop / "n1", tmp_path / "etc", monkeypatch, "10.0.0.1")
    check_before_install(shop / "n3", tmp_path / "etc", monkeypatch, "127.0.0.3")
    for resolved, message in (
        ("127.0.1.1", "/etc/hosts"),
        (None, "not an address of this machine"),
    ):
        with pytest.raises(SystemExit, match=message):
            check_before_install(shop / "n1", tmp_path / "etc", monkeypatch, resolved)


def test_failure_in_last_step_rolls_back(shop, monkeypatch):
    def full(real):
        def move(path, target):
            if target in (shop / "prepared.json", shop.parent / "other"):
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return real(path, target)

        return move

    before = contents(shop.parent)
    monkeypatch.setattr(Path, "replace", full(Path.replace))
    monkeypatch.setattr(Path, "rename", full(Path.rename))
    assert "No space" in prepare(shop, "10.0.0.4", status=1)
    assert "No space" in prepare(shop.parent / "other", *FIRST, status=1)
    assert contents(shop.parent) == before


def test_interrupt_leaves_no_partial_files(shop, monkeypatch):
    def interrupted(*arguments):
        signal.raise_signal(signal.SIGINT)
        return node_files(*arguments)

    node_files = directory.render_node_files
    monkeypatch.setattr(directory, "render_node_files", interrupted)
    prepare(shop, "10.0.0.4", status=1)
    assert [*shop.glob(".*")] == []
    assert load(shop / "n4/node.toml").node.node_id == "n4"
    assert "Nothing has changed" in prepare(shop, "10.0.0.4")


def test_parse_machine_accepts_bracketed_ipv6():
    assert parse_machine("[FD00:0::1]=rack1") == SiteMachine("fd00::1", "rack1")
    for wrong in ("[fd00::1]:8098", "[fd00::1", "[db1]"):
        with pytest.raises(ConfigError):
            parse_machine(wrong)


def cert(*words, status=0):
    done = CliRunner().invoke(main, ["cert", *map(str, words)], catch_exceptions=False)
    assert done.exit_code == status, done.output
    return done.output


def test_dropped_node_gets_no_new_certificate(shop):
    prepare(shop, "--without", "n2")
    before = contents(shop / "n2")
    cert("create", shop)
    cert("rotate", shop, "start")
    assert contents(shop / "n2") == before
    assert "n2 was dropped" in cert("create", shop, "n2")


def shake_hands(dialler, listener):
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = dialler.to_peers.wrap_bio(down, up)
    server = listener.for_peers.wrap_bio(up, down, server_side=True)
    for end in (client, server) * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    assert client.getpeercert()
    assert server.getpeercert()


def test_running_nodes_accept_each_other_throughout_ca_rotation(shop, tmp_path, monkeypatch):
    nodes = {}
    for name in ("n1", "n2"):
        installed = shutil.copytree(shop / name, tmp_path / name)
        config = NodeConfig(node_id=name, data_dir=tmp_path, certs_dir=str(installed))
        nodes[name] = NodeCertificates(config, "shop", lambda: int(time.time() * 1000))
    original = nodes["n1"].contexts
    for step in ("start", "start", "switch", "switch", "finish", "finish"):
        cert("rotate", shop, step)
        for name, node in nodes.items():
            check_before_install(shop / name, tmp_path / name, monkeypatch, "10.0.0.1")
            shutil.copytree(shop / name, tmp_path / name, dirs_exist_ok=True)
            node.reload_if_changed()
            shake_hands(nodes["n1"].contexts, nodes["n2"].contexts)
            shake_hands(nodes["n2"].contexts, nodes["n1"].contexts)
    with pytest.raises(ssl.SSLCertVerificationError):
        shake_hands(nodes["n2"].contexts, original)


def test_ca_rotation_steps_cannot_be_skipped(shop, tmp_path, monkeypatch):
    assert "`start`" in cert("rotate", shop, "switch", status=1)
    shutil.copytree(shop / "n1", tmp_path / "original")
    cert("rotate", shop, "start")
    assert "`switch`" in cert("rotate", shop, "finish", status=1)
    shutil.copytree(shop / "n1", tmp_path / "started")
    for step, installed in (("switch", "original"), ("finish", "started")):
        cert("rotate", shop, step)
        with pytest.raises(SystemExit, match="missed a step"):
            check_before_install(shop / "n1", tmp_path / installed, monkeypatch, "10.0.0.1")
