"""Tells the Traffic report and the log who uses a connection, and which errors they receive."""

from collections.abc import Callable
from typing import cast

from dynamo.api.logins import LoginChecker, LoginCredentials
from dynamo.core.reports.traffic_rankings import ClientName, ClientProtocol
from dynamo.node.reports.traffic_log import TrafficLog
from dynamo.node.requests.sources import TASK_SOURCE


class ClientSource:
    """One client connection, as a `RequestSource`.

    Attributes:
        credentials: those of the current request. The front end sets them if logins are enabled.
        check_write: set by the front end, and called before a write that has had to wait. It raises
            an error if the client has left, its deadline has passed, or the node was frozen.
        release_memory: releases the memory that the current request has reserved.
    """

    __slots__ = (
        "_address",
        "_logins",
        "_protocol",
        "_traffic",
        "_verified",
        "check_write",
        "credentials",
        "release_memory",
    )

    def __init__(
        self, traffic: TrafficLog, logins: LoginChecker, protocol: ClientProtocol, host: str
    ) -> None:
        self._traffic = traffic
        self._logins = logins
        self._protocol = protocol
        self._address: ClientName = ("address", host.removeprefix("::ffff:"))
        self._verified: LoginCredentials | None = None
        self.credentials: LoginCredentials | None = None
        self.check_write: Callable[[], None] | None = None
        self.release_memory: Callable[[], None] | None = None

    def end_request(self) -> None:
        """Release the current request's memory, once its response is sent or abandoned."""
        if self.release_memory is not None:
            self.release_memory()
            self.release_memory = None

    def identify(self) -> ClientName:
        """The user if the password is correct, so that nobody can be framed; else the address."""
        credentials = self.credentials
        if credentials is None:
            return self._address
        if credentials is not self._verified and not self._logins.is_verified(credentials):
            return self._address
        self._verified = credentials
        return "user", credentials.user

    def bind_to_task(self) -> None:
        """Attribute the key requests of the current task and its subtasks to this client."""
        TASK_SOURCE.set(self)

    def record_failure(self, code: str) -> None:
        """Count an error response to this client."""
        self._traffic.record_failure(self._protocol, code, self.identify())


def current_client() -> ClientSource | None:
    """The connection that the current task serves, if any."""
    return cast("ClientSource | None", TASK_SOURCE.get())
