"""Every command reads a text file as editors and shells save it."""

import io
import json
import os
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.commands.properties_option import parse_properties
from dynamo.credentials import find_credentials, read_login_file
from dynamo.errors import ConfigError
from dynamo.files.text_files import NotTextError, read_text
from dynamo.settings.toml_files import load
from tests.unit.commands.asked import fake_node
from tests.unit.commands.running import run

CARD = {"name": "us", "identity": "a" * 16, "cluster": "us", "partitions": 8, "addresses": ["h:1"]}


@pytest.fixture(params=["utf-8-sig", "utf-16", "utf-16-be", "utf-32", "marked twice"])
def saved(request, tmp_path):
    def save(text, path=tmp_path / "file"):
        if request.param == "marked twice":
            path.write_text(f"\ufeff{text}", "utf-8-sig", newline="\r\n")
        else:
            path.write_text(text, request.param, newline="\r\n")
        path.chmod(0o600)
        return path

    return save


def test_configuration_files_accept_common_editor_encodings(saved):
    assert load(saved('[node]\nnode_id = "n1"\ndata_dir = "Büro"\n')).node.data_dir.name == "Büro"
    assert read_login_file(saved("app:pässword\n")) == ("app", "pässword")
    assert parse_properties(Mock(), Mock(), "@" + str(saved('{"n_val": 2}\n'))) == {"n_val": 2}


@pytest.mark.parametrize(("stray", "name"), [("\x1a", "x1a"), ("\ufeff", "ZERO WIDTH")])
def test_invisible_character_in_settings_is_named(saved, stray, name):
    with pytest.raises(ConfigError, match=f"line 2.*{name}.*remove"):
        load(saved(f"[node]\n{stray}"))


async def test_region_card_accepts_editor_encodings(saved, monkeypatch):
    monkeypatch.setattr("dynamo.features.regions.commands.regions._ask", Mock())
    async with fake_node() as node:
        done = await run(node, "region", "add", str(saved(json.dumps(CARD, indent=1))))
    assert done.exit_code == 0, done.output


def test_prepared_json_and_ca_file_accept_editor_encodings(saved, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    prepare, record = ["prepare", str(tmp_path / "shop")], tmp_path / "shop/prepared.json"
    CliRunner().invoke(main, [*prepare, "a", "b", "c", "--partitions", "64"])
    saved(record.read_text(), record)
    assert "n1, n2, n3, n4" in CliRunner().invoke(main, [*prepare, "d"]).output
    authority = saved("# Főtanúsítvány\n" + (tmp_path / "shop/ca.pem").read_text())
    assert len(find_credentials(user="", ca_file=authority).tls.get_ca_certs()) == 1


@pytest.mark.parametrize(
    ("comment", "label"),
    [(b"# Autorit\xe9\n", b"CERTIFICATE"), (b"", b"TRUSTED CERTIFICATE")],
    ids=["Latin-1", "trusted"],
)
def test_ca_file_accepts_what_openssl_accepts(tmp_path, monkeypatch, comment, label):
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    CliRunner().invoke(main, ["prepare", str(tmp_path / "shop"), *"abc", "--partitions", "64"])
    authority = tmp_path / "shop/ca.pem"
    authority.write_bytes(comment + authority.read_bytes().replace(b"CERTIFICATE", label))
    assert len(find_credentials(user="", ca_file=authority).tls.get_ca_certs()) == 1


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"a\nsecret\xe4", "line 2 is not valid UTF-8"),
        ("a\n\u0a0a\nsecret".encode("utf-16")[:-1], "line 3 is not valid UTF-16"),
        (b"\xef\xbb\xbfa\n\n\xe4secret", "line 3 is not valid UTF-8"),
        (b"secret" * 20, "larger than 100 bytes"),
    ],
)
def test_binary_file_error_names_cause_without_leaking_content(content, cause):
    with pytest.raises(NotTextError, match=cause) as raised:
        read_text(io.BytesIO(content), 100)
    assert "secret" not in repr([raised.value, raised.value.__context__])
