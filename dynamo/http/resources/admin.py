"""The handlers for the reports under `/admin` (`routes/admin.py`), and for `preflist`."""

import math
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from urllib.parse import parse_qs

from dynamo.api.api import Api
from dynamo.api.objects import RequestScope, Trace
from dynamo.core.datatypes.members.queries import ByName
from dynamo.core.ids import Bucket, Key, NodeId
from dynamo.core.reports.bucket_sizes import BucketSizes
from dynamo.core.reports.fields import encode_report
from dynamo.core.reports.hidden_writes import HiddenWrites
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

_SHOWS_BUCKET = (Permission.LIST_BUCKETS, Permission.LIST_KEYS)

_Handler = Callable[[HttpRequest, PathNames, str], Awaitable[HttpReply]]


def report_handler(make: Callable[[], object]) -> _Handler:
    """A GET handler that sends the report from `make`, which may be sync or async."""
    return key_report_handler(lambda _: make())


def key_report_handler(make: Callable[[Key], object]) -> _Handler:
    """A GET handler that sends a report about the key in the path."""

    async def send(request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        report = make(_key(target))
        return report_reply(await report if isinstance(report, Awaitable) else report)

    return send


class AdminHandlers:
    """The `/admin` handlers that need query parameters or headers, unlike plain reports."""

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

    async def hidden_writes(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of the concurrent writes that buckets without siblings have hidden from readers.

        It names only the buckets and keys that the caller may list.
        """
        may_see = partial(self._has_any_grant, request, _SHOWS_BUCKET)
        may_list = partial(self._has_any_grant, request, (Permission.LIST_KEYS,))
        report: HiddenWrites = await self._admin.cluster_reports["hidden-writes"]()
        return report_reply(report.with_permitted_names(may_see, may_list))

    async def bucket_sizes(self, request: HttpRequest, target: PathNames, query: str) -> HttpReply:
        """GET of the estimated sizes of the buckets that the caller may list."""
        may_see = partial(self._has_any_grant, request, _SHOWS_BUCKET)
        report: BucketSizes = await self._admin.cluster_reports["bucket-sizes"]()
        return report_reply(report.with_permitted_buckets(may_see))

    def _has_any_grant(
        self, request: HttpRequest, permissions: tuple[Permission, ...], bucket: Bucket
    ) -> bool:
        credentials = request.derived[credentials_in]
        return bool(self._api.logins.granted_permissions(credentials, permissions, bucket))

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
