"""The URL of `dynamo import --from`."""

import ssl

import click
import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from dynamo.cli import main
from dynamo.features.dumps.commands.transfer.from_redis.url import parse_url


@pytest.mark.parametrize(
    ("text", "address", "database", "login", "is_tls"),
    [
        ("redis://old", "old:6379", None, ("", ""), False),
        (" VALKEY://u:p%3F%25@[fd00::1]:7/2\r\n", "[fd00::1]:7", 2, ("u", "p?%"), False),
        ("valkeys://:a#b/c@d:e=@old/", "old:6379", None, ("", "a#b/c@d:e="), True),
        ("redis://old?ssl=True&db=3&username=u&password=p@q", "old:6379", 3, ("u", "p@q"), True),
        ("unix:///run/redis@6379/s?db=1", "/run/redis@6379/s", 1, ("", ""), False),
        ("redis+socket://:p@/run/s?virtual_host=4", "/run/s", 4, ("", "p"), False),
        ("redis://my_cache-1.bücher.", "my_cache-1.bücher.:6379", None, ("", ""), False),
        ("sentinel://old/1#shop", "old:26379", 1, ("", ""), False),
    ],
)
def test_parse_url_extracts_components(text, address, database, login, is_tls):
    url = parse_url(text)
    assert (str(url.address), url.database, url.logins) == (address, database, (login,))
    assert (url.is_tls, url.options, url.warnings) == (is_tls, {}, [])


@pytest.mark.parametrize(
    "option", ["ssl_cert_reqs=CERT_NONE", "ssl_cert_reqs=None", "ssl_cert_reqs=0", "skip_verify=1"]
)
def test_parse_url_accepts_aliases_for_cert_none(option):
    assert parse_url(f"rediss://old?{option}").options == {"ssl_cert_reqs": ssl.CERT_NONE}


def test_ignored_option_causes_warning():
    url = parse_url("redis://old/1?decode_responses=True&db=2&socket_timeout=90")
    assert (url.database, url.options) == (2, {"socket_timeout": 90})
    assert ("decode_responses" in url.warnings[0], "db" in url.warnings[1]) == (True, True)


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("rediss://:secret@old?ssl_ca_cert=ca.pem", "ssl_ca_cert"),
        ("rediss://old?ssl_ca_certs=missing.pem", "ssl_ca_certs"),
        ("rediss://old?ssl_cert_reqs=secret", "ssl_cert_reqs"),
        ("rediss://old?ssl=false", "ssl"),
        (f"rediss://old?ssl_keyfile={__file__}", "ssl_certfile"),
        ("redis://old?ssl_cert_reqs=none", "rediss://"),
        ("redis://old?socket_timeout=nan", "socket_timeout"),
        ("redis://old?db=-1", "db"),
        ("redis://old?client_name=a+b", "client_name"),
        ("redis://old?password=a&secret", "%26"),
        ("redis://secret:1?secret@old", "%3F"),
        ("redis://:secret", "URL"),
        ("http://:secret@old:80", "URL"),
        ("old:6380,password=secret,ssl=True", "URL"),
        ("redis://old,password=secret,ssl=True", "URL"),
        ("redis://old&password=secret", "URL"),
        ("redis://old -a secret", "URL"),
        ("redis://user%3Asecret%40old", "URL"),
        ("unix:///run/s&password=secret", "URL"),
        ("redis://old?password:secret", "password"),
        ("redis://old?password%3Dsecret", "password"),
    ],
)
def test_url_error_omits_secrets(text, named):
    with pytest.raises(click.UsageError, match=named) as raised:
        parse_url(text)
    assert "secret" not in raised.value.message


@given(st.lists(st.sampled_from([*"#/?@:&=%[]1 \0ä", "secret"])).map("".join))
def test_password_is_never_shown_or_parsed_as_host(password):
    try:
        url = parse_url(f"redis://user:{password}@old:7")
    except click.UsageError as error:
        shown = error.message
    else:
        assert url.address == ("old", 7)
        shown = str(url.warnings)
    assert "secret" not in shown


def test_url_given_as_file_is_not_echoed():
    done = CliRunner().invoke(main, ["import", "0", "redis://:secret@old"])
    assert (done.exit_code, "secret" in done.output, "--from" in done.output) == (2, False, True)
