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
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, ClassVar, Literal, Self
from urllib.parse import quote

from dynamo.client.addresses import endpoint_urls
from dynamo.client.answers import Json, JsonObject, expect_status, parse_json_object
from dynamo.client.bucket_requests import (
    LISTING_S,
    BucketRequestSender,
    OnReceipt,
    SharedClientState,
)
from dynamo.client.bucket_types import BucketTypeSetup
from dynamo.client.buckets import BucketClient
from dynamo.client.codecs import DEFAULT_CODEC, Codec, T, codec_for
from dynamo.client.errors import Unavailable
from dynamo.client.loading import SingleFlightLoads
from dynamo.client.network.connections import Connections, LoopConnections
from dynamo.client.network.endpoints import EndpointSelector
from dynamo.client.network.health import HEDGE_S
from dynamo.client.network.transport import Transport
from dynamo.client.paths import Name, Option, bucket_type_path, name_bytes
from dynamo.client.properties import put_properties, unwrap_properties
from dynamo.client.regions import RegionAdmin
from dynamo.client.requests import ClientRequest, checked_timeout_s
from dynamo.client.retries import RETRY_S
from dynamo.client.transactions.update import TransactionalUpdate
from dynamo.client.update_queue import UpdateQueues
from dynamo.client.users import Users
from dynamo.client.values import Resolver
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Bucket
from dynamo.credentials import File, find_credentials
from dynamo.errors import BadRequest, ConfigError


class Client:
    """An asyncio client for one cluster. Use it in an `async with` block.

    Blocks may overlap, and the last one to exit closes the connections. Each event loop and each
    process needs its own block.

    Reports such as `stats`, `members` and `ring` show the view of the node that responds. To query
    a specific node, create a client with only that endpoint.

    Attributes:
        users: A `Users` object, which manages users and grants.
        regions: A `RegionAdmin` object, which manages replication to other regions.
    """

    _connections_type: ClassVar[type[Connections]] = LoopConnections

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        timeout_s: float = 10.0,
        rest_s: float = 2.0,
        hedge_s: float | None = HEDGE_S,
        retry_writes: bool = False,
        queue_updates: bool = True,
        direct: bool = True,
        all_members: bool = False,
        user: str | None = None,
        password: str | None = None,
        login_file: File | None = None,
        ca_file: File | None = None,
    ) -> None:
        """Create a client. It does not connect until the first request.

        Args:
            endpoints: The URL of a node, such as `http://host:8098`, or several URLs as a list or
                separated by commas. Defaults to the environment variable `DYNAMO_NODES`, or else
                to `http://127.0.0.1:8098`.
            timeout_s: The time limit for one operation, including all attempts.
            rest_s: The interval between recovery checks of a failed or slow endpoint.
            hedge_s: The minimum wait before a read is also sent to another endpoint, and before an
                endpoint is avoided as slow. The wait grows with the other endpoints' response
                times. None disables both behaviours. Writes are never hedged.
            retry_writes: Also retry puts and deletes in ordinary buckets when their outcome is
                unknown. A retry can restore a value that another client has just replaced or
                deleted. Writes to consistent buckets are always retried, and take effect once.
            queue_updates: If False, concurrent calls to `update` for one key race, as those of
                separate clients do. `DYNAMO_QUEUE_UPDATES=0` has this effect on every client.
            direct: Prefer endpoints that are primaries for the request's key. If False, use the
                endpoints in round-robin order.
            all_members: Also send requests, including credentials, to primaries that are not in
                `endpoints`, at their advertised addresses.
            user: The user name. Defaults to `DYNAMO_USER`; pass "" to send no credentials.
            password: The password. Defaults to `DYNAMO_PASSWORD`.
            login_file: A private file that contains `user:password`, instead of those arguments.
            ca_file: The CA certificate that signed the nodes' certificates. Defaults to
                `DYNAMO_CA_FILE`, or else to the system's trust store. The file is read again when
                a certificate is not trusted.

        Raises:
            ConfigError: An endpoint is invalid, the list is empty, `all_members` is combined with
                `direct=False`, the credentials or CA file are unusable, or the password would be
                sent to another machine without TLS.
            BadRequest: `timeout_s` or `hedge_s` is not a finite positive number.
        """
        if hedge_s is not None:
            checked_timeout_s(hedge_s, "hedge_s (None disables hedging)")
        known = EndpointSelector(endpoint_urls(endpoints), rest_s=rest_s)
        if all_members and not direct:
            raise ConfigError("all_members requires direct=True")
        credentials = find_credentials(user, password, login_file, ca_file)
        for url in known.urls:
            credentials.require_safe_to_send_to(url)
        connect = partial(
            Transport,
            known,
            credentials,
            direct=direct,
            all_members=all_members,
            hedge_s=hedge_s,
            retry_writes=retry_writes,
        )
        connections = self._connections_type(connect)
        self._client_parts = SharedClientState(
            connections,
            checked_timeout_s(timeout_s),
            SingleFlightLoads(connections),
            len(known.urls),
            UpdateQueues(queue_updates),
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
                "Client must be used with `async with`; use SyncClient in synchronous code"
            )

        __exit__ = __enter__

    async def close(self) -> None:
        """Close the connections now, even if a `with` block is still open."""
        await self._client_parts.connections.close()

    def bucket(
        self,
        name: Name,
        *,
        bucket_type: Name = DEFAULT_BUCKET_TYPE,
        codec: Codec[T] | type[T] = DEFAULT_CODEC,  # type: ignore[assignment]
        resolve: Resolver[T] | None = None,
        on_receipt: OnReceipt | None = None,
    ) -> BucketClient[T]:
        """Return a client for one bucket. This sends no request.

        Args:
            name: The name of the bucket.
            bucket_type: The bucket type, which provides the bucket's default properties.
            codec: How to convert values: `TEXT`, `JSON`, a dataclass, a msgspec struct, a pydantic
                model or a custom `Codec`. By default, writes take bytes and reads return a `Value`.
            resolve: A function that merges siblings into one value. Without it, accessing the value
                of a key with siblings raises `Conflict`. With it, `update` needs no condition.
                The first update warns if the bucket's conflict policy keeps no siblings.
            on_receipt: A function that receives the `Receipt` of each request for a key. These
                requests then wait for all replicas instead of a quorum.

        Raises:
            BadRequest: A name is empty or too long, or `codec` is not supported.
        """
        bucket = Bucket(name_bytes(bucket_type), name_bytes(name))
        return BucketClient(
            BucketRequestSender(self._client_parts, bucket, on_receipt), codec_for(codec), resolve
        )

    async def update(
        self,
        keys: Iterable[tuple[BucketClient[Any], Name]],
        change: Callable[..., Sequence[Any] | None],
        *,
        drop_undeclared: bool = False,
        rewrite: bool = False,
        retry_s: float = RETRY_S,
        timeout_s: float | None = None,
    ) -> tuple[Any, ...] | None:
        """Read several keys of consistent buckets, apply `change`, and write them atomically.

        The writes take effect only if none of the keys has changed since it was read. Otherwise,
        the update starts over, so `change` may be called several times and should have no side
        effects. Its result or exception counts only if its arguments were a single state of the
        keys. Values keep their attributes and expiry times, as in `BucketClient.update`, and take
        them along if they move to another key. If an expiry time that a write would keep passes
        during the update, nothing is written.

        Args:
            keys: Up to 100 pairs of a bucket and a key, such as `(accounts, "ann")`.
            change: Receives one argument for each key: its value, or None if it has none. Returns
                None to write nothing, or a tuple with one result for each key: a new value, a
                `Write`, `DELETE`, or None to leave the key as it is.
            drop_undeclared: As in `BucketClient.update`, for the buckets with a model class.
            rewrite: As in `BucketClient.update`.
            retry_s: The time after which no retry starts, including the time spent waiting for this
                client's other updates of the keys.
            timeout_s: The time limit for each read and each commit. Defaults to the client's.

        Returns:
            The value of each key after the transaction, or None if `change` returned None or a key
            expired.

        Raises:
            ConditionFailed: Other writes kept winning for `retry_s`. Nothing was written.
            BadRequest: A key is repeated or is in an ordinary bucket, a result cannot be encoded,
                or `change` modified a value in place without returning it.
            QuorumError: A majority of some key's primaries did not respond.
            DynamoError: If the error is `definite`, nothing was written. Otherwise, all of the
                writes are applied once, or none is.
        """
        update = TransactionalUpdate(
            self._client_parts,
            keys,
            change,
            timeout_s=timeout_s,
            drop_undeclared=drop_undeclared,
            rewrite=rewrite,
        )
        return await update.run(retry_s)

    def list_buckets(
        self,
        *,
        bucket_type: Name = DEFAULT_BUCKET_TYPE,
        timeout_s: float = LISTING_S,
        allow_partial: bool = False,
    ) -> AsyncIterator[str]:
        """Iterate over a type's non-empty buckets, in no particular order. This scans all nodes.

        `allow_partial` has the same meaning as in `BucketClient.list_keys`.
        """
        return self._client_parts.stream_listing(
            bucket_type_path(name_bytes(bucket_type)),
            "buckets",
            timeout_s,
            allow_partial=allow_partial,
        )

    async def ping(self) -> None:
        """Check that a node responds, and raise an error if none does."""
        request = ClientRequest(method="GET", path="/ping")
        expect_status(await self._client_parts.exchange(request), 200, read=True)

    async def stats(self) -> JsonObject:
        """Return a node's statistics, using Riak's metric names."""
        return await self._get_report("/stats")

    async def members(self) -> JsonObject:
        """Return the members of the cluster."""
        return await self._get_report("/admin/members")

    async def gossip(self) -> JsonObject:
        """Return a node's view of which members are up, and the latest gossiped changes."""
        return await self._get_report("/admin/gossip")

    async def hints(self) -> JsonObject:
        """Return the hints that a node holds for other nodes."""
        return await self._get_report("/admin/hints")

    async def each(self, report: Literal["stats", "hints", "tombstones", "gossip"]) -> JsonObject:
        """Return one kind of report from every member, keyed by node name.

        The value is None for a node that did not respond.
        """
        return await self._get_report(f"/admin/each/{report}")

    async def wait_for_hints(self, wait_s: float) -> bool:
        """Wait up to `wait_s` seconds for a node to deliver the hints that it currently stores.

        The client's `timeout_s` must be longer than `wait_s`.

        Returns:
            True if the hints were delivered, or False if the wait timed out.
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
        """Return the owner of each partition."""
        return await self._get_report("/admin/ring")

    async def placement(self) -> JsonObject:
        """Return the nodes that serve each partition, and their addresses."""
        return await self._get_report("/admin/placement")

    async def health(self) -> JsonObject:
        """Return whether the data is safe, any recommended actions, and the state of each node."""
        return await self._get_report("/admin/health")

    async def rights(self) -> JsonObject:
        """Return the caller's permissions."""
        return await self._get_report("/admin/me")

    async def traffic(self) -> JsonObject:
        """Return the busiest keys, buckets and clients, and recent large values and failures."""
        return await self._get_report("/admin/traffic")

    async def hidden_writes(self) -> JsonObject:
        """Return the buckets in which last-write-wins has hidden concurrent writes."""
        return await self._get_report("/admin/hidden-writes")

    async def cluster(self) -> JsonObject:
        """Return each node's share of the data, and the progress of any rebalance."""
        return await self._get_report("/admin/cluster")

    async def plan_changes(self, changes: Mapping[str, object]) -> JsonObject:
        """Preview a membership change, such as `{"leave": ["n2"]}`, without applying it.

        Raises:
            Refused: The change is impossible, or would lose data.
        """
        return await self._post("/admin/cluster/plans", changes, is_idempotent=True)

    async def commit_plan(self, plan: str) -> JsonObject:
        """Start a membership change. `plan` is the `"plan"` field that `plan_changes` returned.

        Raises:
            Refused: The plan does not exist, or the membership has changed since it was made.
        """
        return await self._post("/admin/cluster/commit", {"plan": plan})

    async def abort_move(self) -> JsonObject:
        """Cancel a rebalance's unfinished partition transfers, and return the `cluster` report.

        Raises:
            Refused: No partition is moving, or a majority of the members is unreachable.
        """
        return await self._post("/admin/cluster/abort", {})

    async def check_upgrade(self) -> JsonObject:
        """Return the cluster's feature level, and anything that prevents an upgrade."""
        return await self._get_report("/admin/cluster/upgrade")

    async def upgrade(self) -> JsonObject:
        """Raise the cluster's feature level. Afterwards, no node can run an older release.

        Raises:
            Refused: A member runs an older release, or does not respond.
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
        """Return whether each partition's replicas agree, and up to `keys_max` keys that differ."""
        return await self._get_report("/admin/divergence", ("keys_max", str(keys_max)))

    async def tombstones(self) -> JsonObject:
        """Return how many tombstones a node holds, and why it cannot collect them yet."""
        return await self._get_report("/admin/tombstones")

    async def bucket_sizes(self) -> JsonObject:
        """Return the estimated keys and bytes of the buckets of all types, largest first."""
        return await self._get_report("/admin/bucket-sizes")

    async def bucket_types(self) -> JsonObject:
        """Return all bucket types, and whether each is active."""
        return await self._get_report("/admin/bucket-types")

    async def bucket_type(self, name: str) -> JsonObject:
        """Return the status and properties of a bucket type.

        Raises:
            Refused: The type does not exist (`status` is 404).
        """
        return await self._get_report(_admin_type_path(name))

    async def ensure_bucket_type(
        self,
        name: str,
        properties: Mapping[str, Json],
        *,
        allow_unknown: bool = False,
        retry_s: float = 30.0,
    ) -> None:
        """Create and activate a bucket type, unless it already exists with these properties.

        Call this at application startup. Any number of processes can call it at the same time,
        through any nodes. All nodes must be up to activate a new type, but not to check an active
        one. Its only change to an active type is to make a requested `dw` required, which needs
        the grant to change the type.

        Args:
            name: The name of the bucket type.
            properties: The required properties, with or without a `{"props": ...}` wrapper. An
                existing type is compared on these, and on `consistent`, `datatype` and
                `write_once`.
            allow_unknown: Store unknown properties even if their names do not begin with `x_`.
            retry_s: How long to keep retrying if another process interferes or a node is down.

        Raises:
            BucketTypeConflict: The type exists with different properties. If it is inactive, this
                is raised only after `retry_s`, since another process may be setting it up.
            Refused: The name or a property is invalid, or a node was still down after `retry_s`.
        """
        _quoted_type(name)
        requested = unwrap_properties(properties)
        setup = BucketTypeSetup(self, name, requested, allow_unknown=allow_unknown)
        await setup.run(self._client_parts.connections, retry_s)

    async def create_bucket_type(
        self, name: str, properties: Mapping[str, Json], *, allow_unknown: bool = False
    ) -> None:
        """Create a bucket type, or replace an inactive one. See also `ensure_bucket_type`.

        `properties` may have a `{"props": ...}` wrapper. A property that would have no effect is
        refused. So is an unknown one, unless its name begins with `x_` or `allow_unknown` is true.

        Raises:
            Refused: The name or a property is invalid, or the type is already active.
        """
        path = _admin_type_path(name)
        await put_properties(self._client_parts, path, properties, allow_unknown=allow_unknown)

    async def activate_bucket_type(self, name: str) -> bool:
        """Activate a bucket type. Return False if it was already active.

        Raises:
            Refused: The type does not exist, or a node has not confirmed it.
        """
        path = f"{_admin_type_path(name)}/activate"
        request = ClientRequest(method="POST", path=path, is_idempotent=True)
        answer = await self._client_parts.exchange(request)
        return parse_json_object(answer, read=False).get("was_active") is not True

    async def update_bucket_type(
        self, name: str, properties: Mapping[str, Json], *, allow_unknown: bool = False
    ) -> None:
        """Change properties of an active bucket type. The arguments match `create_bucket_type`.

        Raises:
            Refused: The type is not active, or a change is not allowed.
        """
        path = f"/types/{_quoted_type(name)}/props"
        await put_properties(self._client_parts, path, properties, allow_unknown=allow_unknown)

    async def remove_bucket_type(self, name: str) -> None:
        """Remove a bucket type that has no keys, so that its name can be used again.

        All nodes must be up. The properties of its buckets are removed too. If the call is
        interrupted, the type may reject writes until you repeat the call or activate the type.

        Raises:
            Refused: The type never existed (`status` is 404), has keys or is shared with another
                region (409), or is built in or defined in the settings (400).
        """
        request = ClientRequest(method="DELETE", path=_admin_type_path(name))
        expect_status(await self._client_parts.exchange(request), 204, read=False)

    async def remove(self, node: str, *, even_if_up: bool = False) -> None:
        """Remove a node from the cluster permanently.

        Raises:
            Refused: The node cannot be removed, or it is up and `even_if_up` is False.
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
        raise BadRequest(f"invalid bucket type name: {name!r}")
    return quote(name_bytes(name), safe="")
