"""Credential sources, login files and authentication errors."""

import base64
import os

import pytest

from dynamo import Client, Denied, RateLimited, SyncClient
from dynamo.credentials import find_credentials, read_login_file, write_login_file
from dynamo.errors import ConfigError
from tests.unit.client.scripted import node, says

SECRET = "se:cr et"


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write_login_file("good", "file", SECRET)
    write_login_file("shared", "file", SECRET)
    (tmp_path / "shared").chmod(0o604)
    write_login_file("nameless", "", SECRET)


@pytest.mark.parametrize(
    ("variables", "arguments", "user"),
    [
        ({}, {}, None),
        ({"USER": "env", "PASSWORD": SECRET}, {}, "env"),
        ({"USER": "env", "PASSWORD": SECRET}, {"user": ""}, None),
        ({"USER": "env", "PASSWORD": SECRET}, {"user": "given"}, "given"),
        ({"USER": "env", "PASSWORD": "other"}, {"login_file": "good"}, "file"),
        ({"LOGIN_FILE": "good"}, {}, "file"),
        ({"LOGIN_FILE": "good"}, {"user": "given", "password": SECRET}, "given"),
    ],
)
def test_arguments_override_environment(monkeypatch, variables, arguments, user):
    for name, text in variables.items():
        monkeypatch.setenv(f"DYNAMO_{name}", text)
    found = find_credentials(**arguments)
    sent = base64.b64encode(f"{user}:{SECRET}".encode()).decode()
    assert found.headers == ({"Authorization": f"Basic {sent}"} if user else {})
    assert sent not in repr(found)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_login_file_may_be_group_readable_in_any_encoding(tmp_path, encoding):
    (tmp_path / "secret").write_bytes("app:pässword\r\n".encode(encoding))
    (tmp_path / "secret").chmod(0o440)
    assert read_login_file("secret") == ("app", "pässword")


@pytest.mark.parametrize(("content", "mode"), [(b"app:p\xe4ss", 0o600), (b"app:pass", 0o660)])
def test_binary_or_group_writable_login_file_is_rejected(tmp_path, content, mode):
    (tmp_path / "secret").write_bytes(content)
    (tmp_path / "secret").chmod(mode)
    with pytest.raises(ConfigError):
        read_login_file("secret")


def test_write_login_file_is_atomic_and_does_not_overwrite(tmp_path, monkeypatch):
    seen = []
    monkeypatch.setattr(os, "fsync", lambda _: seen.append(read_login_file("good")))
    with pytest.raises(FileExistsError):
        write_login_file("good", "other", SECRET)
    write_login_file("good", "new", SECRET, may_replace=True)
    assert [*seen, read_login_file("good")] == [("file", SECRET), ("new", SECRET)]
    assert sorted(os.listdir()) == ["good", "nameless", "shared"]


def test_trailing_newline_in_password_variable_is_stripped_or_warns(monkeypatch):
    monkeypatch.setenv("DYNAMO_PASSWORD", "dyn_generated\n")
    assert find_credentials("app") == find_credentials("app", "dyn_generated")
    monkeypatch.setenv("DYNAMO_PASSWORD", "chosen\n")
    with pytest.warns(UserWarning, match="whitespace"):
        assert find_credentials("app") == find_credentials("app", "chosen\n")


@pytest.mark.parametrize("text", ["app:dyn_a \t\n", " app : dyn_a\u00a0\r\n\r\n", "\napp:dyn_a"])
def test_login_file_whitespace_is_stripped(tmp_path, text):
    (tmp_path / "good").write_text(text)
    assert read_login_file("good") == ("app", "dyn_a")


@pytest.mark.parametrize(
    ("text", "password", "named"),
    [
        ("app:chosen \n", "chosen ", "whitespace"),
        ("app:chosen\nbob:other\n", "chosen", "first line"),
    ],
)
def test_suspicious_login_file_warns(tmp_path, text, password, named):
    (tmp_path / "good").write_text(text)
    with pytest.warns(UserWarning, match=named):
        assert read_login_file("good") == ("app", password)


@pytest.mark.parametrize("kind", [Client, SyncClient])
@pytest.mark.parametrize(
    ("url", "arguments", "remedy"),
    [
        ("http://db.invalid:1", {"login_file": "good"}, "https://"),
        (f"https://u:{SECRET}@db.invalid:1", {}, "not in the URL"),
        ("https://db.invalid:1", {"login_file": "shared"}, "chmod 600"),
        ("https://db.invalid:1", {"login_file": "nameless"}, "user:password"),
        ("https://db.invalid:1", {"login_file": "missing"}, "cannot read"),
        ("https://db.invalid:1", {"login_file": "good", "user": "u"}, "either"),
        ("https://db.invalid:1", {"user": "u"}, "DYNAMO_PASSWORD"),
        ("https://db.invalid:1", {"password": SECRET}, "DYNAMO_USER"),
        ("https://db.invalid:1", {"user": f"u:{SECRET}", "password": "p"}, "colon"),
        ("https://db.invalid:1", {"ca_file": "good"}, "ca.pem"),
    ],
)
def test_invalid_credential_options_fail_before_sending(kind, url, arguments, remedy):
    with pytest.raises(ConfigError, match=remedy) as raised:
        kind([url], **arguments)
    assert SECRET not in repr(raised.value)


@pytest.mark.parametrize(
    ("status", "kind", "remedy"),
    [
        (401, Denied, "DYNAMO_LOGIN_FILE"),
        (403, Denied, "dynamo grant"),
        (426, Denied, "https://"),
        (429, RateLimited, "in 7 s"),
    ],
)
async def test_auth_or_rate_limit_error_is_definite_and_not_retried(status, kind, remedy):
    refusal = says(status, b"no", Retry_After="7")
    async with node(refusal) as one, node(refusal) as other:
        async with Client([one.url, other.url], login_file="good") as client:
            with pytest.raises(kind, match=remedy) as raised:
                await client.bucket("b").put("k", b"v")
        assert len(one.requests + other.requests) == 1
    assert (raised.value.status, raised.value.definite) == (status, True)
    assert status != 429 or raised.value.retry_after_s == 7
