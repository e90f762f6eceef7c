"""A connection to one Redis server. Whatever goes wrong on it becomes a `SourceError`.

A server's reply to AUTH may echo the password, whole or in part, so that reply is never shown.
"""

import ssl
from collections.abc import Sequence
from typing import Any, Final

import msgspec
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from dynamo.commands.printing import escape_unprintable
from dynamo.core.ids import Address
from dynamo.errors import DynamoError
from dynamo.features.dumps.commands.transfer.from_redis.url import (
    PASSWORD_VARIABLE,
    Login,
    RedisUrl,
)

Command = tuple[object, ...]

_OPTIONS: Final = {"socket_timeout": 30.0, "socket_connect_timeout": 5.0}
_RETRY: Final = Retry(ConstantBackoff(0.5), 2)
_READS_WHEN_DOWN: Final = (
    "To read a Redis Cluster that is down, send `CONFIG SET cluster-allow-reads-when-down yes` to"
    " each remaining master."
)


class SourceError(DynamoError):
    """The source cannot be read."""


class LoginRefused(SourceError):
    """A server requires a login, or has rejected the one given."""


class CommandRefused(SourceError):
    """A server has answered with an error. `code` is its first word, such as NOPERM."""

    code: str | None = None

    @property
    def is_unsupported(self) -> bool:
        """Whether the server lacks the command, as opposed to a permission or state error."""
        return self.code in ("ERR", None)


def _code_of(error: redis.ResponseError) -> str | None:
    """The code of an error reply, which is its first word, such as NOPERM.

    redis-py 8.0 sets `status_code` only for codes that it knows, so others are parsed here.
    """
    word = str(error).partition(" ")[0]
    return error.status_code or (word if word.isupper() else None)


class SourceServer:
    """A connection that opens on first use, and reconnects if it is lost."""

    def __init__(self, url: RedisUrl, address: Address | str, logins: Sequence[Login]) -> None:
        """`url` has the options for TLS, and `logins` are tried in turn."""
        self.address = address
        self._url = url
        self._logins = logins
        self._connection: Any = None  # redis-py's connection methods are untyped
        self._database = 0

    def send_command(self, command: Command, shape: object, database: int | None = None) -> Any:  # noqa: ANN401
        """The reply to one command. See `send_pipeline`."""
        return self.send_pipeline([command], shape, database)[0]

    def send_pipeline(
        self, commands: Sequence[Command], shape: object, database: int | None = None
    ) -> list[Any]:
        """Send commands as one pipeline, and return their replies, each converted to `shape`.

        A WRONGTYPE error counts as the reply None.

        Raises:
            CommandRefused: the server refuses the database, or one of the commands.
            SourceError: it cannot be reached, or a reply has another shape.
        """

        def attempt() -> list[object]:
            if self._connection is None:
                self._connect()
            # Send SELECT only when needed, since some servers refuse even SELECT 0.
            if database not in (None, self._database):
                self._exchange([("SELECT", database)])
                self._database = database
            return self._exchange(commands)

        try:
            if self._connection is None:
                replies = attempt()
            else:
                replies = _RETRY.call_with_retry(attempt, lambda _: self.close())
        # OpenSSL and redis-py raise ValueError, TypeError and ImportError for a bad host name or
        # TLS option.
        except (redis.RedisError, RecursionError, ValueError, TypeError, ImportError) as error:
            self.close()
            raise self._explained(error) from None
        try:
            return [msgspec.convert(reply, shape) for reply in replies]
        except msgspec.ValidationError:
            raise self.make_error(f"unexpected reply to {commands[0][0]}") from None

    def make_error(self, cause: str) -> SourceError:
        """A `SourceError` that names this server."""
        return SourceError(
            f"cannot read from Redis at {self.address}: {escape_unprintable(cause[:400])}"
        )

    def close(self) -> None:
        """Close the connection, if there is one."""
        if self._connection is not None:
            self._connection.disconnect()
        self._connection = None
        self._database = 0

    def _connect(self) -> None:
        kind: Any = redis.UnixDomainSocketConnection
        options: dict[str, Any] = {"path": self.address}
        if isinstance(self.address, Address):
            kind = redis.SSLConnection if self._url.is_tls else redis.Connection
            options = self.address._asdict()
        options |= _OPTIONS | self._url.options
        for user, password in self._logins:
            self._connection = kind(
                username=user, password=password, protocol=2, driver_info=None, **options
            )
            try:
                self._connection.connect()
                return
            except (redis.ResponseError, redis.AuthenticationError):
                self.close()
        raise self._login_refused()

    def _exchange(self, commands: Sequence[Command]) -> list[object]:
        connection = self._connection
        connection.send_packed_command(connection.pack_commands(commands))
        replies: list[object] = []
        refusal = None
        for command in commands:  # all replies are read, so the connection can be used again
            try:
                replies.append(connection.read_response())
            except redis.ResponseError as error:
                replies.append(None)
                if refusal is None and _code_of(error) != "WRONGTYPE":
                    cause = f"{command[0]} was rejected: {self._reply_of(error)}"
                    refusal = CommandRefused(str(self.make_error(cause)))
                    refusal.code = _code_of(error)
                    if refusal.code == "CLUSTERDOWN":
                        refusal.add_note(_READS_WHEN_DOWN)
        if refusal is not None:
            raise refusal
        return replies

    def _reply_of(self, error: redis.RedisError) -> str:
        """An error as the server has sent it, without any password."""
        code = f"{error.status_code} " if error.status_code else ""
        text = code + str(error).removeprefix(code)
        for _, password in self._logins:
            text = text.replace(password, "***") if password else text
        return text

    def _login_refused(self) -> LoginRefused:
        did = (
            "rejected the credentials" if any(map(any, self._logins)) else "requires authentication"
        )
        return LoginRefused(
            f"Redis at {self.address} {did}; put user:password@ in the URL, or set"
            f" {PASSWORD_VARIABLE} to the password"
        )

    def _explained(self, error: Exception) -> SourceError:
        if isinstance(error, redis.AuthenticationError):
            return self._login_refused()
        if isinstance(error, redis.InvalidResponse | RecursionError):
            return self.make_error("the server does not speak the Redis protocol; check the port")
        if isinstance(error, redis.RedisError) and error.status_code:  # such as LOADING
            return self.make_error(self._reply_of(error))
        remedy = ""
        if isinstance(error.__cause__ or error.__context__, ssl.SSLCertVerificationError):
            remedy = (
                "Specify the CA with ?ssl_ca_certs=FILE, and use the host name in the certificate"
            )
        elif isinstance(error, redis.TimeoutError) and self._url.is_tls:
            remedy = "If the server does not use TLS, use a redis:// URL"
        elif "reset" in str(error) or "closed" in str(error):
            remedy = "" if self._url.is_tls else "If the server requires TLS, use a rediss:// URL"
        return self.make_error(f"{str(error).rstrip('.')}. {remedy}".strip())
