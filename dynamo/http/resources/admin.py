"""The handlers for the reports under `/admin` (`routes/admin.py`), and for `preflist`."""

import math
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from urllib.parse import parse_qs

from dynamo.api.admin import AdminReports
from dynamo.api.api import Api
from dynamo.api.logins import LoginChecker
from dynamo.api.objects import RequestScope, Trace
from dynamo.core.datatypes.members.queries import ByName
from dynamo.core.ids import Bucket, Key, NodeId
from dynamo.core.reports.fields import encode_report
from dynamo.core.reports.name_filter import NameFilter
from dynamo.core.support.error_codes import ErrorCode
from dynamo.core.users.permissions import Permission
from dynamo.errors import BadRequest
from dynamo.http.credentials import credentials_in
from dynamo.http.negotiation import negotiate_media_type
from dynamo.http.parameters import ObjectParameters, parse_query, parse_timeout_ms
from dynamo.http.paths import PathNames
from dynamo.http.reply import CHANGED, JSON, NOT_ACCEPTABLE, RETRY, VARY, HttpReply
from dynamo.http.request import HttpRequest

HINTS_WAIT_S_DEFAULT = 30.0
HINTS_WAIT_S_MAX = 3600.0
DIVERGENCE_TIMEOUT_MS = 60_000
DIVERGENT_KEYS_DEFAULT = 100
DIVERGENT_KEYS_MAX = 1000

SHOWS_BUCKET = (Permission.LIST_BUCKETS, Permission.LIST_KEYS)

_Handler = Callable[[HttpRequest, PathNames, str], Awaitable[HttpReply]]


def name_filter_for(
    logins: LoginChecker, request: HttpRequest, shows_bucket: tuple[Permission, ...] = SHOWS_BUCKET
) -> NameFilter:
    """The filter that leaves in a report only the buckets and keys that the caller may list."""

    def has_any(permissions: tuple[Permission, ...], bucket: Bucket) -> bool:
        credentials = request.derived[credentials_in]
        return bool(logins.granted_permissions(credentials, permissions, bucket))

    return NameFilter(partial(has_any, shows_bucket), partial(has_any, (Permission.LIST_KEYS,)))


def key_report_handler(make: Callable[[Key], object]) -> _Handler:
    """A GET handler that sends a report about the key in the path."""

    async def send(request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        return report_reply(await _awaited(make(_key(target))))

    return send


async def _awaited(report: object) -> object:
    return await report if isinstance(report, Awaitable) else report


class AdminHandlers:
    """The `/admin` handlers that need query parameters, headers or the caller's grants."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._admin = api.admin
        self._cluster = api.cluster

    async def remove_node(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """Remove a node from the cluster for good."""
        name = target.key.decode("utf-8", "replace")
        force = parse_qs(query).get("force", ["false"])[-1] == "true"
        if not force:
            status = await self._cluster.plans.status()
            if any(share.node == name and share.last_copies for share in status.nodes):
                raise BadRequest(
                    f"{name} holds the last replica of some keys. Start it and use `dynamo cluster"
                    " change --leave`, or accept their loss with `dynamo remove --accept-loss` or"
                    " force=true"
                )
        await self._cluster.removal.remove(NodeId(name), even_if_up=force)
        return CHANGED

    async def wait_for_hints(
        self, request: HttpRequest, target: PathNames, query: str
    ) -> HttpReply:
        """Answer 200 once all current hints are gone, or 503 when the time is up."""
        waited = await self._admin.wait_for_hints(_wait_s(query))
        if waited.held:
            return HttpReply(
                503, JSON + VARY + RETRY, encode_report(waited), code=ErrorCode.HINTS_PENDING
            )
        return report_reply(waited)

    async def divergence(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of a comparison of all replicas."""
        given = parse_query(query)
        timeout_s = (
            min(parse_timeout_ms(given) or DIVERGENCE_TIMEOUT_MS, DIVERGENCE_TIMEOUT_MS) / 1000
        )
        compare = self._admin.divergence.report
        return report_reply(await compare(keys_max=_keys_max(given), timeout_s=timeout_s))

    def node_report(self, make: Callable[[AdminReports], object]) -> _Handler:
        """A GET handler that sends this node's report from `make`, which may be sync or async."""

        async def send(request: HttpRequest, target: PathNames, query: str) -> HttpReply:
            report = await _awaited(make(self._admin))
            return report_reply(name_filter_for(self._api.logins, request).apply(report))

        return send

    def cluster_report(self, name: str) -> _Handler:
        """A GET handler that sends a report about the whole cluster."""

        async def send(request: HttpRequest, target: PathNames, query: str) -> HttpReply:
            names = name_filter_for(self._api.logins, request)
            return report_reply(await self._admin.cluster_report(name, names))

        return send

    async def read_key_clocks(
        self,
        request: HttpRequest,
        target: PathNames,
        parameters: ObjectParameters,
        trace: Trace | None,
    ) -> HttpReply:
        """GET of a key's dots and vector clock, which an ordinary quorum read finds."""
        key = _key(target)
        timeout_s = parameters.request_timeout_s(self._api.config.request_timeout_s)
        no_members = ByName(None, ())  # of a large collection, read only the member count
        read = await self._api.objects.get(
            key, parameters.options, RequestScope(timeout_s, trace, parameters.session), no_members
        )
        return report_reply(self._admin.key_clocks_report(key, read))

    async def preflist(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of the nodes that serve a key now, in the format of Riak 2.1.

        In Riak the replicas of a key lie in successive partitions. Here several nodes hold the one
        partition of the key, so all entries have the same partition.
        """
        if negotiate_media_type(request.headers, ("application/json",)) is None:
            return NOT_ACCEPTABLE
        partition, slots = self._admin.serving_nodes(_key(target))
        entries = [
            {"partition": partition, "node": node, "primary": not stands_in_for}
            for node, stands_in_for in slots
        ]
        return report_reply({"preflist": entries})


def _key(target: PathNames) -> Key:
    return Key(target.bucket_type, target.bucket, target.key)


def report_reply(report: object) -> HttpReply:
    """The answer with a report."""
    return HttpReply(200, JSON + VARY, encode_report(report))


def _keys_max(given: Mapping[str, str]) -> int:
    text = given.get("keys_max", str(DIVERGENT_KEYS_DEFAULT))
    if not text.isascii() or not text.isdigit() or len(text) > 6:
        raise BadRequest(f'Bad keys_max value "{text[:80]}"')
    return min(int(text), DIVERGENT_KEYS_MAX)


def _wait_s(query: str) -> float:
    timeout_text = parse_query(query).get("timeout_s", str(HINTS_WAIT_S_DEFAULT))
    try:
        wait_s = float(timeout_text)
    except ValueError:
        wait_s = math.nan
    if not 0 <= wait_s <= HINTS_WAIT_S_MAX:
        raise BadRequest(
            f"timeout_s must be between 0 and {HINTS_WAIT_S_MAX:g}, got {timeout_text!r:.80}"
        )
    return wait_s
