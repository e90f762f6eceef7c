"""A client connection as the protocol-independent code sees it: its user, socket and request."""

import asyncio
import math
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import cast

from dynamo.api.fairness.waits import RequestWait, is_overwrite_wanted_after_read
from dynamo.api.fairness.workloads import LARGE, AdmissionTicket
from dynamo.api.logins import LoginChecker, LoginCredentials
from dynamo.api.memory.buffers import ClientBuffers, ClientLink, Reservation
from dynamo.core.ids import Bucket
from dynamo.core.reports.traffic_rankings import ClientName, ClientProtocol
from dynamo.node.reports.traffic_log import TrafficLog
from dynamo.node.requests.sources import TASK_SOURCE


class ClientSource:
    """One client connection, as a `RequestSource`.

    Attributes:
        credentials: those of the current request. The front end sets them if logins are enabled.
        ticket: the current request's place in admission control.
        transport: None if the client has no connection that could close.
        descriptor: of the transport's socket; negative if there is none.
        has_more_input: whether the client has sent anything after its current request.
        is_body_arriving: whether the current request has been received only in part.
        input_ended_s: when the event loop reported that the client had closed its side.
        has_closed_at_once: a Redis client has closed its side directly after its last command.
        resumed_reading_s: when the front end last resumed reading after a pause.
        progressed_s: when a command of a Redis batch last finished while others were still to run.
        wait: the delay of the input that is not answered yet; None if nothing has had to wait.
        check_write: the front end's part of `RequestWait.late_write_error`. It raises an error if
            the node was frozen, or if the request's deadline has passed.
        has_command_started: given a key request of the current Redis pipeline, whether another
            write of its command has started. None if each command has a single key.
        link: the connection, until it is closed.
        reservation: the memory that the current request has reserved.
    """

    __slots__ = (
        "_address",
        "_logins",
        "_protocol",
        "_traffic",
        "_verified",
        "check_write",
        "credentials",
        "descriptor",
        "has_closed_at_once",
        "has_command_started",
        "has_more_input",
        "input_ended_s",
        "is_body_arriving",
        "link",
        "progressed_s",
        "reservation",
        "resumed_reading_s",
        "ticket",
        "transport",
        "wait",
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
        self.ticket: AdmissionTicket | None = None
        self.transport: asyncio.Transport | None = None
        self.descriptor = -1
        self.has_more_input: Callable[[], bool] = _never
        self.is_body_arriving: Callable[[], bool] = _never
        self.input_ended_s = math.inf
        self.has_closed_at_once = False
        self.resumed_reading_s = -math.inf
        self.progressed_s = -math.inf
        self.wait: RequestWait | None = None
        self.has_command_started: Callable[[object], bool] | None = None
        self.check_write: Callable[[], None] | None = None
        self.link: ClientLink | None = None
        self.reservation: Reservation | None = None

    def reserve_in(self, buffers: ClientBuffers) -> Reservation:
        """The current request's reservation, which is created on first use."""
        if self.reservation is None:
            self.reservation = Reservation(buffers, self.link, self.descriptor)
        return self.reservation

    def track_memory_wait(self) -> AbstractContextManager[None]:
        """Show in the Traffic report that the current request is waiting for memory."""
        if (ticket := self.ticket) is None:
            return nullcontext()
        is_first = not ticket.has_waited_for_memory
        ticket.has_waited_for_memory = True
        return self._traffic.track_memory_wait(ticket.workload.name, is_first=is_first)

    def track_input_wait(self, bucket: Bucket, *, is_first: bool) -> AbstractContextManager[None]:
        """Like `track_memory_wait`, for a command that has not been parsed or admitted yet."""
        name = (LARGE, *bucket, self.verified_user())
        return self._traffic.track_memory_wait(name, is_first=is_first)

    def disconnect(self) -> None:
        """Release the memory of a closed connection, and break the reference cycles with it."""
        self.check_write = None
        self.has_more_input = _never
        self.is_body_arriving = _never
        self.wait = None
        self.link = None
        self.end_request()

    def end_request(self) -> None:
        """Release the current request's memory, once its response is sent or abandoned."""
        if self.reservation is not None:
            self.reservation.release()
            self.reservation.link = None
            self.reservation = None

    def identify(self) -> ClientName:
        """The user if the password is correct, so that nobody can be framed; else the address."""
        credentials = self.credentials
        if credentials is None:
            return self._address
        if credentials is not self._verified and not self._logins.is_verified(credentials):
            return self._address
        self._verified = credentials
        return "user", credentials.user

    is_waiting_after_read = is_overwrite_wanted_after_read

    def verified_user(self) -> str:
        """The user if the password is known to be correct; else the empty string."""
        kind, name = self.identify()
        return name if kind == "user" else ""

    def attach(self, transport: asyncio.Transport, has_more_input: Callable[[], bool]) -> None:
        """Provide what is needed to tell whether the client has abandoned a waiting request."""
        self.transport = transport
        socket = transport.get_extra_info("socket")
        self.descriptor = -1 if socket is None else socket.fileno()
        self.has_more_input = has_more_input

    def bind_to_task(self) -> None:
        """Attribute the key requests of the current task and its subtasks to this client."""
        TASK_SOURCE.set(self)

    def record_failure(self, code: str) -> None:
        """Count an error response to this client."""
        self._traffic.record_failure(self._protocol, code, self.identify())


def _never() -> bool:
    return False


def current_client() -> ClientSource | None:
    """The connection that the current task serves, if any."""
    return cast("ClientSource | None", TASK_SOURCE.get())


def require_current_client() -> ClientSource:
    """The connection that the current task serves."""
    client = current_client()
    assert client is not None, "requests are served in the task of their connection"
    return client
