"""The client for applications, with one or more endpoints of a cluster.

    async with Client(["http://127.0.0.1:8098", "http://127.0.0.1:8099"]) as client:
        users = client.bucket("users", codec=JSON)
        await users.put("alice", {"city": "Oslo"})
        print((await users.get("alice")).value)

Any node answers requests for any key (Dynamo 4.3). The client prefers an endpoint that is a primary
of the key (`network/routing.py`), and otherwise uses them in turn. If one fails or is slow, it
tries the next, unless repeating the request is unsafe (`network/failover.py`).
"""

import json
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, ClassVar, Literal, Self
from urllib.parse import quote

from dynamo.client.answers import JsonObject, expect_status, parse_json_object
from dynamo.client.bucket_requests import (
    LISTING_S,
    BucketRequestSender,
    OnReceipt,
    SharedClientState,
)
from dynamo.client.buckets import BucketClient
from dynamo.client.codecs import NO_CODEC, Codec, T
from dynamo.client.errors import Unavailable
from dynamo.client.loading import SingleFlightLoads
from dynamo.client.network.connections import Connections, LoopConnections
from dynamo.client.network.endpoints import EndpointSelector
from dynamo.client.network.health import HEDGE_S
from dynamo.client.network.transport import Transport
from dynamo.client.paths import Name, Option, bucket_type_path, name_bytes
from dynamo.client.regions import RegionAdmin
from dynamo.client.requests import ClientRequest, checked_timeout_s
from dynamo.client.usage_warnings import warn_of_misspelt_properties
from dynamo.client.users import Users
from dynamo.client.values import Resolver
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket
from dynamo.credentials import File, find_credentials
from dynamo.errors import BadRequest, ConfigError


class Client:
    """Connections to one cluster, to be used with `async with`.

    Blocks of `async with` may overlap; the last one to end closes the connections. Each event loop
    and each process needs a block of its own.

    Reports such as `stats`, `members` and `ring` come from one node and show its own view. To ask a
    certain node, use a client with only that endpoint.

    Attributes:
        users: manages users and grants.
        regions: links the cluster with other regions.
    """

    _connections_type: ClassVar[type[Connections]] = LoopConnections

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        timeout_s: float = 10.0,
        rest_s: float = 2.0,
        hedge_s: float | None = HEDGE_S,
        direct: bool = True,
        all_members: bool = False,
        user: str | None = None,
        password: str | None = None,
        login_file: File | None = None,
        ca_file: File | None = None,
    ) -> None:
        """Create a client. Sends nothing yet.

        Args:
            endpoints: `http://host:port` or `https://host:port` of one or more nodes.
            timeout_s: the limit for one operation, over all attempts and endpoints.
            rest_s: pause before a failed or slow endpoint is checked for recovery.
            hedge_s: the shortest wait before a read is also sent to another endpoint, and before
                an endpoint is avoided as slow. The wait grows with the other endpoints' response
                times. None disables both. Writes are never hedged.
            direct: prefer endpoints that are primaries of a request's key; if False, use all in
                turn.
            all_members: also send requests to primaries that are not in `endpoints`, at the
                addresses that they advertise. They get the login too.
            user: for a cluster with logins. By default from the environment; "" for no login.
            password: the user's; by default DYNAMO_PASSWORD.
            login_file: replaces `user` and `password`: a private file with `user:password`.
            ca_file: the CA certificate to trust for the nodes; by default DYNAMO_CA_FILE, or else
                the system's CAs.

        Raises:
            ConfigError: an endpoint is not such a URL, or there is none; `all_members` is
                combined with `direct=False`; the login or the CA file cannot be used; or the
                password would go to another machine without TLS.
            BadRequest: `timeout_s` or `hedge_s` is not a finite positive number.
        """
        if hedge_s is not None:
            checked_timeout_s(hedge_s, "hedge_s (None disables hedging)")
        known = EndpointSelector(endpoints, rest_s=rest_s)
        if all_members and not direct:
            raise ConfigError("all_members needs direct=True")
        credentials = find_credentials(user, password, login_file, ca_file)
        for url in known.urls:
            credentials.require_safe_to_send_to(url)
        connect = partial(
            Transport, known, credentials, direct=direct, all_members=all_members, hedge_s=hedge_s
        )
        connections = self._connections_type(connect)
        self._client_parts = SharedClientState(
            connections,
            checked_timeout_s(timeout_s),
            SingleFlightLoads(connections),
            len(known.urls),
        )
        self.users = Users(self._client_parts)
        self.regions = RegionAdmin(self._client_parts)

    async def __aenter__(self) -> Self:
        self._client_parts.connections.enter()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self._client_parts.connections.leave()

    if not TYPE_CHECKING:  # a type checker should still refuse a plain `with`

        def __enter__(self, *_: object) -> None:
            raise TypeError(
                "Client needs `async with`; in a program without asyncio use SyncClient"
            )

        __exit__ = __enter__

    async def close(self) -> None:
        """Close the connections now, without waiting for the end of all `with` blocks."""
        await self._client_parts.connections.close()

    def bucket(
        self,
        name: Name,
        *,
        bucket_type: Name = DEFAULT_BUCKET_TYPE,
        codec: Codec[T] = NO_CODEC,
        resolve: Resolver[T] | None = None,
        on_receipt: OnReceipt | None = None,
    ) -> BucketClient[T]:
        """A client for one bucket.

        Args:
            name: the name of the bucket.
            bucket_type: its type, which has its default properties.
            codec: `TEXT`, `JSON` or your own, to write and read objects instead of bytes.
            resolve: makes one value of several siblings; without it they raise `Conflict`. Only
                buckets with `allow_mult` keep siblings; in others the first update warns.
            on_receipt: called with the receipt of each request for an object. Such requests wait
                for all replicas and not only for the quorum.

        Raises:
            BadRequest: a name is empty or too long, or `codec` is no `Codec`.
        """
        if not isinstance(codec, Codec):
            raise BadRequest(
                f"codec must be dynamo.JSON, dynamo.TEXT or a Codec, not {codec!r:.80}"
            )
        bucket = Bucket(name_bytes(bucket_type), name_bytes(name))
        return BucketClient(
            BucketRequestSender(self._client_parts, bucket, on_receipt), codec, resolve
        )

    def list_buckets(
        self, *, bucket_type: Name = DEFAULT_BUCKET_TYPE, timeout_s: float = LISTING_S
    ) -> AsyncIterator[str]:
        """The buckets of a type that have a value, in no order. Costly: it asks all nodes."""
        return self._client_parts.stream_listing(
            bucket_type_path(name_bytes(bucket_type)), "buckets", timeout_s
        )

    async def ping(self) -> None:
        """Check that a node answers."""
        request = ClientRequest(method="GET", path="/ping")
        expect_status(await self._client_parts.exchange(request), 200, read=True)

    async def stats(self) -> JsonObject:
        """The statistics of a node, with Riak's names."""
        return await self._get_report("/stats")

    async def members(self) -> JsonObject:
        """The members of the cluster."""
        return await self._get_report("/admin/members")

    async def gossip(self) -> JsonObject:
        """Whether a node sees each member as up, and the last changes that it learned by gossip."""
        return await self._get_report("/admin/gossip")

    async def hints(self) -> JsonObject:
        """The hints that a node holds for other nodes."""
        return await self._get_report("/admin/hints")

    async def each(self, report: Literal["stats", "hints", "tombstones", "gossip"]) -> JsonObject:
        """Fetch `report` from every member. Returns it by node name; None if one did not answer."""
        return await self._get_report(f"/admin/each/{report}")

    async def wait_for_hints(self, wait_s: float) -> bool:
        """Wait until the current hints of a node are gone. Returns False if `wait_s` was too short.

        The client's own `timeout_s` must be longer than `wait_s`.
        """
        option: tuple[Option, ...] = (("timeout_s", f"{wait_s:.3f}"),)
        request = ClientRequest(method="POST", path="/admin/hints/wait", options=option)
        try:
            answer = await self._client_parts.exchange(request)
        except Unavailable as error:
            if error.status == 503:
                return False
            raise
        expect_status(answer, 200, read=False)
        return True

    async def ring(self) -> JsonObject:
        """The owner of each partition."""
        return await self._get_report("/admin/ring")

    async def placement(self) -> JsonObject:
        """The nodes that serve each partition, and their addresses."""
        return await self._get_report("/admin/placement")

    async def health(self) -> JsonObject:
        """The cluster's health: whether data is safe, what to do if not, and each node's state."""
        return await self._get_report("/admin/health")

    async def hidden_writes(self) -> JsonObject:
        """The buckets in which last-write-wins has hidden concurrent writes, and the remedies."""
        return await self._get_report("/admin/hidden-writes")

    async def cluster(self) -> JsonObject:
        """Each node's share of the data, and the progress of any rebalancing."""
        return await self._get_report("/admin/cluster")

    async def plan_changes(self, changes: Mapping[str, object]) -> JsonObject:
        """Preview a change of the members, such as `{"leave": ["n2"]}`. Nothing happens yet.

        Raises:
            Refused: the change is impossible, or would lose data.
        """
        return await self._post("/admin/cluster/plans", changes, is_idempotent=True)

    async def commit_plan(self, plan: str) -> JsonObject:
        """Start the plan whose id `plan_changes` returned in its field `"plan"`.

        Raises:
            Refused: there is no such plan, or the members have changed since.
        """
        return await self._post("/admin/cluster/commit", {"plan": plan})

    async def abort_move(self) -> JsonObject:
        """Cancel the unfinished partition moves of a rebalancing. Returns the same as `cluster`.

        Raises:
            Refused: nothing moves, or no majority of the members answers.
        """
        return await self._post("/admin/cluster/abort", {})

    async def check_upgrade(self) -> JsonObject:
        """The cluster's feature level, and the obstacles to an upgrade. Changes nothing."""
        return await self._get_report("/admin/cluster/upgrade")

    async def upgrade(self) -> JsonObject:
        """Raise the cluster's feature level. After that, no node can run an older release.

        Raises:
            Refused: a member runs an older release, or does not answer.
        """
        return await self._post("/admin/cluster/upgrade", {}, is_idempotent=True)

    async def _post(self, path: str, body: object, *, is_idempotent: bool = False) -> JsonObject:
        request = ClientRequest(
            method="POST",
            path=path,
            headers={"Content-Type": "application/json"},
            body=json.dumps(body).encode(),
            is_idempotent=is_idempotent,
        )
        answer = await self._client_parts.exchange(request)
        return parse_json_object(answer, read=False)

    async def divergence(self, *, keys_max: int) -> JsonObject:
        """Whether the replicas of each partition are equal, and some of the keys that differ."""
        return await self._get_report("/admin/divergence", ("keys_max", str(keys_max)))

    async def tombstones(self) -> JsonObject:
        """The number of deleted keys that a node holds, and why it cannot collect them yet."""
        return await self._get_report("/admin/tombstones")

    async def bucket_types(self) -> JsonObject:
        """All bucket types, and whether they are active."""
        return await self._get_report("/admin/bucket-types")

    async def bucket_type(self, name: str) -> JsonObject:
        """The status and properties of a bucket type.

        Raises:
            Refused: there is no such type; `status` is 404.
        """
        return await self._get_report(_admin_type_path(name))

    async def create_bucket_type(
        self, name: str, properties: JsonObject, *, allow_unknown: bool = False
    ) -> None:
        """Create a bucket type, or replace one that is not active.

        Warns if a property name looks like a misspelling of a known one, unless `allow_unknown`.

        Raises:
            Refused: the name or a property is invalid, or the type is active.
        """
        await self._put_properties(_admin_type_path(name), properties, allow_unknown)

    async def activate_bucket_type(self, name: str) -> bool:
        """Activate a bucket type. Returns False if it was active already.

        Raises:
            Refused: there is no such type, or not all nodes know it.
        """
        path = f"{_admin_type_path(name)}/activate"
        request = ClientRequest(method="POST", path=path, is_idempotent=True)
        answer = await self._client_parts.exchange(request)
        return parse_json_object(answer, read=False).get("was_active") is not True

    async def update_bucket_type(
        self, name: str, properties: JsonObject, *, allow_unknown: bool = False
    ) -> None:
        """Change properties of an active bucket type. Warns like `create_bucket_type`.

        Raises:
            Refused: the type is not active, or a change is not allowed.
        """
        await self._put_properties(f"/types/{_quoted_type(name)}/props", properties, allow_unknown)

    async def _put_properties(self, path: str, properties: JsonObject, allow_unknown: bool) -> None:
        if not allow_unknown:
            warn_of_misspelt_properties(properties)
        request = ClientRequest(
            method="PUT",
            path=path,
            headers={"Content-Type": "application/json"},
            body=json.dumps({"props": properties}).encode(),
            is_idempotent=True,
        )
        expect_status(await self._client_parts.exchange(request), 204, read=False)

    async def remove(self, node: str, *, even_if_up: bool = False) -> None:
        """Remove a node from the cluster for good.

        Raises:
            Refused: it cannot be removed; or it is up and `even_if_up` is False.
        """
        force: tuple[Option, ...] = (("force", "true"),) if even_if_up else ()
        path = f"/admin/members/{quote(node, safe='')}"
        request = ClientRequest(method="DELETE", path=path, options=force)
        expect_status(await self._client_parts.exchange(request), 204, read=False)

    async def _get_report(self, path: str, *options: Option) -> JsonObject:
        request = ClientRequest(method="GET", path=path, options=options)
        return parse_json_object(await self._client_parts.exchange(request))


def _admin_type_path(name: str) -> str:
    return f"/admin/bucket-types/{_quoted_type(name)}"


def _quoted_type(name: str) -> str:
    """The name of a bucket type as part of a path.

    Raises:
        BadRequest: it is empty, or would change the path.
    """
    if name in ("", ".", ".."):
        raise BadRequest(f"not the name of a bucket type: {name!r}")
    return quote(name_bytes(name), safe="")
