"""Finds a client's login and trusted CA, in the same way for the Python clients and all commands.

A login comes from the first of these that is given:

1. the arguments `user` and `password`, or `login_file`;
2. the variables DYNAMO_USER and DYNAMO_PASSWORD, or DYNAMO_LOGIN_FILE.

A login file has one line, `user:password`, and only its owner and its group may read it.
"""

import base64
import errno
import ipaddress
import os
import re
import socket
import ssl
import stat
import warnings
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, TypedDict
from urllib.parse import urlsplit

from dynamo.core.users.passwords import GENERATED_PREFIX, LOCAL_ADMIN
from dynamo.errors import ConfigError, NotReady
from dynamo.files.private_files import secret_remedies, write_atomically
from dynamo.files.text_files import NotTextError, decode_text, read_text
from dynamo.shell import shell_command

USER_VARIABLE: Final = "DYNAMO_USER"
PASSWORD_VARIABLE: Final = "DYNAMO_PASSWORD"
LOGIN_FILE_VARIABLE: Final = "DYNAMO_LOGIN_FILE"
CA_FILE_VARIABLE: Final = "DYNAMO_CA_FILE"

_LOGIN_BYTES_MAX: Final = 4096

File = str | os.PathLike[str]
"""The path of a file."""


class CredentialOptions(TypedDict, total=False):
    """Arguments of `Client` and of `find_credentials`."""

    user: str
    password: str
    login_file: File
    ca_file: File


NO_LOGIN: Final[CredentialOptions] = {"user": ""}
"""Client arguments that disable the login, even if environment variables give one."""


class CaFile:
    """A file of trusted CA certificates, which a CA rotation changes while clients are running.

    Attributes:
        context: a TLS context that trusts only the certificates that were last read from the file.
    """

    def __init__(self, path: File) -> None:
        self.context = _tls_context_for(path)
        self._path = Path(os.fsdecode(path)).absolute()  # the program may change its directory
        self._reloaded: bytes | None = None

    def reload(self) -> None:
        """Read the file again. If it is missing or invalid, keep the current certificates."""
        with suppress(OSError, ConfigError):
            # Reading a pipe for a second time could block.
            if self._path.is_file() and (content := self._path.read_bytes()) != self._reloaded:
                self.context = _tls_context_for(self._path)
                self._reloaded = content


@dataclass(frozen=True, slots=True)
class Credentials:
    """A login, and the certificate authority (CA) to trust for the nodes' certificates.

    Attributes:
        headers: the HTTP headers that carry the login; empty without a login.
        ca_file: the CAs to trust; None to trust the system's CAs.
    """

    headers: dict[str, str] = field(default_factory=dict, repr=False)
    ca_file: CaFile | None = None

    @property
    def tls(self) -> ssl.SSLContext | None:
        """A context that trusts only the CA file, if there is one."""
        return None if self.ca_file is None else self.ca_file.context

    def is_safe_to_send_to(self, url: str) -> bool:
        """Whether the login may be sent to this URL: it has TLS, or is on this machine.

        Always True without a login.
        """
        parts = urlsplit(url)
        return not self.headers or parts.scheme == "https" or is_this_machine(parts.hostname or "")

    def require_safe_to_send_to(self, url: str) -> None:
        """Raise `ConfigError` unless `is_safe_to_send_to`."""
        if not self.is_safe_to_send_to(url):
            raise ConfigError(
                f"cannot send a password unencrypted to a remote host; use https:// for {url}"
            )


def find_credentials(
    user: str | None = None,
    password: str | None = None,
    login_file: File | None = None,
    ca_file: File | None = None,
) -> Credentials:
    """The credentials from these arguments, or else from the environment. `user=""` is no login.

    Raises:
        ConfigError: they are incomplete or contradict each other, or a file cannot be used.
    """
    variable = os.environ.get
    if user is None and password is None and login_file is None:
        user = variable(USER_VARIABLE)
        login_file = variable(LOGIN_FILE_VARIABLE) or None
        user = user and user.rstrip("\r\n")
        password = None if login_file else _password_from_variable()
    if login_file is not None:
        if user or password:
            raise ConfigError(
                f"specify either a login file ({LOGIN_FILE_VARIABLE}) or a user ({USER_VARIABLE}),"
                " not both"
            )
        user, password = read_login_file(login_file)
    elif user and password is None:
        password = _password_from_variable()
    ca_file = ca_file or variable(CA_FILE_VARIABLE)
    return Credentials(_headers(user, password), CaFile(ca_file) if ca_file else None)


def _password_from_variable() -> str | None:
    password = os.environ.get(PASSWORD_VARIABLE)
    return password and trim_password(password, PASSWORD_VARIABLE)


def trim_password(password: str, source: str) -> str:
    """Handle whitespace around a password, which an editor or a secrets file may have added.

    A generated password never contains whitespace, so it is stripped. A user-chosen password may,
    so it is kept as it is, with a warning that names `source`.
    """
    if (bare := password.strip()).startswith(GENERATED_PREFIX):
        return bare
    if bare != password:
        message = f"the password in {source} has leading or trailing whitespace"
        warnings.warn(f"{message}, which is treated as part of the password", stacklevel=2)
    return password


def _headers(user: str | None, password: str | None) -> dict[str, str]:
    if not (user or password):
        return {}
    if not (isinstance(user, str) and isinstance(password, str) and user and password):
        raise ConfigError(
            f"authentication requires both a username ({USER_VARIABLE}) and a password"
            f" ({PASSWORD_VARIABLE})"
        )
    if ":" in user:
        raise ConfigError("the username must not contain a colon; pass the password separately")
    login = f"{user}:{password}".encode("utf-8", "replace")
    return {"Authorization": f"Basic {base64.b64encode(login).decode()}"}


def read_login_file(path: File) -> tuple[str, str]:
    """The user and the password in a login file.

    Raises:
        ConfigError: the file cannot be read, others may read it, or it has no `user:password` line.
        NotReady: it is the login file of a node's `local-admin`, and is not written yet.
    """
    try:
        with open(path, "rb") as file:
            mode = os.fstat(file.fileno()).st_mode
            text = decode_text(file.read(_LOGIN_BYTES_MAX))
    except NotTextError as error:
        raise ConfigError(f"cannot read the login file {path}: {error}") from None
    except OSError as error:
        if isinstance(error, FileNotFoundError) and os.path.basename(path) == LOCAL_ADMIN:
            raise NotReady(
                f"{path} does not exist; start the node on this machine first"
            ) from error
        raise ConfigError(f"cannot read the login file {path}: {error.strerror}") from error
    if os.name == "posix" and stat.S_ISREG(mode) and mode & (stat.S_IWGRP | stat.S_IRWXO):
        raise ConfigError(
            "the login file is accessible to other users; run"
            f" `{shell_command('chmod', '600', Path(path))}`. {secret_remedies()}"
        )
    line, *further = re.split("[\r\n]", text.lstrip())
    user, _, password = line.partition(":")
    if not (user and password):
        raise ConfigError(
            f"the login file {path} must contain one line in the format user:password"
        )
    if any(map(str.strip, further)):
        warnings.warn(f"only the first line of the login file {path} is used", stacklevel=2)
    return user.rstrip(), trim_password(password, f"the login file {path}")


def write_login_file(path: File, user: str, password: str, *, may_replace: bool = False) -> None:
    """Write a login file atomically.

    Raises:
        OSError: it exists, or cannot be written.
    """
    if os.path.lexists(path) and not may_replace:
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), path)
    write_atomically(Path(path), f"{user}:{password}\n".encode())


def _tls_context_for(ca_file: File) -> ssl.SSLContext:
    try:
        # Only `cafile` accepts `TRUSTED CERTIFICATE` blocks and comments in any 8-bit encoding. It
        # cannot read UTF-16, so if it fails, decode the file here and pass the text as `cadata`.
        with suppress(ssl.SSLError):
            return ssl.create_default_context(cafile=ca_file)
        with open(ca_file, "rb") as file:
            # `cadata` must be ASCII, but the comments in a CA bundle often are not.
            pem = read_text(file).encode("ascii", "ignore").decode()
        # The newline keeps `cadata` non-empty; an empty one would trust the system's CAs.
        return ssl.create_default_context(cadata=f"{pem}\n")
    except (OSError, NotTextError) as error:
        why = "no certificate found"
        if isinstance(error, OSError) and not isinstance(error, ssl.SSLError):
            why = str(error.strerror)
        raise ConfigError(
            f"cannot use the CA file {ca_file}: {why}; use the ca.pem created by `dynamo cert"
            " create`"
        ) from error


def is_this_machine(host: str) -> bool:
    """Whether a host is `localhost` or an IP address of this machine.

    Other host names do not count, since what they resolve to can change.
    """
    try:
        address = ipaddress.ip_address(host)
        if address.is_loopback:
            return True
        family = socket.AF_INET if address.version == 4 else socket.AF_INET6
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((host, 1))  # sends nothing: it only looks up the route
            return bool(probe.getsockname()[0] == probe.getpeername()[0])
    except (ValueError, OSError):
        return host == "localhost"
