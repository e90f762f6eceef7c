"""The client for programs without asyncio: blocking versions of the methods of `Client`.

    with SyncClient(["http://127.0.0.1:8098", "http://127.0.0.1:8099"]) as client:
        users = client.bucket("users", codec=JSON)
        users.put("alice", {"city": "Oslo"})
        print(users.get("alice").value)

Each method here is made from its asynchronous namesake, and has its signature and docstring.
`network/blocking.py` says how it runs without an event loop.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from functools import wraps
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Self, TypeVar

from dynamo.client.bucket_requests import OnReceipt
from dynamo.client.buckets import BucketClient
from dynamo.client.client import Client
from dynamo.client.codecs import NO_CODEC, Codec, T
from dynamo.client.datatypes.keys import CounterKey, HllKey, MapKey, SetKey
from dynamo.client.network.blocking import BlockingConnections, finish, iterate
from dynamo.client.paths import Name
from dynamo.client.regions import RegionAdmin
from dynamo.client.users import Users
from dynamo.client.values import Resolver
from dynamo.core.ids import DEFAULT_BUCKET_TYPE
from dynamo.credentials import File

_A = TypeVar("_A")
_P = ParamSpec("_P")
_R = TypeVar("_R")


class _Wrapper(Generic[_A]):
    """Holds the asynchronous object whose methods are run."""

    def __init__(self, wrapped: _A) -> None:
        self._wrapped = wrapped


def _wrapping(
    method: Callable[Concatenate[Any, _P], _A], convert: Callable[[_A], _R]
) -> Callable[Concatenate[_Wrapper[Any], _P], _R]:
    """A method that calls `method` of the wrapped object, and converts its result."""

    @wraps(method)
    def run(self: _Wrapper[Any], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        return convert(method(self._wrapped, *args, **kwargs))

    return run


def _blocking(
    method: Callable[Concatenate[Any, _P], Awaitable[_R]],
) -> Callable[Concatenate[_Wrapper[Any], _P], _R]:
    return _wrapping(method, finish)


def _iterating(
    method: Callable[Concatenate[Any, _P], AsyncIterator[_R]],
) -> Callable[Concatenate[_Wrapper[Any], _P], Iterator[_R]]:
    return _wrapping(method, iterate)


class SyncCounterKey(_Wrapper[CounterKey]):
    """A counter; see `CounterKey`."""

    get = _blocking(CounterKey.get)
    increment = _blocking(CounterKey.increment)


class SyncSetKey(_Wrapper[SetKey]):
    """A set; see `SetKey`."""

    get = _blocking(SetKey.get)
    contains = _blocking(SetKey.contains)
    count = _blocking(SetKey.count)
    page = _blocking(SetKey.page)
    add = _blocking(SetKey.add)
    remove = _blocking(SetKey.remove)


class SyncMapKey(_Wrapper[MapKey]):
    """A map; see `MapKey`."""

    get = _blocking(MapKey.get)
    fields = _blocking(MapKey.fields)
    count = _blocking(MapKey.count)
    page = _blocking(MapKey.page)
    update = _blocking(MapKey.update)


class SyncHllKey(_Wrapper[HllKey]):
    """A HyperLogLog; see `HllKey`."""

    get = _blocking(HllKey.get)
    add = _blocking(HllKey.add)


class SyncBucketClient(_Wrapper[BucketClient[T]]):
    """One bucket of a cluster; see `BucketClient`. Created by `SyncClient.bucket`."""

    get = _blocking(BucketClient[T].get)
    put = _blocking(BucketClient[T].put)
    put_returning = _blocking(BucketClient[T].put_returning)
    delete = _blocking(BucketClient.delete)
    get_many = _blocking(BucketClient[T].get_many)
    get_each = _iterating(BucketClient[T].get_each)
    put_many = _blocking(BucketClient[T].put_many)
    delete_many = _blocking(BucketClient.delete_many)
    touch = _blocking(BucketClient.touch)
    update = _blocking(BucketClient[T].update)
    get_or_load = _blocking(BucketClient[T].get_or_load)
    counter = _wrapping(BucketClient.counter, SyncCounterKey)
    set = _wrapping(BucketClient.set, SyncSetKey)
    map = _wrapping(BucketClient.map, SyncMapKey)
    hll = _wrapping(BucketClient.hll, SyncHllKey)
    list_keys = _iterating(BucketClient.list_keys)
    query = _iterating(BucketClient.query)
    query_page = _blocking(BucketClient.query_page)
    properties = _blocking(BucketClient.properties)
    set_properties = _blocking(BucketClient.set_properties)
    reset_properties = _blocking(BucketClient.reset_properties)
    count_keys = _blocking(BucketClient.count_keys)
    flush = _blocking(BucketClient.flush)
    locate = _blocking(BucketClient.locate)
    local = _blocking(BucketClient.local)


class SyncRegions(_Wrapper[RegionAdmin]):
    """The regions of a cluster; see `RegionAdmin`."""

    status = _blocking(RegionAdmin.status)
    card = _blocking(RegionAdmin.card)
    add = _blocking(RegionAdmin.add)
    turn = _blocking(RegionAdmin.turn)
    share = _blocking(RegionAdmin.share)
    share_channels = _blocking(RegionAdmin.share_channels)
    wait = _blocking(RegionAdmin.wait)


class SyncUsers(_Wrapper[Users]):
    """The users of a cluster; see `Users`."""

    all = _blocking(Users.all)
    get = _blocking(Users.get)
    add = _blocking(Users.add)
    set_password = _blocking(Users.set_password)
    drop_old_password = _blocking(Users.drop_old_password)
    limit = _blocking(Users.limit)
    grant = _blocking(Users.grant)
    revoke = _blocking(Users.revoke)
    remove = _blocking(Users.remove)


class _BlockingClient(Client):
    _connections_type = BlockingConnections


class SyncClient(_Wrapper[Client]):
    """Connections to one cluster, for any number of threads; see `Client`.

    It connects at the first request, and again in a forked process, so it can be a global variable
    of a web application. `close()`, or the end of the last `with` block, waits for the requests in
    progress and frees the connections and the client's thread. A later request connects again.

    Resolvers, loaders and other callbacks run in the caller's thread. Requests work in `atexit`
    functions; one from `__del__` while Python shuts down raises `Unreachable`.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        timeout_s: float = 10.0,
        rest_s: float = 2.0,
        direct: bool = True,
        all_members: bool = False,
        user: str | None = None,
        password: str | None = None,
        login_file: File | None = None,
        ca_file: File | None = None,
    ) -> None:
        """Create a client. Sends nothing yet. The arguments are those of `Client`."""
        client = _BlockingClient(
            endpoints,
            timeout_s=timeout_s,
            rest_s=rest_s,
            direct=direct,
            all_members=all_members,
            user=user,
            password=password,
            login_file=login_file,
            ca_file=ca_file,
        )
        super().__init__(client)
        self.users = SyncUsers(client.users)
        self.regions = SyncRegions(client.regions)

    def __enter__(self) -> Self:
        finish(self._wrapped.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        finish(self._wrapped.__aexit__(None, None, None))

    if not TYPE_CHECKING:  # a type checker should still refuse `async with`

        def __aenter__(self, *_: object) -> None:
            raise TypeError("SyncClient needs a plain `with`; in a program with asyncio use Client")

        __aexit__ = __aenter__

    def bucket(
        self,
        name: Name,
        *,
        bucket_type: Name = DEFAULT_BUCKET_TYPE,
        codec: Codec[T] = NO_CODEC,
        resolve: Resolver[T] | None = None,
        on_receipt: OnReceipt | None = None,
    ) -> SyncBucketClient[T]:
        """A client for one bucket; see `Client.bucket`."""
        bucket = self._wrapped.bucket(
            name, bucket_type=bucket_type, codec=codec, resolve=resolve, on_receipt=on_receipt
        )
        return SyncBucketClient(bucket)

    close = _blocking(Client.close)
    list_buckets = _iterating(Client.list_buckets)
    ping = _blocking(Client.ping)
    stats = _blocking(Client.stats)
    members = _blocking(Client.members)
    hints = _blocking(Client.hints)
    each = _blocking(Client.each)
    wait_for_hints = _blocking(Client.wait_for_hints)
    ring = _blocking(Client.ring)
    placement = _blocking(Client.placement)
    health = _blocking(Client.health)
    cluster = _blocking(Client.cluster)
    plan_changes = _blocking(Client.plan_changes)
    commit_plan = _blocking(Client.commit_plan)
    abort_move = _blocking(Client.abort_move)
    check_upgrade = _blocking(Client.check_upgrade)
    upgrade = _blocking(Client.upgrade)
    divergence = _blocking(Client.divergence)
    tombstones = _blocking(Client.tombstones)
    bucket_types = _blocking(Client.bucket_types)
    bucket_type = _blocking(Client.bucket_type)
    create_bucket_type = _blocking(Client.create_bucket_type)
    activate_bucket_type = _blocking(Client.activate_bucket_type)
    update_bucket_type = _blocking(Client.update_bucket_type)
    remove = _blocking(Client.remove)
