"""On every route, each known parameter and header has an effect, is rejected, or gets a warning.

The cases are generated from the route table. Input that a route does not declare must be named in
an error or a warning. Input that it declares must change the outcome of a successful request.
"""

import itertools
import json
from functools import partial

import pytest
from msgspec import Raw

from dynamo.core.buckets.properties import Properties
from dynamo.core.bulk.transfers import RedisWrite, RedisWriteBatch
from dynamo.features.dumps.rules.contents import encode
from dynamo.http.body import NO_BODY
from dynamo.http.failures import WRITING
from dynamo.http.openapi.answers import HEADERS
from dynamo.http.openapi.parameters import PARAMETERS, PRECONDITIONS
from dynamo.http.request import HttpRequest
from dynamo.http.router import input_checker_of
from dynamo.http.server.heads import decode_header_fields
from tests.support.http_client import PLAIN
from tests.support.routes import ROUTES
from tests.unit.http.authenticated import ADMIN, front_end

JSON = {"Content-Type": "application/json"}
LONG_AGO = "Mon, 01 Jan 2001 00:00:00 GMT"

PROBES = {
    **dict.fromkeys(("r", "w", "dw", "rw", "pr", "pw", "node_confirms", "n_val"), "9"),
    **dict.fromkeys(("basic_quorum", "asis", "trace", "returnbody", "returnvalue"), "true"),
    **dict.fromkeys(("return_terms", "stream", "force"), "true"),
    **dict.fromkeys(("notfound_ok", "sloppy_quorum", "include_context", "props"), "false"),
    **dict.fromkeys(("keys", "buckets"), "stream"),
    **dict.fromkeys(("vtag", "member", "prefix", "term_regex", "continuation"), "other"),
    "key": "other",
    # An idle node gives these nothing to act on, so an invalid value shows that they are read.
    **dict.fromkeys(("timeout", "timeout_s", "keys_max", "quorum", "pagination_sort"), "invalid"),
    **dict.fromkeys(("ttl_jitter", "max_results", "allow_partial", "allow_unknown"), "invalid"),
    **dict.fromkeys(("as_object", "sloppy_condition", "json", "reverse", "index"), "invalid"),
    **dict.fromkeys(("keep", "group", "plain_names"), "invalid"),
    "start": "z",
    "end": "a",
    "sync_on_write": "all",
    "ttl_s": "60",
    "If-Match": '"other"',
    "If-None-Match": "*",
    "If-Unmodified-Since": LONG_AGO,
    "If-Modified-Since": "invalid",
    "If-Range": '"other"',
    "Range": "bytes=1-1",
    "Link": '</buckets/b/keys/other>; riaktag="next"',
    "X-Riak-Vclock": "invalid",
    "X-Riak-If-Not-Modified": "invalid",
    "X-Riak-Meta-Note": "note",
    "X-Riak-Index-Name_bin": "name",
    "X-Riak-Index-Year_int": "2007",
    "X-Dynamo-Session": "new",
    "X-Dynamo-Epoch": "invalid",
    "Idempotency-Key": "invalid",
    "X-Dynamo-Attempt": "1",
}
"""For each input, a value that must not go unnoticed."""

GENERIC_HEADERS = {"X-Request-Id", "Accept-Charset", "Content-Encoding"}
"""Proxies and HTTP libraries send these with any request, so they never produce a warning."""

UNDECLARED = {
    **PROBES,
    **{name: "1" for name in HEADERS if name.startswith("X-Dynamo-") and name not in PROBES},
    "X-Dynamo-Invented": "1",
}

UNOBSERVABLE = {
    ("removeMember", "force"),  # needs a second running node
    ("readConsoleFile", "If-None-Match"),  # needs the file's ETag: see test_console.py
    ("readJavaScriptModule", "If-None-Match"),  # likewise: see test_javascript.py
    ("createDatatypeAnywhere", "If-None-Match"),  # always holds for a generated key
    ("watchKeys", "prefix"),  # the response does not end: see resources/test_watches.py
    ("watchTypedKeys", "prefix"),
    *((route, bound) for route in ("watchKeys", "watchTypedKeys") for bound in ("start", "end")),
    *((route, name) for route in ("watchKeys", "watchTypedKeys") for name in ("json", "group")),
}


def is_header(name):
    return name[0].isupper()


async def send(client, method, path, inputs, headers=(), body=b""):
    query = "&".join(f"{name}={value}" for name, value in inputs.items() if not is_header(name))
    headers = {**dict(headers), **{name: inputs[name] for name in filter(is_header, inputs)}}
    return await client.ask(method, f"{path}?{query}" if query else path, headers, body)


def test_every_known_input_has_a_probe():
    known = {parameter["name"] for parameter in PARAMETERS.values() if parameter["in"] != "path"}
    assert known - GENERIC_HEADERS == PROBES.keys()


@pytest.fixture
async def admin_client():
    async with front_end() as front:
        yield front.client


async def test_undeclared_input_is_named_in_an_error_or_a_warning(admin_client):
    for route in ROUTES:
        path = route.path.replace("{", "").replace("}", "")
        declared = {PARAMETERS[name]["name"] for name in route.parameters}
        names = [name for name in UNDECLARED if name not in declared]
        is_write = route.method in WRITING and not path.endswith("/bulk/get")
        restricting = [*PRECONDITIONS] if is_write else []
        if route.name.startswith(("delete", "remove", "reset")):
            restricting += ["vtag", "member", "prefix"]
        for name in set(restricting).intersection(names):
            response = await send(admin_client, route.method, path, {name: PROBES[name]}, ADMIN)
            assert (response.status, name in response.text) == (400, True), (route.name, name)
        for name in names:
            reported = " ".join(findings_for(route, name, UNDECLARED[name]))
            assert name.lower() in reported.lower(), (route.name, name)


def findings_for(route, name, value):
    """The rejection and the warnings for one input. The route's handler does not run."""
    lines = ((name.encode(), value.encode()),) if is_header(name) else ()
    fields = decode_header_fields(lines)
    request = HttpRequest(route.method, route.path, fields.headers, fields.derived, NO_BODY)
    rejection = input_checker_of(route).check(request, "" if lines else f"{name}={value}")
    return str(rejection or ""), *request.warnings


class Scenario:
    """Sends a valid request to a route, each time for freshly stored data."""

    def __init__(self, client, route, monkeypatch):
        self._client, self._route = client, route
        self._numbers = itertools.count(100)
        self._quorums = []
        for name in ("read_quorum", "write_quorum"):
            monkeypatch.setattr(Properties, name, self._recording(getattr(Properties, name)))

    def _recording(self, cached):
        def record(properties, *options):
            self._quorums.append(quorum := cached.func(properties)(*options))
            return quorum

        return property(lambda properties: partial(record, properties))

    async def outcome(self, inputs):
        """The status, header names and body size, the quorums used, and the stored metadata."""
        path, usual, headers, body = await self._prepare()
        if "/redis" in path and inputs.get("sloppy_quorum"):
            inputs = {"sloppy_quorum": "true"}  # Redis databases are strict by default
        if "If-Range" in inputs:
            usual["Range"] = "bytes=0-0"
        if "include_context" in inputs and self._route.method == "POST":
            usual["returnbody"] = "true"
        inputs = {name: value for name, value in {**usual, **inputs}.items() if value is not None}
        self._quorums.clear()
        response = await send(self._client, self._route.method, path, inputs, headers, body)
        outcome = response.status, {*response.headers}, len(response.body), {*self._quorums}
        if self._route.name.startswith(("store", "post")) and "Objects" not in self._route.name:
            stored = await self._client.get(response.headers.get("location", path))
            return *outcome, {*stored.headers}, stored.headers.get("link", "").count("riaktag")
        return (*outcome, response.body) if self._route.name.startswith("count") else outcome

    async def _prepare(self):
        client, route = self._client, self._route
        template, number = route.path, next(self._numbers)
        names = {"bucket_type": "default", "bucket": f"b{number}", "key": "k"}
        usual, headers, body = {}, JSON, b""
        if "/datatypes" in template:
            names["bucket_type"], body = "sets", b'{"add":"x"}'
            await client.ask("PUT", "/admin/bucket-types/sets", JSON, b'{"datatype":"set"}')
            await client.ask("POST", "/admin/bucket-types/sets/activate", body=b"")
            await client.ask("POST", f"/types/sets/buckets/b{number}/datatypes/k", JSON, body)
        elif "/counters" in template:
            headers, body = PLAIN, b"1"
            await client.ask("PUT", f"/buckets/b{number}/props", JSON, b'{"allow_mult":true}')
            await client.ask("POST", f"/buckets/b{number}/counters/k", PLAIN, body)
        elif "/redis" in template:
            names, body = {"bucket_type": "redis", "bucket": "0", "key": number}, b'{"add":"x"}'
            await client.ask("POST", f"/types/redis/buckets/0/redis/{number}", JSON, body)
            if template.endswith("/redis"):
                body = redis_batch(b"imported%d" % number)
        else:
            indexed = {**PLAIN, "X-Riak-Index-f_bin": "t"}
            await client.ask("PUT", f"/buckets/b{number}/keys/k", indexed, b"value")
            if "/bulk/" in template and route.body is not None:
                item = {"key": "k", "value": "x"} if template.endswith("put") else "k"
                body = json.dumps({"keys": [item]}).encode()
            elif template == "/transactions":
                body = b'{"keys":[]}'
            elif template.endswith("/versions") and route.deletes:
                stored = await client.get(f"/buckets/b{number}/keys/k/versions")
                body = json.dumps({"context": json.loads(stored.body)["context"]}).encode()
            elif template.endswith("/versions") and route.body is not None:
                body = b'{"value":"x"}'
            elif "allow_unknown" in route.parameters:
                body = b'{"props":{"r":1}}'
                if route.name == "createType":
                    names["bucket_type"] = "new"
            elif template.endswith("/lease"):
                names["key"] = "missing"
            elif template.endswith("/touch"):
                usual["ttl_s"] = "0"
            elif route.body is not None:
                headers, body = PLAIN, b"value"
        usual |= {name: "true" for name in ("keys", "buckets") if name in route.parameters}
        path = template.format(**names, field="f_bin", term="t", last_term="u")
        return path, usual, headers, body


def redis_batch(key):
    return encode(RedisWriteBatch([(key, Raw(encode(RedisWrite(b"value"))))]))


def observable_inputs(route):
    names = [name for name in route.parameters if name in PROBES]
    if route.name.endswith("ObjectAnywhere"):  # these always hold for a generated key
        names = [name for name in names if name not in ("If-None-Match", "If-Unmodified-Since")]
    return [name for name in dict.fromkeys(names) if (route.name, name) not in UNOBSERVABLE]


@pytest.mark.parametrize(
    "route", [*filter(observable_inputs, ROUTES)], ids=lambda route: route.name
)
async def test_declared_input_changes_the_outcome(client, route, monkeypatch):
    scenario, ignored = Scenario(client, route, monkeypatch), []
    for name in observable_inputs(route):
        without = await scenario.outcome({name: "0" if name == "ttl_s" else None})
        is_required = name in ("keys", "buckets") and route.path != "/riak/{bucket}"
        assert without[0] == 400 if is_required else without[0] < 300, name
        assert "x-dynamo-warning" not in without[1], name
        if await scenario.outcome({name: PROBES[name]}) == without:
            ignored.append(name)
    assert ignored == []


async def test_every_read_forbids_reuse_without_revalidation(client):
    for route in ROUTES:
        if route.method == "GET":
            response = await client.ask("HEAD", route.path.replace("{", "").replace("}", ""))
            assert response.headers["cache-control"] in ("no-cache", "no-store"), route.name
