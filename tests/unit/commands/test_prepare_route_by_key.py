"""`dynamo prepare --route-by-key`, and the life cycle of HAProxy's certificate."""

import os

import pytest
from click.testing import CliRunner
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from dynamo.cli import main
from dynamo.tls.chains import chain_of, read_certificates

MACHINES = ("db1", "db2", "db3", "--partitions", "64")


@pytest.fixture
def shop(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    dynamo("prepare", tmp_path / "shop", *MACHINES, "--balancer", "lb1")
    return tmp_path / "shop"


def dynamo(*words):
    result = CliRunner().invoke(main, [*map(str, words)], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


def balancer_certificate(shop):
    return read_certificates(shop / "haproxy/balancer.pem")[0]


def extension(shop, kind):
    return list(balancer_certificate(shop).extensions.get_extension_for_class(kind).value)


def test_option_requires_a_balancer(tmp_path):
    words = ["prepare", str(tmp_path / "shop"), *MACHINES, "--route-by-key"]
    result = CliRunner().invoke(main, words)
    assert result.exit_code != 0
    assert "--balancer" in result.output
    assert not any(tmp_path.iterdir())


def test_option_can_be_enabled_and_disabled(shop):
    paths = [shop / name for name in ("haproxy/haproxy.cfg", "haproxy/install", "prepared.json")]
    before = [path.read_text() for path in paths]
    assert "dynamo user add haproxy" in dynamo("prepare", shop, "--route-by-key")
    assert "Nothing has changed" in dynamo("prepare", shop)
    dynamo("prepare", shop, "--no-route-by-key")
    assert [path.read_text() for path in paths] == before


def test_added_machine_keeps_the_routing_and_the_secrets(shop):
    dynamo("prepare", shop, "--route-by-key")
    secrets = [shop / "haproxy/balancer.pem", shop / "haproxy/haproxy.login"]
    before = [path.read_text() for path in secrets]
    dynamo("prepare", shop, "db4", "--processes", 2)
    assert [path.read_text() for path in secrets] == before
    assert {path.stat().st_mode & 0o777 for path in secrets} == {0o600}
    config = (shop / "haproxy/haproxy.cfg").read_text()
    assert "lua.primaries" in config
    assert "server n4-2 db4:8099 check port 8099" in config


def test_certificate_names_every_balancer_and_no_node(shop):
    dynamo("prepare", shop, "--route-by-key")
    dynamo("cert", "create", shop, *(f"n{number}=db{number},lb1,lb2" for number in (1, 2, 3)))
    dynamo("prepare", shop, "--balancer", "lb2")
    assert [name.value for name in extension(shop, x509.SubjectAlternativeName)] == ["lb1", "lb2"]
    assert extension(shop, x509.ExtendedKeyUsage) == [ExtendedKeyUsageOID.SERVER_AUTH]


def test_renewal_and_rotation_include_the_balancer(shop):
    dynamo("prepare", shop, "--route-by-key")
    for command, *step in map(
        str.split, ("create", "rotate start", "rotate switch", "rotate finish")
    ):
        before = balancer_certificate(shop)
        assert str(shop / "haproxy") in dynamo("cert", command, shop, *step)
        assert balancer_certificate(shop) != before
        authorities = read_certificates(shop / "ca.pem")
        assert read_certificates(shop / "haproxy/ca.pem") == authorities
        assert len(chain_of([balancer_certificate(shop), *authorities])) == 2
