"""Toxiproxy's HTTP API. A request works as it does there, or is rejected without any effect."""

import asyncio
import json
from typing import Final, TypeVar

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from chaos.clusters.proxies.relay.bodies import ProxyBody, ToxicBody
from chaos.clusters.proxies.relay.proxy import Proxy
from chaos.clusters.proxies.toxiproxy.messages import ProxyJson, ToxicJson, VersionJson
from chaos.errors import SettingError
from dynamo.net.browser_guard import refusal_reason
from dynamo.version import VERSION

_ALLOWED_HOSTS: Final = frozenset({"localhost"})

_T = TypeVar("_T")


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
                web.get("/metrics", self._get_metrics),
                web.post("/reset", self._reset),
                web.post("/populate", self._populate),
                web.post("/proxies", self._create_proxy),
                web.get("/proxies/{proxy}", self._get_proxy),
                web.post("/proxies/{proxy}", self._switch_proxy),
                web.patch("/proxies/{proxy}", self._switch_proxy),
                web.delete("/proxies/{proxy}", self._delete_proxy),
                web.get("/proxies/{proxy}/toxics", self._list_toxics),
                web.post("/proxies/{proxy}/toxics", self._add_toxic),
                web.get("/proxies/{proxy}/toxics/{toxic}", self._get_toxic),
                web.post("/proxies/{proxy}/toxics/{toxic}", self._change_toxic),
                web.patch("/proxies/{proxy}/toxics/{toxic}", self._change_toxic),
                web.delete("/proxies/{proxy}/toxics/{toxic}", self._remove_toxic),
            ]
        )

    async def put_proxy(self, wanted: ProxyBody) -> None:
        """Create a proxy. An existing one with that name is replaced only if its addresses differ.

        Raises:
            OSError: its port is taken.
        """
        spec = wanted.create_spec()
        if old := self._proxies.get(wanted.name):
            if old.spec == spec:
                return
            await self._proxies.pop(wanted.name).disable()
        proxy = Proxy(spec)
        if wanted.enabled is not False:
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
        except (msgspec.DecodeError, UnicodeError, RecursionError, SettingError) as error:
            raise web.HTTPBadRequest(text=str(error)) from None
        except OSError as error:
            raise web.HTTPConflict(text=str(error)) from None

    async def _get_version(self, _: web.Request) -> web.Response:
        return _respond(VersionJson(version=VERSION))

    async def _list_proxies(self, _: web.Request) -> web.Response:
        return _respond({name: _describe(proxy) for name, proxy in self._proxies.items()})

    async def _get_metrics(self, _: web.Request) -> web.Response:
        lines = []
        for name, proxy in self._proxies.items():
            labels = f'direction="downstream",proxy={json.dumps(name, ensure_ascii=False)}'
            lines.append(f"toxiproxy_proxy_sent_bytes_total{{{labels}}} {proxy.reply_bytes}\n")
        return web.Response(text="".join(lines))

    async def _reset(self, _: web.Request) -> web.Response:
        for proxy in self._proxies.values():
            await proxy.enable()
            for name in proxy.state.toxics:
                await proxy.remove_toxic(name)
        return web.Response(status=204)

    async def _populate(self, request: web.Request) -> web.Response:
        bodies = await _read_body(request, list[ProxyBody])
        specs = [body.create_spec() for body in bodies]  # validates all before creating any
        for body in bodies:
            await self.put_proxy(body)
        return _respond({"proxies": [_describe(self._proxies[spec.name]) for spec in specs]}, 201)

    async def _create_proxy(self, request: web.Request) -> web.Response:
        body = await _read_body(request, ProxyBody)
        if body.name in self._proxies:
            raise web.HTTPConflict(text="proxy already exists")
        await self.put_proxy(body)
        return _respond(_describe(self._proxies[body.name]), 201)

    async def _get_proxy(self, request: web.Request) -> web.Response:
        return _respond(_describe(self._find_proxy(request)))

    async def _switch_proxy(self, request: web.Request) -> web.Response:
        proxy = self._find_proxy(request)
        body = await _read_body(request, ProxyBody)
        body.require_same_addresses(proxy.spec)
        if body.enabled is not None:
            await (proxy.enable() if body.enabled else proxy.disable())
        return _respond(_describe(proxy))

    async def _delete_proxy(self, request: web.Request) -> web.Response:
        await self._proxies.pop(self._find_proxy(request).spec.name).disable()
        return web.Response(status=204)

    async def _list_toxics(self, request: web.Request) -> web.Response:
        return _respond(_describe(self._find_proxy(request)).toxics)

    async def _add_toxic(self, request: web.Request) -> web.Response:
        proxy = self._find_proxy(request)
        body = await _read_body(request, ToxicBody)
        toxic = body.create_toxic()
        name = body.name or f"{toxic.kind}_{toxic.stream}"
        if name in proxy.state.toxics:
            raise web.HTTPConflict(text="toxic already exists")
        proxy.set_toxic(name, toxic)
        return _respond(ToxicJson.from_toxic(name, toxic))

    async def _get_toxic(self, request: web.Request) -> web.Response:
        name = request.match_info["toxic"]
        return _respond(ToxicJson.from_toxic(name, self._find_proxy(request).state.toxics[name]))

    async def _change_toxic(self, request: web.Request) -> web.Response:
        proxy = self._find_proxy(request)
        name = request.match_info["toxic"]
        body = await _read_body(request, ToxicBody)
        proxy.set_toxic(name, body.update_toxic(proxy.state.toxics[name]))
        return await self._get_toxic(request)

    async def _remove_toxic(self, request: web.Request) -> web.Response:
        await self._find_proxy(request).remove_toxic(request.match_info["toxic"])
        return web.Response(status=204)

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


def _describe(proxy: Proxy) -> ProxyJson:
    return ProxyJson.from_spec(proxy.spec, proxy.state)


def _respond(body: object, status: int = 200) -> web.Response:
    return web.Response(
        body=msgspec.json.encode(body), status=status, content_type="application/json"
    )
