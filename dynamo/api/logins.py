"""Checks logins, grants and rate limits, for all front ends.

A front end calls `check` before each request, with the client's credentials and the permissions the
request needs. Nothing is remembered for a connection, so a revocation holds from the next request.

    logins = "off"        requests with credentials are checked, as are those that manage users
             "trial"      all are checked; what would be refused is counted and logged, and served
             "required"   all are checked
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Sequence
from hmac import compare_digest
from typing import Final, NamedTuple

from dynamo.api.password_checks import PasswordChecker
from dynamo.core.support.metrics import CounterMetric, Metric
from dynamo.core.users.channels import ALL_CHANNELS, NO_CHANNELS, ChannelGrants
from dynamo.core.users.passwords import LOCAL_ADMIN
from dynamo.core.users.permissions import ANY, Grant, Permission, Scope, describe_scope
from dynamo.core.users.rates import RateLimiter
from dynamo.core.users.registry import User, UserRegistry
from dynamo.errors import (
    AccessRefused,
    InsecureConnection,
    NotLoggedIn,
    Overloaded,
    PermissionDenied,
    TooManyRequests,
)
from dynamo.settings.schema import Logins as Mode

log = logging.getLogger(__name__)

LOG_PAUSE_S: Final = 60.0
"""At most one refusal is logged in this interval for each user and error type."""

_NO_USERS: Final = (
    "no users exist on this node yet: run the logins/install script from `dynamo prepare`, or run"
    " `dynamo user add NAME --admin --config node.toml` on a node's machine"
)


class ConnectionOrigin(NamedTuple):
    """Where a connection comes from.

    Attributes:
        host: the client's IP address.
        is_local: the client is on this machine.
        is_encrypted: it uses TLS.
    """

    host: str
    is_local: bool
    is_encrypted: bool


def origin_of(transport: asyncio.BaseTransport) -> ConnectionOrigin:
    """Where a connection comes from."""
    host = (transport.get_extra_info("peername") or [""])[0]
    is_loopback = host == "::1" or host.removeprefix("::ffff:").startswith("127.")
    # A local client that connects to the node's external address has that address as its source.
    is_local = is_loopback or host == (transport.get_extra_info("sockname") or [None])[0]
    return ConnectionOrigin(host, is_local, transport.get_extra_info("ssl_object") is not None)


class LoginCredentials(NamedTuple):
    """What a client logs in with."""

    user: str
    password: bytes

    def __repr__(self) -> str:
        return f"LoginCredentials({self.user!r}, ...)"


MALFORMED_CREDENTIALS: Final = LoginCredentials("", b"")
"""Stands for credentials that were sent in a form that the node cannot read."""


class LoginChecker:
    """Checks requests against the users of the cluster.

    Attributes:
        is_required: whether requests without credentials are refused.
        checks_anonymous: whether such requests are checked, if only to count them.
    """

    def __init__(
        self, mode: Mode, registry: UserRegistry, passwords: PasswordChecker, local_password: bytes
    ) -> None:
        """`local_password` is this node's password for `LOCAL_ADMIN`; empty if there is none."""
        self.checks_anonymous = mode != "off"
        self.is_required = mode == "required"
        self._users = registry.users
        self._passwords = passwords
        self._local_password = local_password
        self._clock_s = asyncio.get_running_loop().time
        self._requests = RateLimiter(1.0)
        self._log_rates = RateLimiter(LOG_PAUSE_S)
        self._refusal_counts = Counter[type[AccessRefused]]()

    def metrics(self) -> Sequence[Metric]:
        """Counters of refusals. They include requests that `logins = "trial"` serves anyway."""
        refused = self._refusal_counts
        return [
            CounterMetric(
                "logins_refused",
                "requests without valid credentials or without TLS",
                lambda: refused[NotLoggedIn] + refused[InsecureConnection],
            ),
            CounterMetric(
                "permissions_denied",
                "requests without the required permission",
                lambda: refused[PermissionDenied],
            ),
            CounterMetric(
                "requests_rate_limited",
                "requests over a user's rate limit, or after too many incorrect passwords",
                lambda: refused[TooManyRequests],
            ),
        ]

    @property
    def has_users(self) -> bool:
        """Whether this node knows of any user."""
        return bool(self._users)

    def applies_to(
        self, needs: Sequence[Permission], credentials: LoginCredentials | None = None
    ) -> bool:
        """Whether a request that needs these permissions is checked at all."""
        return self.checks_anonymous or credentials is not None or Permission.ADMIN in needs

    def is_enforced_for(self, credentials: LoginCredentials | None) -> bool:
        """Whether a caller's requests for data are refused if they fail the check."""
        return self.is_required if self.checks_anonymous else credentials is not None

    def check(
        self,
        credentials: LoginCredentials | None,
        origin: ConnectionOrigin,
        needs: Sequence[Permission],
        scope: Scope,
        *,
        keys: int = 1,
    ) -> Awaitable[None] | None:
        """Check the login, and that its user has the permissions `needs` (if any) on `scope`.

        The rate limit is charged for `keys` keys. A front end that learns their number only later
        calls `charge_for_keys`.

        Returns None if the request may go ahead now. Otherwise the result has to be awaited first.

        Raises:
            AccessRefused: it may not go ahead, now or when the result is awaited.
            Overloaded: too many passwords are being checked.
        """
        if not self.applies_to(needs, credentials):
            return None
        is_enforced = self.is_enforced_for(credentials) or Permission.ADMIN in needs
        try:
            if not (origin.is_encrypted or origin.is_local):
                raise InsecureConnection(
                    "authentication requires TLS, except from the node's own machine"
                )
            if credentials is None:
                raise NotLoggedIn("this request requires a username and password")
            if credentials is MALFORMED_CREDENTIALS:
                raise NotLoggedIn(
                    "the Authorization header must contain a username and password in the Basic"
                    " scheme; correct or remove the header"
                )
            if (user := self._recognised_user(credentials)) is not None:
                self._authorize(user, needs, scope, keys)
            elif not self._is_local_admin(credentials, origin):
                return self._check_with_slow_hash(
                    credentials, origin, needs, scope, keys, is_enforced
                )
        except AccessRefused as error:
            self._refuse(error, credentials, origin, is_enforced)
        return None

    def charge_for_keys(
        self, credentials: LoginCredentials | None, origin: ConnectionOrigin, keys: int
    ) -> None:
        """Charge the rate limit for all keys of a request, which is served or refused as a whole.

        Raises:
            TooManyRequests: its user is above the rate limit.
        """
        if (user := self._rate_limited_user(credentials)) and (
            refusal := self._charge_keys(user, keys)
        ):
            self._refuse(refusal, credentials, origin, self.is_enforced_for(credentials))

    def charge_finished_request(self, credentials: LoginCredentials | None) -> None:
        """Charge the user's rate limit for one request that has run, such as a script's PUBLISH.

        It is too late to refuse that request, so this never raises.
        """
        if user := self._rate_limited_user(credentials):
            name = user.info.name
            limit = user.info.requests_per_s
            self._requests.charge(name, limit, self._clock_s(), 1)

    def charge_keys_up_to_rate_limit(
        self, credentials: LoginCredentials | None, keys: int
    ) -> tuple[int, TooManyRequests | None]:
        """Charge the rate limit key by key, for a bulk request; `check` has charged the first.

        Returns how many keys are within the user's rate limit, and the error for the other keys.
        """
        if (user := self._rate_limited_user(credentials)) is None:
            return keys, None
        for allowed in range(1, keys):
            if refusal := self._charge_keys(user, 1):
                self._refusal_counts[TooManyRequests] += keys - allowed
                return (allowed, refusal) if self.is_enforced_for(credentials) else (keys, None)
        return keys, None

    def has_permission(self, credentials: LoginCredentials | None, permission: Permission) -> bool:
        """Whether a logged-in caller has this permission on at least one scope."""
        grants = self.grants_of_caller(credentials)
        return grants is None or any(grant.permission is permission for grant in grants)

    def grants_of_caller(self, credentials: LoginCredentials | None) -> Sequence[Grant] | None:
        """A logged-in caller's grants, or None if its requests are not restricted."""
        if self._is_unrestricted(credentials):
            return None
        user = credentials and self._recognised_user(credentials)
        return user.info.grants if user else ()

    def lacks_global_grant(
        self, credentials: LoginCredentials | None, permission: Permission
    ) -> bool:
        """Whether the caller is a user without this permission on all buckets, even in a trial."""
        user = self._recognised_user(credentials) if credentials else None
        return user is not None and not user.has_permission(permission, ANY)

    def granted_permissions(
        self,
        credentials: LoginCredentials | None,
        permissions: tuple[Permission, ...],
        scope: Scope,
    ) -> tuple[Permission, ...]:
        """Those of `permissions` that a logged-in caller has on a scope."""
        if self._is_unrestricted(credentials):
            return permissions
        user = credentials and self._recognised_user(credentials)
        return tuple(
            permission
            for permission in permissions
            if user and user.has_permission(permission, scope)
        )

    def allowed_channels(self, credentials: LoginCredentials | None) -> ChannelGrants:
        """The channels that a caller whose login was checked may use."""
        if self._is_unrestricted(credentials):
            return ALL_CHANNELS
        user = credentials and self._recognised_user(credentials)
        return user.channels if user else NO_CHANNELS

    def check_channel(
        self,
        credentials: LoginCredentials | None,
        origin: ConnectionOrigin,
        permission: Permission,
        name: bytes,
        *,
        is_prefix: bool = False,
    ) -> None:
        """Check a logged-in caller's grant on a channel, or on all channels with this prefix."""
        if not self.applies_to((), credentials):
            return
        user = credentials and self._recognised_user(credentials)
        grants = user.channels if user else self.allowed_channels(credentials)
        if not grants.allows_channel(permission, name, is_prefix=is_prefix):
            on = name[:128].decode(errors="replace")
            if is_prefix:
                on += "*"
            denied = PermissionDenied(
                f"Permission denied: User '{self.known_user_name(credentials)}' does not have"
                f" '{permission}' on redis '{on}'"
            )
            self._refuse(denied, credentials, origin, self.is_enforced_for(credentials))

    def known_user_name(self, credentials: LoginCredentials | None) -> str | None:
        """The login name if such a user exists, else None.

        With `logins = "trial"` any name is served. An unknown name must not be shown, because it
        may be a password in the wrong field.
        """
        name = credentials.user if credentials else None
        return name if name == LOCAL_ADMIN or name in self._users else None

    def is_verified(self, credentials: LoginCredentials) -> bool:
        """Whether the password is already known to be correct for a user of the cluster."""
        return self._recognised_user(credentials) is not None

    def _is_unrestricted(self, credentials: LoginCredentials | None) -> bool:
        is_local_admin = credentials is not None and credentials.user == LOCAL_ADMIN
        return is_local_admin or not self.is_enforced_for(credentials)

    def _rate_limited_user(self, credentials: LoginCredentials | None) -> User | None:
        """The logged-in user if that user has a rate limit, else None."""
        if credentials is None:
            return None
        user = self._users.get(credentials.user)
        return self._recognised_user(credentials) if user and user.info.requests_per_s else None

    def _recognised_user(self, credentials: LoginCredentials) -> User | None:
        user = self._users.get(credentials.user)
        is_right = user and self._passwords.is_known_match(credentials.password, user.passwords)
        return user if is_right else None

    def _is_local_admin(self, credentials: LoginCredentials, origin: ConnectionOrigin) -> bool:
        is_asked = credentials.user == LOCAL_ADMIN and origin.is_local and self._local_password
        return bool(is_asked) and compare_digest(credentials.password, self._local_password)

    async def _check_with_slow_hash(
        self,
        credentials: LoginCredentials,
        origin: ConnectionOrigin,
        needs: Sequence[Permission],
        scope: Scope,
        keys: int,
        is_enforced: bool,
    ) -> None:
        named = self._users.get(credentials.user)
        name, stored = (credentials.user, named.passwords) if named else ("", [])
        try:
            await self._passwords.verify(name, credentials.password, stored, origin.host)
            # Looked up again, as the user may have been changed meanwhile.
            if (user := self._recognised_user(credentials)) is None:
                if not self._users and credentials.user != LOCAL_ADMIN:
                    raise NotLoggedIn(_NO_USERS)
                raise NotLoggedIn("incorrect username or password")
            self._authorize(user, needs, scope, keys)
        except AccessRefused as error:
            self._refuse(error, credentials, origin, is_enforced)
        except Overloaded:
            if is_enforced:
                raise

    def _authorize(self, user: User, needs: Sequence[Permission], scope: Scope, keys: int) -> None:
        name = user.info.name
        for permission in needs:
            if not user.has_permission(permission, scope):
                raise PermissionDenied(
                    f"Permission denied: User '{name}' does not have '{permission}' on"
                    f" {describe_scope(scope)}"
                )
        if user.info.requests_per_s and (refusal := self._charge_keys(user, keys)):
            raise refusal

    def _charge_keys(self, user: User, keys: int) -> TooManyRequests | None:
        """Charge a user's rate limit one request per key. Returns the error if it is exceeded."""
        name = user.info.name
        limit = user.info.requests_per_s
        if keys and (
            wait_s := self._requests.acquire_or_get_wait_s(name, limit, self._clock_s(), keys)
        ):
            return TooManyRequests(
                f"{name} exceeded the rate limit of {limit} requests per second per node", wait_s
            )
        return None

    def _refuse(
        self,
        error: AccessRefused,
        credentials: LoginCredentials | None,
        origin: ConnectionOrigin,
        enforce: bool,
    ) -> None:
        # An unknown user name is not logged: it may be a password in the wrong field.
        user = credentials.user if credentials and credentials.user in self._users else "-"
        self._refusal_counts[type(error)] += 1
        if not self._log_rates.acquire_or_get_wait_s(
            (user, type(error).__name__), 1, self._clock_s()
        ):
            log.warning(
                "request rejected by access control"
                if enforce
                else "request would be rejected by access control",
                extra={"user": user, "client": origin.host, "reason": str(error)[:300]},
            )
        if enforce:
            raise error
