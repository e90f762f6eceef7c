"""A write, listing or query with one misspelled name or misplaced safeguard never succeeds.

The requests are generated from the route table, so a new route or parameter is covered at once.
Each one must be rejected with an error that names the mistake, and must leave the data unchanged.
"""

import json
import random
import string
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from dynamo.http import ignored_input, misspelled_headers
from dynamo.http.openapi.parameters import PARAMETERS
from tests.support.routes import ROUTES

JSON = {"Content-Type": "application/json"}
KEY = "/buckets/b/keys/k"
SET = "/types/sets/buckets/b/datatypes/k"
STRICT_ROUTES = [route for route in ROUTES if route.writes or route.lists]
LOGIN_PATHS = ("/admin/users", "/admin/regions")
"""These require a login even if the node has no users, and check it before any other input."""
DEADLINE = "X-Dynamo-Deadline"
REAL_NAMES = {parameter["name"] for parameter in PARAMETERS.values()}

NOT_SAFEGUARDS = {
    *("timeout", "timeout_s", "trace", "stream", "props", "force", "asis", "sync_on_write"),
    *("pagination_sort", "keys", "buckets", "key", "X-Request-Id", "X-Dynamo-Epoch"),
    *("allow_unknown", "as_object", "sloppy_condition"),
}
"""Ignoring one of these changes neither the data nor a result, or makes the request fail anyway."""

WITHOUT_EFFECT = {"trace", "asis", "sync_on_write"}
"""These affect only diagnostics, or nothing, so a misspelling produces only a warning."""

BODIES = {
    ("PUT", f"{KEY}/versions"): {"value": "x", "context": "", "ttl_s": 5, "meta": {}},
    ("DELETE", f"{KEY}/versions"): {"context": ""},
    ("POST", "/buckets/b/bulk/get"): {"keys": [{"key": "k"}]},
    ("POST", "/buckets/b/bulk/put"): {
        "keys": [{"key": "k", "value": "x", "context": "", "ttl_s": 5, "indexes": []}]
    },
    ("POST", "/buckets/b/bulk/delete"): {"keys": [{"key": "k", "context": ""}]},
    ("POST", SET): {"add_all": ["x"], "remove": "kept", "context": ""},
}
"""Valid JSON bodies, in which `context` is filled in."""


class Mistake(NamedTuple):
    name: str
    method: str
    path: str
    headers: dict[str, str]
    body: object = None


def misspell(name: str, rng: random.Random) -> str:
    """`name` with one typing error, which does not produce another valid name."""
    while True:
        at = rng.randrange(len(name))
        letter = rng.choice(string.ascii_lowercase)
        before, after = name[:at], name[at + 1 :]
        typo = rng.choice(
            [
                before + after,
                before + letter + after,
                before + letter + name[at:],
                before + after[:1] + name[at] + after[1:],
                name.replace("_", "-") if name.islower() else name.replace("-", "_"),
                before + name[at].upper() + after,
            ]
        )
        is_same_header = not name.islower() and typo.lower() == name.lower()
        if typo and typo not in REAL_NAMES and typo != name and not is_same_header:
            return typo


def value_for(name: str) -> str:
    schema = next((one["schema"] for one in PARAMETERS.values() if one["name"] == name), {})
    return schema.get("enum", ["1"])[0]


def mistakes_in_route(route, rng: random.Random) -> Iterator[Mistake]:
    names = {"bucket_type": "sets" if "datatypes" in route.path else "default", "bucket": "b"}
    path = route.path.format(
        **names, key="k", field="f_bin", term="a", last_term="z", node="n9", user="u"
    )
    declared = [PARAMETERS[name]["name"] for name in route.parameters]
    listing = "".join(f"{name}=true&" for name in ("keys", "buckets") if name in declared)

    def in_query(name, value):
        return Mistake(name, route.method, f"{path}?{listing}{name}={value}", {})

    def in_header(name, value):
        return Mistake(name, route.method, f"{path}?{listing}", {name: value})

    for name in [*declared, DEADLINE] if route.writes else declared:
        value = value_for(name)
        if name.islower() and name not in WITHOUT_EFFECT:
            yield in_query(misspell(name, rng), value)
        if name in NOT_SAFEGUARDS:
            continue
        if name.islower():
            yield in_header(rng.choice(["", "X-Riak-", "X-Dynamo-"]) + name, value)
            yield Mistake("body", route.method, f"{path}?{listing}", {}, {name: value})
            continue
        family, _, own = name.rpartition("-")
        if family in ("X-Riak-Meta", "X-Riak-Index"):
            # A trailing typo could become a part of the name that the application chooses.
            yield in_header(f"{misspell(family, rng)}-{own}", value)
        else:
            yield in_header(misspell(name, rng), value)
        short = name.lower().removeprefix("x-riak-").removeprefix("x-dynamo-").replace("-", "_")
        yield in_query(rng.choice([name, short]), value)


def mistakes_in_bodies(contexts: dict[str, str], rng: random.Random) -> Iterator[Mistake]:
    for (method, path), template in BODIES.items():
        context = json.dumps(contexts[SET if path == SET else KEY])
        text = json.dumps(template).replace('"context": ""', f'"context": {context}')
        fields = [*template, *template.get("keys", [{}])[0]]
        for field in fields:
            if (typo := misspell(field, rng)) not in fields:
                body = json.loads(text.replace(f'"{field}":', f'"{typo}":'))
                yield Mistake(typo, method, path, {}, body)
            if field not in REAL_NAMES:
                yield Mistake(field, method, f"{path}?{field}=1", {}, json.loads(text))
        for name in ("pw", "sloppy_quorum", "if_match", "If-None-Match", "vclock"):
            body = json.loads(text)
            rng.choice([body, *body.get("keys", [])])[name] = 1
            yield Mistake(name, method, path, {}, body)
        if "context" in fields:
            for name in ("X-Riak-Vclock", "X-Dynamo-Context", "Context"):
                yield Mistake(name, method, path, {name: contexts[KEY]}, json.loads(text))


async def unnoticed_mistakes(client, seed: int) -> list[Mistake]:
    await client.ask("PUT", "/admin/bucket-types/sets", JSON, b'{"datatype":"set"}')
    await client.ask("POST", "/admin/bucket-types/sets/activate", body=b"")
    await client.ask("POST", SET, JSON, b'{"add":"kept"}')
    await client.put(KEY, b"kept")

    async def read_contexts():
        paths = {KEY: f"{KEY}/versions", SET: SET}
        return {
            key: json.loads((await client.get(path)).body)["context"] for key, path in paths.items()
        }

    contexts = await read_contexts()
    rng = random.Random(seed)
    mistakes = list(mistakes_in_bodies(contexts, rng))
    for route in STRICT_ROUTES:
        if route.path.startswith(LOGIN_PATHS):
            continue
        mistakes += [
            mistake
            for mistake in mistakes_in_route(route, rng)
            if mistake.body is None or route.body is None  # other bodies are covered above
        ]
    unnoticed = []
    for mistake in mistakes:
        body = b"" if mistake.body is None else json.dumps(mistake.body).encode()
        response = await client.ask(mistake.method, mistake.path, JSON | mistake.headers, body)
        if response.status != 400 or mistake.name.lower() not in response.text.lower():
            unnoticed.append(mistake)
    assert len(mistakes) > 1000
    assert unnoticed or await read_contexts() == contexts
    return unnoticed


@pytest.mark.parametrize("seed", range(3))
async def test_request_with_one_mistake_is_rejected(client, seed):
    assert await unnoticed_mistakes(client, seed) == []


async def test_search_notices_a_missing_rule(client, monkeypatch):
    monkeypatch.setattr(misspelled_headers, "_is_mistaken", lambda name: False)
    monkeypatch.setattr(ignored_input, "_EMPTY_BODY_BYTES", 1000)
    unnoticed = await unnoticed_mistakes(client, seed=1000)
    assert any(mistake.headers for mistake in unnoticed)
    assert any(mistake.body for mistake in unnoticed)
