"""The blocking client, for programs that do not use asyncio.

    with SyncClient("http://127.0.0.1:8098") as client:
        users = client.bucket("users", codec=JSON)
        users.put("alice", {"city": "Oslo"})
        print(users.get("alice").value)

Each method runs its asynchronous counterpart, and has the same parameters and docstring.
`network/blocking.py` explains how it does so without an event loop.
"""

from collections.abc import (
    AsyncIterable,
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from functools import wraps
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Self, TypeVar, Unpack, cast

from dynamo.client.bucket_requests import LISTING_S, OnReceipt
from dynamo.client.buckets import BucketClient, KeyName
from dynamo.client.bulk.writes import Put
from dynamo.client.client import Client
from dynamo.client.codecs import DEFAULT_CODEC, Codec, T
from dynamo.client.conditions import Expected
from dynamo.client.datatypes.keys import CounterKey, HllKey, MapKey, SetKey
from dynamo.client.indexes import Indexes
from dynamo.client.network.blocking import BlockingConnections, iterate_blocking, run_blocking
from dynamo.client.network.health import HEDGE_S
from dynamo.client.options import GetOptions, LoadOptions, PutOptions, ReadOptions, UpdateOptions
from dynamo.client.paths import Name, Quorum
from dynamo.client.regions import RegionAdmin
from dynamo.client.retries import RETRY_S
from dynamo.client.revisions import Deletion, Write
from dynamo.client.users import Users
from dynamo.client.values import Context, Found, Resolver
from dynamo.client.watches.status import WatchStatus
from dynamo.core.ids import DEFAULT_BUCKET_TYPE
from dynamo.core.values import Value
from dynamo.credentials import File
from dynamo.errors import DynamoError

_A = TypeVar("_A")
_P = ParamSpec("_P")
_R = TypeVar("_R")
_F = TypeVar("_F", bound=Callable[..., object])


class _Wrapper(Generic[_A]):
    """Holds the asynchronous object whose methods are run."""

    def __init__(self, wrapped: _A) -> None:
        self._wrapped = wrapped


def _wrap_method(
    method: Callable[Concatenate[Any, _P], _A], convert: Callable[[_A], _R]
) -> Callable[Concatenate[_Wrapper[Any], _P], _R]:
    """A method that calls `method` of the wrapped object, and converts its result."""

    @wraps(method)
    def run(self: _Wrapper[Any], /, *args: _P.args, **kwargs: _P.kwargs) -> _R:
        return convert(method(self._wrapped, *args, **kwargs))

    return run


def _blocking_method(
    method: Callable[Concatenate[Any, _P], Awaitable[_R]],
) -> Callable[Concatenate[_Wrapper[Any], _P], _R]:
    return _wrap_method(method, run_blocking)


def _iterator_method(
    method: Callable[Concatenate[Any, _P], AsyncIterator[_R]],
) -> Callable[Concatenate[_Wrapper[Any], _P], Iterator[_R]]:
    return _wrap_method(method, iterate_blocking)


def _documented_like(original: Callable[..., object]) -> Callable[[_F], _F]:
    def copy_docstring(method: _F) -> _F:
        method.__doc__ = original.__doc__
        return method

    return copy_docstring


class SyncCounterKey(_Wrapper[CounterKey]):
    """The blocking version of `CounterKey`."""

    get = _blocking_method(CounterKey.get)
    increment = _blocking_method(CounterKey.increment)


class SyncSetKey(_Wrapper[SetKey]):
    """The blocking version of `SetKey`."""

    get = _blocking_method(SetKey.get)
    contains = _blocking_method(SetKey.contains)
    count = _blocking_method(SetKey.count)
    page = _blocking_method(SetKey.page)
    add = _blocking_method(SetKey.add)
    remove = _blocking_method(SetKey.remove)


class SyncMapKey(_Wrapper[MapKey]):
    """The blocking version of `MapKey`."""

    get = _blocking_method(MapKey.get)
    fields = _blocking_method(MapKey.fields)
    count = _blocking_method(MapKey.count)
    page = _blocking_method(MapKey.page)
    update = _blocking_method(MapKey.update)


class SyncHllKey(_Wrapper[HllKey]):
    """The blocking version of `HllKey`."""

    get = _blocking_method(HllKey.get)
    add = _blocking_method(HllKey.add)


class SyncBucketClient(_Wrapper[BucketClient[T]]):
    """The blocking version of `BucketClient`, returned by `SyncClient.bucket`."""

    # Methods whose signatures mention `T` are written out, because pyright does not substitute a
    # class's type parameter in a generated attribute.

    @_documented_like(BucketClient.get)
    def get(self, key: Name, **options: Unpack[GetOptions]) -> Found[T]:
        return run_blocking(self._wrapped.get(key, **options))

    @_documented_like(BucketClient.put)
    def put(
        self,
        key: Name,
        value: T | Value | bytes,
        *,
        content_type: str | None = None,
        context: Context | None = None,
        if_match: Expected | None = None,
        if_none_match: bool = False,
        indexes: Indexes | None = None,
        **options: Unpack[PutOptions],
    ) -> None:
        write = self._wrapped.put(
            key,
            value,
            content_type=content_type,
            context=context,
            if_match=if_match,
            if_none_match=if_none_match,
            indexes=indexes,
            **options,
        )
        run_blocking(write)

    @_documented_like(BucketClient.put_returning)
    def put_returning(
        self,
        key: Name,
        value: T | Value | bytes,
        *,
        content_type: str | None = None,
        context: Context | None = None,
        if_match: Expected | None = None,
        if_none_match: bool = False,
        indexes: Indexes | None = None,
        **options: Unpack[PutOptions],
    ) -> Found[T]:
        write = self._wrapped.put_returning(
            key,
            value,
            content_type=content_type,
            context=context,
            if_match=if_match,
            if_none_match=if_none_match,
            indexes=indexes,
            **options,
        )
        return run_blocking(write)

    @_documented_like(BucketClient.get_many)
    def get_many(
        self, keys: Iterable[Name] | AsyncIterable[Name], **options: Unpack[GetOptions]
    ) -> list[Found[T]]:
        return run_blocking(self._wrapped.get_many(keys, **options))

    @_documented_like(BucketClient.get_each)
    def get_each(
        self, keys: Iterable[KeyName] | AsyncIterable[KeyName], **options: Unpack[GetOptions]
    ) -> Iterator[tuple[KeyName, Found[T] | DynamoError]]:
        return iterate_blocking(self._wrapped.get_each(keys, **options))

    @_documented_like(BucketClient.range)
    def range(
        self,
        *,
        prefix: Name | None = None,
        start: Name | int | None = None,
        end: Name | int | None = None,
        group: Name | None = None,
        index: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        allow_partial: bool = False,
        **options: Unpack[ReadOptions],
    ) -> Iterator[tuple[str, Found[T]]]:
        entries = self._wrapped.range(
            prefix=prefix,
            start=start,
            end=end,
            group=group,
            index=index,
            reverse=reverse,
            limit=limit,
            allow_partial=allow_partial,
            **options,
        )
        return iterate_blocking(entries)

    @_documented_like(BucketClient.list_conflicts)
    def list_conflicts(
        self,
        *,
        prefix: Name | None = None,
        r: Quorum | None = None,
        allow_partial: bool = False,
        timeout_s: float = LISTING_S,
        on_progress: Callable[[int], None] | None = None,
    ) -> Iterator[tuple[str, Found[T] | DynamoError]]:
        conflicts = self._wrapped.list_conflicts(
            prefix=prefix,
            r=r,
            allow_partial=allow_partial,
            timeout_s=timeout_s,
            on_progress=on_progress,
        )
        return iterate_blocking(conflicts)

    @_documented_like(BucketClient.watch)
    def watch(
        self,
        keys: Name | Iterable[Name] | None = None,
        *,
        prefix: Name | None = None,
        start: Name | None = None,
        end: Name | None = None,
        group: Name | None = None,
        on_status: Callable[[WatchStatus], None] | None = None,
        allow_partial: bool = False,
    ) -> Iterator[tuple[Any, Found[T]]]:
        changes = self._wrapped.watch(
            keys,
            prefix=prefix,
            start=start,
            end=end,
            group=group,
            on_status=on_status,
            allow_partial=allow_partial,
        )
        return iterate_blocking(changes)

    @_documented_like(BucketClient.put_many)
    def put_many(
        self,
        values: Mapping[str, T | Value | bytes]
        | Mapping[bytes, T | Value | bytes]
        | Iterable[tuple[Name, T | Value | bytes] | Put]
        | AsyncIterable[tuple[Name, T | Value | bytes] | Put],
        **options: Unpack[PutOptions],
    ) -> None:
        run_blocking(self._wrapped.put_many(values, **options))

    @_documented_like(BucketClient.update)
    def update(
        self,
        key: Name,
        change: Callable[[T | None], T | Value | bytes | Write | Deletion | None],
        *,
        conditional: bool = False,
        keep_ttl: bool | None = None,
        indexes: Indexes | None = None,
        drop_undeclared: bool = False,
        rewrite: bool = False,
        retry_s: float = RETRY_S,
        **options: Unpack[UpdateOptions],
    ) -> T | None:
        update = self._wrapped.update(
            key,
            change,
            conditional=conditional,
            keep_ttl=keep_ttl,
            indexes=indexes,
            drop_undeclared=drop_undeclared,
            rewrite=rewrite,
            retry_s=retry_s,
            **options,
        )
        return run_blocking(update)

    @_documented_like(BucketClient.get_or_load)
    def get_or_load(
        self,
        key: Name,
        load: Callable[[], Awaitable[T | Value | bytes] | T | Value | bytes],
        **options: Unpack[LoadOptions],
    ) -> T:
        return run_blocking(self._wrapped.get_or_load(key, load, **options))

    delete = _blocking_method(BucketClient.delete)
    delete_many = _blocking_method(BucketClient.delete_many)
    measure_prefix = _blocking_method(BucketClient.measure_prefix)
    delete_prefix = _blocking_method(BucketClient.delete_prefix)
    touch = _blocking_method(BucketClient.touch)
    counter = _wrap_method(BucketClient.counter, SyncCounterKey)
    set = _wrap_method(BucketClient.set, SyncSetKey)
    map = _wrap_method(BucketClient.map, SyncMapKey)
    hll = _wrap_method(BucketClient.hll, SyncHllKey)
    list_keys = _iterator_method(BucketClient.list_keys)
    query = _iterator_method(BucketClient.query)
    query_page = _blocking_method(BucketClient.query_page)
    properties = _blocking_method(BucketClient.properties)
    set_properties = _blocking_method(BucketClient.set_properties)
    reset_properties = _blocking_method(BucketClient.reset_properties)
    count_keys = _blocking_method(BucketClient.count_keys)
    flush = _blocking_method(BucketClient.flush)
    locate = _blocking_method(BucketClient.locate)
    clocks = _blocking_method(BucketClient.clocks)
    local = _blocking_method(BucketClient.local)


class SyncRegions(_Wrapper[RegionAdmin]):
    """The blocking version of `RegionAdmin`."""

    status = _blocking_method(RegionAdmin.status)
    card = _blocking_method(RegionAdmin.card)
    add = _blocking_method(RegionAdmin.add)
    turn = _blocking_method(RegionAdmin.turn)
    share = _blocking_method(RegionAdmin.share)
    share_channels = _blocking_method(RegionAdmin.share_channels)
    wait = _blocking_method(RegionAdmin.wait)


class SyncUsers(_Wrapper[Users]):
    """The blocking version of `Users`."""

    all = _blocking_method(Users.all)
    get = _blocking_method(Users.get)
    add = _blocking_method(Users.add)
    set_password = _blocking_method(Users.set_password)
    drop_old_password = _blocking_method(Users.drop_old_password)
    limit = _blocking_method(Users.limit)
    grant = _blocking_method(Users.grant)
    revoke = _blocking_method(Users.revoke)
    remove = _blocking_method(Users.remove)


def _with_wrapped_bucket(pair: object) -> tuple[BucketClient[Any], Name]:
    """Convert one key of `SyncClient.update`. Anything else is left for `Client` to reject."""
    match pair:
        case (SyncBucketClient() as bucket, name):
            pair = (bucket._wrapped, name)
    return cast("tuple[BucketClient[Any], Name]", pair)


class _BlockingClient(Client):
    _connections_type = BlockingConnections


class SyncClient(_Wrapper[Client]):
    """A blocking, thread-safe client for one cluster, with the same methods as `Client`.

    It connects on the first request, and reconnects in a forked process, so a web application can
    keep it in a global variable. Calling `close()` or leaving the last `with` block waits for
    requests in progress, and then releases the connections and the client's thread. A later
    request reconnects.

    Resolvers, loaders and other callbacks run in the calling thread. Requests work in `atexit`
    handlers, but a request from `__del__` during interpreter shutdown raises `Unreachable`.
    """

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
        """Create a client without connecting. It takes the same arguments as `Client`."""
        client = _BlockingClient(
            endpoints,
            timeout_s=timeout_s,
            rest_s=rest_s,
            hedge_s=hedge_s,
            retry_writes=retry_writes,
            queue_updates=queue_updates,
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
        run_blocking(self._wrapped.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        run_blocking(self._wrapped.__aexit__(None, None, None))

    if not TYPE_CHECKING:  # a type checker should still refuse `async with`

        def __aenter__(self, *_: object) -> None:
            raise TypeError(
                "SyncClient must be used with a plain `with`; use Client in asyncio code"
            )

        __aexit__ = __aenter__

    @_documented_like(Client.bucket)
    def bucket(
        self,
        name: Name,
        *,
        bucket_type: Name = DEFAULT_BUCKET_TYPE,
        codec: Codec[T] | type[T] = DEFAULT_CODEC,  # type: ignore[assignment]
        resolve: Resolver[T] | None = None,
        on_receipt: OnReceipt | None = None,
    ) -> SyncBucketClient[T]:
        bucket = self._wrapped.bucket(
            name, bucket_type=bucket_type, codec=codec, resolve=resolve, on_receipt=on_receipt
        )
        return SyncBucketClient(bucket)

    @_documented_like(Client.update)
    def update(
        self,
        keys: Iterable[tuple[SyncBucketClient[Any], Name]],
        change: Callable[..., Sequence[Any] | None],
        *,
        drop_undeclared: bool = False,
        rewrite: bool = False,
        retry_s: float = RETRY_S,
        timeout_s: float | None = None,
    ) -> tuple[Any, ...] | None:
        update = self._wrapped.update(
            map(_with_wrapped_bucket, keys),
            change,
            drop_undeclared=drop_undeclared,
            rewrite=rewrite,
            retry_s=retry_s,
            timeout_s=timeout_s,
        )
        return run_blocking(update)

    close = _blocking_method(Client.close)
    remove_bucket_type = _blocking_method(Client.remove_bucket_type)
    list_buckets = _iterator_method(Client.list_buckets)
    ping = _blocking_method(Client.ping)
    stats = _blocking_method(Client.stats)
    members = _blocking_method(Client.members)
    gossip = _blocking_method(Client.gossip)
    hints = _blocking_method(Client.hints)
    each = _blocking_method(Client.each)
    wait_for_hints = _blocking_method(Client.wait_for_hints)
    ring = _blocking_method(Client.ring)
    placement = _blocking_method(Client.placement)
    health = _blocking_method(Client.health)
    bucket_sizes = _blocking_method(Client.bucket_sizes)
    traffic = _blocking_method(Client.traffic)
    rights = _blocking_method(Client.rights)
    hidden_writes = _blocking_method(Client.hidden_writes)
    cluster = _blocking_method(Client.cluster)
    plan_changes = _blocking_method(Client.plan_changes)
    commit_plan = _blocking_method(Client.commit_plan)
    abort_move = _blocking_method(Client.abort_move)
    check_upgrade = _blocking_method(Client.check_upgrade)
    upgrade = _blocking_method(Client.upgrade)
    divergence = _blocking_method(Client.divergence)
    tombstones = _blocking_method(Client.tombstones)
    bucket_types = _blocking_method(Client.bucket_types)
    bucket_type = _blocking_method(Client.bucket_type)
    ensure_bucket_type = _blocking_method(Client.ensure_bucket_type)
    create_bucket_type = _blocking_method(Client.create_bucket_type)
    activate_bucket_type = _blocking_method(Client.activate_bucket_type)
    update_bucket_type = _blocking_method(Client.update_bucket_type)
    remove = _blocking_method(Client.remove)
