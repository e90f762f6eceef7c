"""Finds a request's handler in the route table, after checking origin, readiness and grants."""

from collections.abc import Awaitable, Callable
from copy import copy
from functools import partial
from typing import Final

from msgspec import Struct

from dynamo.api.api import Api
from dynamo.api.fairness.workloads import RequestKind
from dynamo.api.quorum_advice import Access
from dynamo.core.users.permissions import ANY
from dynamo.errors import BadRequest, DeadlineExceeded, NotReady, QuorumError
from dynamo.http.ambiguous_paths import why_path_is_ambiguous
from dynamo.http.cors import CorsPolicy
from dynamo.http.credentials import credentials_in
from dynamo.http.deadlines import IGNORED_DEADLINE, WriteDeadline
from dynamo.http.description import openapi_document_bytes
from dynamo.http.failures import WRITING
from dynamo.http.ignored_input import InputChecker, checker_for
from dynamo.http.paths import PathNames, PathTable, split_query
from dynamo.http.refusals import cross_site_reply, method_not_allowed_reply
from dynamo.http.reply import NOT_IMPLEMENTED, HttpReply, StreamedReply, as_awaitable
from dynamo.http.request import HttpRequest
from dynamo.http.resources.quorum_errors import (
    access_of,
    explain_quorum_error,
    name_slow_links,
    suggestible_parameters,
    weaker_quorums_for,
)
from dynamo.http.resources.resources import Handler, ResourceHandlers
from dynamo.http.routes.route import HttpRoute
from dynamo.http.routes.table import routes_with
from dynamo.http.unknown_paths import UNKNOWN_PATH
from dynamo.net.browser_guard import allowed_hosts_of, host_refusal_reason, refusal_reason
from dynamo.version import VERSION

_KNOWN_METHODS: Final = WRITING | {"GET", "HEAD", "OPTIONS", "TRACE", "CONNECT"}
_NO_STORE: Final = "Cache-Control: no-store\r\n"
"""For cross-origin pages, whose scripts must not see a cached context or session token."""

_EMPTY_KEY: Final = "the key in the path is empty: put a key between the two slashes\n"


class _BoundRoute(Struct, frozen=True):
    """A route, with everything that is prepared once for its requests."""

    route: HttpRoute
    handler: Handler
    checker: InputChecker
    cache_line: str
    writes: bool
    kind: RequestKind
    takes_body: bool
    checks_anonymous: bool


class Router:
    """The routes with the handlers of one node.

    Attributes:
        cors: which answers the pages of other sites may read.
        paths: the routes of each path, by method.
    """

    def __init__(self, api: Api) -> None:
        self._api = api
        self._logins = api.logins
        self._guard = partial(refusal_reason, hosts=allowed_hosts_of(api.config))
        self._host_guard = partial(host_refusal_reason, hosts=allowed_hosts_of(api.config))
        self.cors = CorsPolicy(api.config.http_origins, self._has_route)
        features = tuple(map(type, api.features))
        resources = ResourceHandlers(api, partial(openapi_document_bytes, VERSION, features))
        by_path: dict[str, dict[str, _BoundRoute]] = {}
        for route in routes_with(features):
            handler = route.handler(resources)
            bound = _BoundRoute(
                route,
                handler,
                input_checker_of(route),
                route.cache_line,
                route.writes,
                route.kind,
                takes_body=route.body is not None,
                checks_anonymous=route.needs is not None and api.logins.applies_to(route.needs),
            )
            by_path.setdefault(route.path, {}).update(dict.fromkeys(route.methods, bound))
        self.paths = PathTable(by_path)

    def reply(self, request: HttpRequest) -> Awaitable[HttpReply | StreamedReply]:
        """Answer a request, or say why there is no handler for it.

        Raises:
            NotReady: this node has not joined yet.
            DeadlinePassed: the request is a write that has arrived too late.
            AccessRefused: the caller may not make the request.
            DynamoError: the handler failed.
        """
        found: tuple[dict[str, _BoundRoute], PathNames] | None = request.resolved
        query = request.query
        if found is None:
            return as_awaitable(UNKNOWN_PATH)
        methods, target = found
        if (bound := methods.get(request.method)) is None:
            if request.method not in _KNOWN_METHODS:
                return as_awaitable(NOT_IMPLEMENTED)
            allowed = [method for method, other in methods.items() if other.route.is_advertised]
            route_path = next(iter(methods.values())).route.path
            return as_awaitable(method_not_allowed_reply(request, route_path, allowed))
        route = bound.route
        handler = bound.handler
        is_allowed_page = self.cors.origins and self.cors.allows(
            request.headers.get("Origin"), request.raw_path
        )
        request.cache_line = _NO_STORE if is_allowed_page else bound.cache_line
        refused = request.derived[self._host_guard if is_allowed_page else self._guard]
        if refused is not None and not route.any_site:
            is_about_host = refused == request.derived[self._host_guard]
            return as_awaitable(cross_site_reply(request, refused, is_about_host=is_about_host))
        rejection = bound.checker.check(request, query)
        raw = request.raw_path
        if "+" in raw or "//" in raw or "/?" in raw or "#" in raw or raw[-1] == "/":
            if target.key and self.paths.has_empty_key(split_query(raw)[0]):
                rejection = BadRequest(_EMPTY_KEY)
            elif reason := why_path_is_ambiguous(raw, route.path, request.headers):
                rejection = BadRequest(reason)
        if rejection:
            handler = partial(_reject, rejection)  # after the checks for readiness and grants
        if self._api.why_not_serving() and not route.before_join:
            raise NotReady("joining")
        if request.deadline_text is not None:
            if bound.writes:
                request.deadline = WriteDeadline(request.deadline_text, self._api.cluster_ms)
                request.deadline.check()
            else:
                request.warnings += (IGNORED_DEADLINE,)
        credentials = request.derived[credentials_in]
        if credentials or bound.checks_anonymous:
            scope = (target.bucket_type, target.bucket) if route.names_bucket_type else ANY
            needs = route.required_permissions(query)
            if check := self._logins.check(credentials, request.origin, needs, scope):
                handle = partial(handler, request, target, query)
                return _handle_after_check(check, request.deadline, handle)
        return handler(request, target, query)

    def explain(self, request: HttpRequest, error: QuorumError) -> None:
        """Explain a quorum that the request's handler missed, in terms of its route."""
        if request.resolved:
            methods, target = request.resolved
            route = methods[request.method].route
            is_read = route.method == "GET"
            access = access_of(self._api, request, target, route.path, route.parameters)
            weaker = weaker_quorums_for(self._api, error, request, target, access)
            explain_quorum_error(
                self._api,
                error,
                target,
                suggestible_parameters(request, route.parameters),
                is_read=is_read,
                weaker=weaker,
                is_strict_condition=Access.STRICT_CONDITION in access,
                is_transaction=route.path == "/transactions",
            )

    def explain_timeout(self, request: HttpRequest, error: DeadlineExceeded) -> None:
        """Name the slow links that may have made a request for one key time out."""
        if request.resolved and (target := request.resolved[1]).key and not error.explanation:
            name_slow_links(self._api, error, target)

    def _has_route(self, raw_path: str) -> bool:
        return self.paths.resolve(split_query(raw_path)[0]) is not None

    def accepts_parameter(self, request: HttpRequest, parameter: str) -> bool:
        """Whether any route at a request's path accepts this query parameter or header."""
        found = self.paths.resolve(split_query(request.raw_path)[0])
        return bool(
            found and any(parameter in endpoint.route.parameters for endpoint in found[0].values())
        )


def input_checker_of(route: HttpRoute) -> InputChecker:
    """The checker for the query, headers and body of a route's requests."""
    return checker_for(
        tuple(route.parameters),
        writes=route.writes,
        deletes=route.deletes,
        lists=route.lists,
        always_exists=route.always_exists,
        takes_body=route.body is not None,
    )


async def _reject(
    error: BadRequest, _request: HttpRequest, _target: PathNames, _query: str
) -> HttpReply:
    raise copy(error)  # requests with the same headers or query share it


async def _handle_after_check(
    check: Awaitable[None],
    deadline: WriteDeadline | None,
    handle: Callable[[], Awaitable[HttpReply | StreamedReply]],
) -> HttpReply | StreamedReply:
    await check
    if deadline is not None:
        deadline.check()
    return await handle()
