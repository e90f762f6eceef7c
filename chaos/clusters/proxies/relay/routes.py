"""The part of Toxiproxy's HTTP API that the lab calls, with Toxiproxy's error responses."""

import asyncio
from typing import Final, TypeVar

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from chaos.clusters.proxies.relay.proxy import Proxy
from chaos.clusters.proxies.toxiproxy.messages import ProxyJson, ToxicJson, VersionJson
from dynamo.net.browser_guard import refusal_reason
from dynamo.version import VERSION

_ALLOWED_HOSTS: Final = frozenset({"localhost"})

_T = TypeVar("_T")


class _SwitchJson(msgspec.Struct, frozen=True):
    enabled: bool


class Relay:
    """All proxies by name, and the web application that changes them."""

    def __init__(self) -> None:
        self._proxies: dict[str, Proxy] = {}
        self._one_at_a_time = asyncio.Lock()
        self.application = web.Application(middlewares=[self._guard])
        self.application.add_routes(
            [
                web.get("/version", self._get_version),
                web.get("/proxies", self._list_proxies),
                web.post("/populate", self._populate),
                web.post("/proxies/{proxy}", self._switch_proxy),
                web.delete("/proxies/{proxy}", self._delete_proxy),
                web.post("/proxies/{proxy}/toxics", self._add_toxic),
                web.post("/proxies/{proxy}/toxics/{toxic}", self._change_toxic),
                web.delete("/proxies/{proxy}/toxics/{toxic}", self._remove_toxic),
            ]
        )

    async def put_proxy(self, wanted: ProxyJson) -> None:
        """Create a proxy. An existing one with that name is replaced only if its addresses differ.

        Raises:
            OSError: its port is taken.
        """
        if old := self._proxies.get(wanted.name):
            if old.spec == wanted.spec:
                return
            await self._proxies.pop(wanted.name).disable()
        proxy = Proxy(wanted.spec)
        if wanted.enabled:
            await proxy.enable()
        self._proxies[wanted.name] = proxy

    @web.middleware
    async def _guard(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if reason := refusal_reason(request.headers, _ALLOWED_HOSTS):
            raise web.HTTPForbidden(text=reason)
        try:
            await request.read()  # so that a slow client does not hold the lock
            async with self._one_at_a_time:
                return await handler(request)
        except (msgspec.DecodeError, UnicodeError, OverflowError) as error:
            raise web.HTTPBadRequest(text=str(error)) from None
        except OSError as error:
            raise web.HTTPConflict(text=str(error)) from None

    async def _get_version(self, _: web.Request) -> web.Response:
        return _respond(VersionJson(version=VERSION))

    async def _list_proxies(self, _: web.Request) -> web.Response:
        proxies = self._proxies.items()
        return _respond({name: ProxyJson.from_spec(one.spec, one.state) for name, one in proxies})

    async def _populate(self, request: web.Request) -> web.Response:
        for wanted in await _read_body(request, list[ProxyJson]):
            await self.put_proxy(wanted)
        return web.Response()

    async def _switch_proxy(self, request: web.Request) -> web.Response:
        proxy, switch = self._find_proxy(request), await _read_body(request, _SwitchJson)
        await (proxy.enable() if switch.enabled else proxy.disable())
        return web.Response()

    async def _delete_proxy(self, request: web.Request) -> web.Response:
        await self._proxies.pop(self._find_proxy(request).spec.name).disable()
        return web.Response()

    async def _add_toxic(self, request: web.Request) -> web.Response:
        proxy, wanted = self._find_proxy(request), await _read_body(request, ToxicJson)
        if wanted.name in proxy.state.toxics:
            raise web.HTTPConflict(text="toxic already exists")
        proxy.set_toxic(wanted.name, wanted.toxic)
        return web.Response()

    async def _change_toxic(self, request: web.Request) -> web.Response:
        proxy, wanted = self._find_proxy(request), await _read_body(request, ToxicJson)
        proxy.set_toxic(request.match_info["toxic"], wanted.toxic)
        return web.Response()

    async def _remove_toxic(self, request: web.Request) -> web.Response:
        await self._find_proxy(request).remove_toxic(request.match_info["toxic"])
        return web.Response()

    def _find_proxy(self, request: web.Request) -> Proxy:
        """The proxy that the path names. Raises a 404 if it, or a toxic in the path, is missing."""
        proxy = self._proxies.get(request.match_info["proxy"])
        if proxy is None:
            raise web.HTTPNotFound(text="proxy not found")
        if (toxic := request.match_info.get("toxic")) and toxic not in proxy.state.toxics:
            raise web.HTTPNotFound(text="toxic not found")
        return proxy


async def _read_body(request: web.Request, kind: type[_T]) -> _T:
    return msgspec.json.decode(await request.read(), type=kind)


def _respond(body: object) -> web.Response:
    return web.Response(body=msgspec.json.encode(body), content_type="application/json")
