"""An asynchronous Toxiproxy client that gives every call a deadline and checks its response.

It wraps `toxiproxy-python`, which has no timeout, treats a 500 as success, caches stale state,
cannot update a toxic, and uses the environment's HTTP proxy. That library stores the server's
address in a class attribute, so each `ToxiproxyClient` creates its own subclass.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final, Self, TypeVar, cast
from urllib.parse import quote

import msgspec
from toxiproxy.api import APIConsumer
from toxiproxy.exceptions import InvalidToxic, NotFound, ProxyExists

from chaos.clusters.proxies.toxiproxy.messages import ProxyJson, ProxySpec, ToxicJson, VersionJson
from chaos.errors import MeshError
from chaos.faults.links import AddToxic, ChangeToxic, EnableProxy, LinkState, RemoveToxic, Step
from dynamo.core.ids import Address

CALL_S_MAX: Final = 15.0
"""Removing a toxic takes 10 s if its peer has stopped reading, and then succeeds."""

_THREADS_MAX: Final = 8

_NAME: Final = re.compile(r"[a-z0-9._~-]+")  # names go into URL paths without being quoted

# These byte counters cover only connections that have ended, not those that are open.
_SENT: Final = re.compile(
    r'^toxiproxy_proxy_sent_bytes_total\{direction="downstream",.*?proxy="([^"]+)".*?\} (\S+)$',
    re.MULTILINE,
)

_T = TypeVar("_T")


class ToxiproxyClient:
    """A client of the proxy server at `address`. Closing it leaves the server running.

    Every method raises `MeshError` if the server is unreachable, too slow, or rejects the request.
    """

    def __init__(
        self, address: Address, *, name: str = "Toxiproxy", call_s_max: float = CALL_S_MAX
    ) -> None:
        """`name` is what errors call the server, which may also be the built-in relay."""
        self.name = name
        self.address = address
        self._call_s_max = call_s_max
        self._consumer = type("Consumer", (APIConsumer,), address._asdict())
        # Its own pool, so that a hanging call cannot block the threads that resolve names.
        self._threads = ThreadPoolExecutor(_THREADS_MAX, thread_name_prefix="toxiproxy")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop accepting calls. Calls that are in flight end by their deadline."""
        self._threads.shutdown(wait=False, cancel_futures=True)

    async def version(self) -> str:
        """The server's version; `git` if it was built by `go install`."""
        return _decode(await self._call("GET", "/version"), VersionJson).version

    async def proxies(self) -> dict[str, ProxyJson]:
        """All proxies with their toxics, including those that other clients of the server made."""
        return _decode(await self._call("GET", "/proxies"), dict[str, ProxyJson])

    async def create_proxies(self, specs: Collection[ProxySpec]) -> None:
        """Create proxies in one call. Afterwards either all of them exist, or none.

        An existing proxy with the same name is replaced only if it differs. Otherwise it keeps its
        toxics.
        """
        for spec in specs:
            _require_name(spec.name)
        proxies = [ProxyJson.from_spec(spec, LinkState()) for spec in specs]
        try:
            await self._call("POST", "/populate", proxies)
        except MeshError:
            # The server stops at the first proxy that fails, and keeps those before it.
            await self.delete_proxies({spec.name for spec in specs} & (await self.proxies()).keys())
            raise

    async def delete_proxies(self, names: Iterable[str]) -> None:
        """Remove proxies and close their connections. Proxies that no longer exist are ignored."""
        async with first_error_task_group() as group:
            for name in sorted(names):
                group.create_task(self._remove(name))

    async def _remove(self, name: str) -> None:
        with suppress(_NotFound):
            await self._call("DELETE", f"/proxies/{name}")

    async def apply_proxy_change(self, proxy: str, step: Step) -> None:
        """Enable or disable a proxy, or add, change or remove one of its toxics."""
        home = f"/proxies/{proxy}"
        match step:
            case EnableProxy(enabled):
                await self._call("POST", home, {"enabled": enabled})
            case AddToxic(name, toxic):
                _require_name(name)
                await self._call("POST", f"{home}/toxics", ToxicJson.from_toxic(name, toxic))
            case ChangeToxic(name, toxic):
                await self._call("POST", f"{home}/toxics/{name}", ToxicJson.from_toxic(name, toxic))
            case RemoveToxic(name):  # another client may have chosen this name
                await self._call("DELETE", f"{home}/toxics/{quote(name, safe='')}")

    async def sent_bytes(self) -> dict[str, int]:
        """For each proxy, the bytes of replies on connections that have ended, since it started.

        Returns {} if the server was not started with `-proxy-metrics`.
        """
        try:
            text = (await self._call("GET", "/metrics")).decode()
        except _NotFound:
            return {}
        return {name: int(float(number)) for name, number in _SENT.findall(text)}

    async def _call(self, method: str, path: str, body: object = None) -> bytes:
        message = f"{self.name} at {self.address}, {method} {path}"
        call = partial(
            getattr(self._consumer, method.lower()),
            path,
            json=msgspec.to_builtins(body),
            timeout=self._call_s_max,
            proxies={"http": None, "all": None},  # not the environment's HTTP proxy
        )
        loop = asyncio.get_running_loop()
        try:
            # The library's own timeout restarts with each byte that trickles in.
            async with asyncio.timeout(self._call_s_max):
                response = await loop.run_in_executor(self._threads, call)
        except NotFound as error:
            raise _NotFound(f"{message}: {_error_message(error)}") from None
        except (ProxyExists, InvalidToxic) as error:
            raise MeshError(f"{message}: {_error_message(error)}") from None
        except TimeoutError:
            raise MeshError(f"{message}: no response within {self._call_s_max:g} s") from None
        except OSError as error:  # all errors of the `requests` library derive from it
            raise MeshError(f"{message}: {_reason(error)}") from None
        if not 200 <= response.status_code < 300:
            raise MeshError(f"{message}: {response.status_code}, {response.text.strip()}")
        return cast("bytes", response.content)


class _NotFound(MeshError):
    """The server responded with status 404."""


@asynccontextmanager
async def first_error_task_group() -> AsyncIterator[asyncio.TaskGroup]:
    """A task group that raises its first error directly, instead of an `ExceptionGroup`."""
    try:
        async with asyncio.TaskGroup() as group:
            yield group
    except BaseExceptionGroup as errors:
        first: BaseException = errors
        while isinstance(first, BaseExceptionGroup):
            first = first.exceptions[0]
        raise first from None


def _require_name(name: str) -> None:
    if _NAME.fullmatch(name) is None:
        raise MeshError(
            f"invalid proxy or toxic name {name!r}: allowed characters are a-z 0-9 . _ ~ -"
        )


def _decode(content: bytes, kind: type[_T]) -> _T:
    try:
        return msgspec.json.decode(content, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise MeshError(f"invalid response from Toxiproxy: {content[:80]!r} ({error})") from None


def _error_message(error: Exception) -> str:
    """The server's message, from an exception that holds the body of its reply."""
    body = error.args[0] if error.args else b""
    return body.decode(errors="replace").strip() if isinstance(body, bytes) else str(body)


def _reason(error: OSError) -> str:
    text = str(error)
    known = {"refused": "connection refused", "timed out": "request timed out"}
    return next((message for part, message in known.items() if part in text.lower()), text)
