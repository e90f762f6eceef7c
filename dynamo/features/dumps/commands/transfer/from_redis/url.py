"""Parses the URL of `--from`, as applications and hosting providers write it.

It takes the address, the login and TLS from the URL. No option is ignored silently: each is used,
or named in a warning or an error. No message shows an option's value, because any text in a
mistyped URL may be part of a password.
"""

import os
import re
import ssl
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final, NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit

import click
from redis.connection import parse_ssl_verify_flags

from dynamo.core.ids import Address

PASSWORD_VARIABLE: Final = "REDISCLI_AUTH"

_TLS_SCHEMES: Final = ("rediss", "valkeys")
_SOCKET_SCHEMES: Final = ("unix", "redis+unix", "redis+socket", "valkey+unix")
_PORTS: Final = {
    **dict.fromkeys(("redis", "valkey", *_TLS_SCHEMES), 6379),
    **dict.fromkeys(("sentinel", "redis-sentinel"), 26379),
}
_USAGE: Final = (
    "--from requires a URL such as redis://host:6379, redis://:password@host/2,"
    " rediss://user:password@host?ssl_ca_certs=ca.pem or unix:///run/redis.sock"
)
_TIMEOUT_S_MAX: Final = 86_400

# Error messages show the address, so it must never include a misplaced option or password.
_HOST: Final = re.compile(r"[\w.-]+|[0-9a-f:.]+(%[\w.-]+)?", re.IGNORECASE)
_OPTION_IN_PATH: Final = re.compile(r"[&,;\s]\w+=")


class Login(NamedTuple):
    """The arguments of AUTH. Both are empty for no login."""

    user: str = ""
    password: str = ""


@dataclass(frozen=True, slots=True, kw_only=True, repr=False)
class RedisUrl:
    """The parsed `--from` URL.

    Attributes:
        address: of the server, or the path of its Unix socket.
        database: the number of the database to read; None for all.
        logins: to be tried in turn.
        sentinel_login: None if a Sentinel has no login of its own.
        master: the name by which a Sentinel knows the master; "" if none is given.
        options: arguments for the connections of redis-py.
        warnings: about the options that have no effect.
    """

    address: Address | str
    is_tls: bool
    database: int | None
    logins: tuple[Login, ...]
    sentinel_login: Login | None
    master: str
    options: dict[str, Any]
    warnings: list[str]


class _Option(NamedTuple):
    """A URL option. `parse` raises `ValueError` or `KeyError`; `wanted` describes valid values."""

    parse: Callable[[str], object] = str
    wanted: str = ""


def _number(text: str) -> int:
    if not re.fullmatch("[0-9]{1,9}", text):
        raise ValueError
    return int(text)


def _word(text: str) -> str:
    if not re.fullmatch("[!-~]+", text):
        raise ValueError
    return text


def _seconds(text: str) -> float:
    if not 0 < float(text) <= _TIMEOUT_S_MAX:
        raise ValueError
    return float(text)


def _path(text: str) -> str:
    if not os.access(text, os.R_OK):
        raise ValueError
    return text


def _verify_mode(text: str) -> ssl.VerifyMode:
    if text.isdecimal():
        return ssl.VerifyMode(int(text))
    return ssl.VerifyMode[f"CERT_{text.upper().removeprefix('SSL.').removeprefix('CERT_')}"]


_BOOLEANS: Final = {
    **dict.fromkeys(("1", "t", "true", "y", "yes", "on"), True),
    **dict.fromkeys(("0", "f", "false", "n", "no", "off"), False),
}
_BOOLEAN: Final = _Option(lambda text: _BOOLEANS[text.lower()], "true or false")
_FILE: Final = _Option(_path, "a readable file")
_TIMEOUT: Final = _Option(_seconds, f"more than 0 and at most {_TIMEOUT_S_MAX} seconds")
_FLAGS: Final = _Option(parse_ssl_verify_flags, "a list of flags such as VERIFY_X509_STRICT")

_OPTIONS: Final = {
    "db": _Option(_number, "a database number"),
    "username": _Option(),
    "password": _Option(),
    "master": _Option(),
    "sentinel_username": _Option(),
    "sentinel_password": _Option(),
    "ssl": _BOOLEAN,
    "skip_verify": _BOOLEAN,
    # The options below are passed on to redis-py under the same names.
    "client_name": _Option(_word, "an ASCII string without spaces"),
    "socket_timeout": _TIMEOUT,
    "socket_connect_timeout": _TIMEOUT,
    "ssl_ca_certs": _FILE,
    "ssl_ca_data": _Option(
        lambda text: text.encode("ascii").decode(), "certificates in PEM format"
    ),
    "ssl_ca_path": _Option(_path, "a readable directory"),
    "ssl_cert_reqs": _Option(_verify_mode, "required, optional or none"),
    "ssl_certfile": _FILE,
    "ssl_check_hostname": _BOOLEAN,
    "ssl_ciphers": _Option(),
    "ssl_exclude_verify_flags": _FLAGS,
    "ssl_include_verify_flags": _FLAGS,
    "ssl_keyfile": _FILE,
    "ssl_min_version": _Option(lambda text: ssl.TLSVersion(int(text)), "771 or 772"),
    "ssl_password": _Option(),
    "ssl_validate_ocsp": _BOOLEAN,
    "ssl_validate_ocsp_stapled": _BOOLEAN,
}
_ALIASES: Final = {
    "database": "db",
    "virtual_host": "db",  # Celery
    "tls": "ssl",
    "master_name": "master",
    "sentinelMasterId": "master",  # Lettuce
}
_CLIENT_TUNING_OPTIONS: Final = re.compile(
    "decode_responses|encoding(_errors)?|protocol|legacy_responses|lib_(name|version)|family"
    "|health_check_interval|retry(_on_(timeout|error))?|socket_(keepalive|read_size|type)"
    "|max_(connections|retries)|pool_size|(min|max)_idle_conns|((dial|read|write|pool)_)?timeout"
)
"""URL options that only tune redis-py, go-redis or ioredis. They are ignored with a warning."""


def parse_url(text: str) -> RedisUrl:
    """Parse a URL. A password in it needs no escapes, except for `?` and `%`.

    Raises:
        click.UsageError: it is no such URL, or an option is unknown or wrong.
    """
    scheme, _, rest = text.strip().partition("://")
    scheme = scheme.lower()
    front, _, query = rest.partition("?")
    pairs = [
        (_ALIASES.get(name, name), value)
        for name, value in parse_qsl(query, keep_blank_values=True)
    ]
    if "@" in query and not all(
        name in _OPTIONS or _CLIENT_TUNING_OPTIONS.fullmatch(name) for name, _ in pairs
    ):
        raise click.UsageError(
            "--from: escape ? in the password as %3F and @ in an option as %40, or set"
            f" {PASSWORD_VARIABLE} to the password"
        )
    try:
        login, address, named = _parts(scheme, front)
    except (ValueError, KeyError):
        raise click.UsageError(_USAGE) from None
    user, colon, password = login.partition(":")
    # Precedence is as in redis-py: the URL's login, then query options, then the path.
    pairs = [("username", unquote(user)), ("password", unquote(password)), *pairs, *named]
    warnings: list[str] = []
    options = dict(_parsed(pairs, warnings))
    given = Login(
        options.pop("username", ""), options.pop("password", os.environ.get(PASSWORD_VARIABLE, ""))
    )
    # redis-cli reads `redis://word@host` as a password without a user.
    is_password_only = given.user and not (colon or given.password)
    sentinel = Login(options.pop("sentinel_username", ""), options.pop("sentinel_password", ""))
    return RedisUrl(
        address=address,
        is_tls=_take_tls(scheme, options),
        database=options.pop("db", None),
        logins=(given, Login("", given.user)) if is_password_only else (given,),
        sentinel_login=sentinel if any(sentinel) else None,
        master=options.pop("master", ""),
        options=options,
        warnings=warnings,
    )


def _parts(scheme: str, front: str) -> tuple[str, Address | str, list[tuple[str, str]]]:
    """Split the URL's part before `?` into the login, the address, and a list of options.

    The options are `db`, from the path, and `master`, from the fragment.
    """
    if scheme in _SOCKET_SCHEMES:
        login, at, path = ("", "", front) if front.startswith("/") else front.rpartition("@/")
        if not (at or path.startswith("/")) or _OPTION_IN_PATH.search(path):
            raise ValueError
        return login, unquote(f"/{path}" if at else path), []
    login, _, location = front.rpartition("@")
    parts = urlsplit(f"//{location}")
    if not (parts.hostname and _HOST.fullmatch(unquote(parts.hostname))):
        raise ValueError
    address = Address(unquote(parts.hostname), parts.port or _PORTS[scheme])
    if ((database := parts.path.strip("/")) and not database.isdecimal()) or scheme not in _PORTS:
        raise ValueError
    return login, address, [("db", database), ("master", unquote(parts.fragment))]


def _parsed(pairs: list[tuple[str, str]], warnings: list[str]) -> Iterator[tuple[str, Any]]:
    """The options that are used, with their values."""
    seen: dict[str, str] = {}
    follows_password = False
    for position, (name, text) in enumerate(pairs):
        if _CLIENT_TUNING_OPTIONS.fullmatch(name):
            warnings.append(f"option {name} is for applications and has no effect on an import")
        elif name not in _OPTIONS:
            shown = re.sub(r"(?s)([^\w-]).+", r"\1...", name[:40])  # the rest may be a secret value
            which = "an option after the password" if follows_password else repr(shown)
            raise click.UsageError(
                f"--from does not support {which}; remove it from the URL"
                + (", or escape & in the password as %26" if follows_password else "")
            )
        elif name in seen:
            if text not in ("", seen[name]):
                warnings.append(f"the URL specifies {name} twice; only one value is used")
        elif text:
            seen[name] = text
            try:
                yield name, _OPTIONS[name].parse(text)
            except (ValueError, KeyError):
                raise click.UsageError(f"--from: {name} must be {_OPTIONS[name].wanted}") from None
        follows_password |= position > 1 and name.endswith("password")


def _take_tls(scheme: str, options: dict[str, Any]) -> bool:
    """Whether to use TLS. Removes the TLS options that redis-py does not know from `options`."""
    is_tls: bool = options.pop("ssl", scheme in _TLS_SCHEMES)
    if scheme in (_SOCKET_SCHEMES if is_tls else _TLS_SCHEMES):
        raise click.UsageError(f"--from: the ssl option conflicts with {scheme}://")
    for name in options:
        if name.startswith(("ssl_", "skip_verify")) and not is_tls:
            raise click.UsageError(f"--from: {name} requires TLS; use a rediss:// URL")
    if "ssl_keyfile" in options and "ssl_certfile" not in options:
        raise click.UsageError("--from: ssl_keyfile requires ssl_certfile")
    if options.pop("skip_verify", False):
        options["ssl_cert_reqs"] = ssl.CERT_NONE
    return is_tls
