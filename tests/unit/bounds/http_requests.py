"""Costly requests for any row of the table of routes.

Heads follow from a route's parameters, and JSON bodies from its schema: each place in turn gets
many small things, or one large thing. Products of two sizes cannot be derived, and are listed.
"""

import json
from base64 import b64encode, urlsafe_b64encode
from contextlib import asynccontextmanager
from itertools import product

import msgpack

from dynamo.core.datatypes.content import Content, ContentNode, Kind, Presence
from dynamo.core.datatypes.versions import DatatypeVersion, encode_version
from dynamo.core.encoding.codec import (
    CONTEXT_ACTORS_MAX,
    encode_context,
    encode_siblings,
    encode_value,
)
from dynamo.core.ids import Key, encode_key
from dynamo.core.values import Value
from dynamo.core.versioning.siblings import Siblings
from dynamo.http.description import openapi_document_bytes
from dynamo.http.openapi.parameters import PARAMETERS
from dynamo.http.routes.route import OBJECTS, placeholders_in
from dynamo.http.server.heads import HEADER_LINE_BYTES_MAX
from dynamo.installed import FEATURES
from tests.search import sized
from tests.support.http_client import connected, serving
from tests.support.routes import ROUTES
from tests.unit.http.nodes import running

_SCHEMAS = json.loads(openapi_document_bytes("0", FEATURES))["components"]["schemas"]
_PASSWORD = "of this start"
_USUAL = {
    "Host": "localhost",
    "Connection": "close",
    "Content-Type": "application/json",
    "Authorization": "Basic " + b64encode(f"local-admin:{_PASSWORD}".encode()).decode(),
}
_FOR_ALL_ROUTES = ("Accept", "Accept-Encoding", "Authorization", "Content-Type", "Origin", "Host")
_FILLERS = ("a, ", "1", "a;", " \t ", '"a",', "%ff", "<")
_DATATYPES = ("map", "set", "hll", "counter")


@asynccontextmanager
async def filled(size_bytes, **settings):
    """The port of a node. Each type has a large value, or many siblings, under the key b/k."""
    async with (
        running(**settings) as node,
        serving(node, _PASSWORD) as server,
        connected(server) as client,
    ):

        async def ask(method, path, document):
            response = await client.ask(method, path, {**_USUAL, "Connection": ""}, _json(document))
            assert response.status < 300, response

        for kind in _DATATYPES:
            props = {"datatype": kind, **({"hll_precision": 16} if kind == "hll" else {})}
            await ask("PUT", f"/admin/bucket-types/{kind}", {"props": props})
            await ask("POST", f"/admin/bucket-types/{kind}/activate", {})
        names = _names(min(size_bytes // 100, 9_999))
        await ask("POST", "/types/set/buckets/b/datatypes/k", {"add_all": names})
        await ask("PUT", "/buckets/b/keys/k", "a" * size_bytes)
        siblings = [{"key": "k", "value": "", "meta": dict.fromkeys(names[:9], "")}] * 90
        await ask("POST", "/types/multi/buckets/b/bulk/put", {"keys": siblings})
        yield server.port


def by_route(size_bytes):
    """Each route with its named requests. What several routes share is tried at the first."""
    tried = set()

    def is_new(*what):
        return not (what in tried or tried.add(what))

    line_bytes = min(size_bytes, HEADER_LINE_BYTES_MAX - 200)
    for route in ROUTES:
        heads = _with_heads(route, line_bytes, is_new)
        yield route, [*heads, *_with_bodies(route, size_bytes, is_new)]


def _types(route):
    return ["multi", *_DATATYPES] if "{bucket_type}" in route.path else ["default"]


def _with_heads(route, line_bytes, is_new):
    for bucket_type in _types(route)[:3:2]:
        yield f"in {bucket_type}", _request(route, {"bucket_type": bucket_type})
    for name in placeholders_in(route.path):
        if is_new(name, route.tag):
            yield f"a long {name}", _request(route, {name: "%ff" * (line_bytes // 3)})
    for name in (*route.parameters, *(_FOR_ALL_ROUTES if route.tag == OBJECTS else ())):
        if name in PARAMETERS and PARAMETERS[name]["in"] == "query":
            if is_new(name, route.path.endswith("/watch")):
                yield f"a long {name}", _request(route, query=f"{name}={'1' * line_bytes}")
                yield (
                    f"many {name}",
                    _request(route, query=(f"{name}=1&" * line_bytes)[:line_bytes]),
                )
        elif is_new(name, route.method == "GET"):
            for filler in sized(_FILLERS[:1], thorough=_FILLERS):
                headers = {name: f"a{filler * (line_bytes // len(filler))}a"}
                yield f"{name}: {filler}", _request(route, headers=headers)
            for how, headers in _listed_heads(name, line_bytes).items():
                yield f"{name}: {how}", _request(route, headers=headers)


def _with_bodies(route, size_bytes, is_new):
    for content in route.body["content"].values() if route.body else ():
        schema = content["schema"].get("$ref", route.name).rpartition("/")[2]
        types = _types(route)[1:4] if schema == "DatatypeOperation" else _types(route)[:3:2]
        if types := [one for one in types if is_new(schema, one)]:
            for (name, body), one in product(_bodies(schema, size_bytes), types):
                yield f"{name} in {one}", _request(route, {"bucket_type": one}, body=body)


def of_no_route(size_bytes):
    """By name, many small things below the routes."""
    head = "HTTP/1.1\r\nHost: localhost\r\n"
    last = f"{head}Connection: close\r\n"
    put = f"PUT /buckets/b/keys/c {last}Content-Type: a/b\r\nTransfer-Encoding: chunked\r\n\r\n"
    return {
        "a pipeline": f"GET /ping {head}\r\n" * (size_bytes // 40) + f"GET /ping {last}\r\n",
        "many chunks": put + "1\r\na\r\n" * (size_bytes // 6) + "0\r\n\r\n",
        "many trailers": put + "0\r\n" + "a:\r\n" * (size_bytes // 4) + "\r\n",
        "many lines": f"GET /ping {last}" + "a:\r\n" * (size_bytes // 4) + "\r\n",
        "empty lines": "\r\n" * (size_bytes // 2) + f"GET /ping {last}\r\n",
    }


def _request(route, names=(), *, query="", headers=(), body=b"1"):
    names = {"bucket_type": "multi", "bucket": "b", "key": "k", **dict(names)}
    path = route.path.format_map(
        {name: names.get(name, "x") for name in placeholders_in(route.path)}
    )
    body = body if route.body else b""
    lines = {**_USUAL, "Content-Length": len(body), **dict(headers)}
    head = "".join(f"{name}: {text}\r\n" for name, text in lines.items())
    return f"{route.method} {path}?{query} HTTP/1.1\r\n{head}\r\n".encode() + body


def _listed_heads(name, line_bytes):
    half = line_bytes // 2
    match name:
        case "X-Riak-Index-Name_bin" | "X-Riak-Index-Year_int":
            field = f"X-Riak-Index-{'a' * half}{name[-4:]}"
            return {
                f"a long field with {count} terms": {
                    field: ", ".join(f"a{n}" for n in range(count))
                }
                for count in (half // 24, half // 8)
            }
        case "X-Riak-Meta-Note":
            return {"many": {f"{name}{n}": "a" for n in range(min(half // 20, 990))}}
        case "Link":
            return {"many": {name: '</riak/a/a>;riaktag="a",' * (line_bytes // 24)}}
        case "X-Riak-Vclock":
            return {"many actors": {name: b64encode(_context(half // 12)).decode()}}
        case "X-Dynamo-Session":
            return {"many tokens": {name: _token(half // 32) + f",{_token(1)}" * (half // 50)}}
    return {}


def _token(actors):
    context = _context(actors)
    return urlsafe_b64encode(b"\1\1" + bytes(9) + len(context).to_bytes(2) + context).decode()


def _bodies(schema, size_bytes):
    yield "one text", _json("a" * size_bytes)
    yield "nested arrays", b"[" * size_bytes
    yield "many objects", _json([{}] * (size_bytes // 3))
    yield "one number", b"1" * size_bytes
    if schema in _SCHEMAS:
        for name, document in _inflated(_SCHEMAS[schema], size_bytes, depth=5):
            yield name, _json(document)
    for name, document in _listed_bodies(schema, size_bytes).items():
        yield name, document if isinstance(document, bytes) else _json(document)


def _inflated(schema, size_bytes, depth):
    """Named documents of a schema, each with one part of about this size."""
    if schema is False:  # no further items
        return
    if "$ref" in schema:
        schema = _SCHEMAS[schema["$ref"].rpartition("/")[2]]
    if not depth:
        return
    for option in schema.get("anyOf", ()):
        yield from _inflated(option, size_bytes, depth)
    if schema.get("type") == "string":
        yield ": long", "a" * size_bytes
    elif schema.get("type") == "array":
        yield ": many objects", [{}] * (size_bytes // 3)
        yield ": many names", _names(size_bytes // 9)
        yield ": some names", _names(size_bytes // 101)
        for name, document in _inflated(schema.get("items", {}), size_bytes, depth - 1):
            yield f"[]{name}", [document]
    elif schema.get("type") == "object":
        yield ": many fields", dict.fromkeys(_names(size_bytes // 13), "a")
        for field, part in schema.get("properties", {}).items():
            for name, document in _inflated(part, size_bytes, depth - 1):
                yield f".{field}{name}", {field: document}


def _listed_bodies(schema, size_bytes):
    keys, names = min(size_bytes // 100, 1000), _names(min(size_bytes // 110, 9_999))
    context = b64encode(_context(size_bytes // 100)).decode()
    match schema:
        case "BulkGet" | "BulkDelete":
            return {"one key often": {"keys": ["k"] * keys}, "many keys": {"keys": names[:keys]}}
        case "BulkPut":
            put = {"key": "k", "value": "a" * (size_bytes // keys - 30)}
            linked = {"value": "", "links": [["a"] * 3] * (size_bytes // keys // 15)}
            return {
                "one key often": {"keys": [put] * keys},
                "many links": {"keys": [{"key": name, **linked} for name in names[:keys]]},
            }
        case "DatatypeOperation":
            deep = {"update": {f"{name}_flag": "disable" for name in names}}
            for _ in range(30):
                deep = {"update": {"a" * (size_bytes // 100) + "_map": deep}}
            return {
                "many steps": [{"add": "a"}, {"remove": "a"}] * len(names),
                "many empty steps": [{"add_all": []}] * (size_bytes // 15),
                "a long path to many fields": deep,
                "many actors": {"remove_all": names, "context": context},
            }
        case "restorePage":
            many = [encode_value(Value(body=b"", content_type="a/b"))] * (size_bytes // 25)
            sets = [_set_with(name) for name in _names(min(size_bytes // 100, 1000))]
            return {"many siblings": _page(many), "many sets": _page(sets)}
    return {}


def _set_with(member):
    root = ContentNode((), {member.encode(): ContentNode((Presence(b"a" * 8, 1),))})
    return encode_value(encode_version(DatatypeVersion({}, [Content(Kind.SET, root)]), 1))


def _page(values):
    state = encode_siblings(Siblings({b"a" * 8: (len(values), tuple(values))}))
    keys = [encode_key(Key(b"multi", b"b", b"%d" % len(values)))]
    return msgpack.packb({"origin": {"name": "", "born_ms": 1}, "keys": keys, "states": [state]})


def _context(actors):
    return encode_context({n.to_bytes(8): 1 for n in range(min(actors, CONTEXT_ACTORS_MAX))})


def _names(count):
    return [str(number) for number in range(count)]


def _json(document):
    return json.dumps(document, separators=(",", ":")).encode()
