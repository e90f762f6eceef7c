"""The operations of `survey.py`.

Each interface maps a name to a function and to the name of its baseline, if it has one.
"""

import itertools
import json
import subprocess
import sys
from functools import partial
from typing import NamedTuple

from dynamo import JSON, Increment

ITEM = {
    "from": "ann",
    "text": "See you at the station at half past eight, by the gate.",
    "likes": 3,
}
TEXT = "x" * 100

_serial = itertools.count()


class Data(NamedTuple):
    bucket: str
    names: list[str]
    transaction_names: list[str]
    document: list[dict]


def store_data(client, size):
    """Fill a bucket of each type. The key `k` holds its document or collection."""
    names = [f"item:{number:06}" for number in range(size)]
    document = [{**ITEM, "id": number} for number in range(size)]
    data = Data(f"size{size}", names, names[: max(2, size // 10)], document)
    bucket = partial(client.bucket, data.bucket)
    bucket(codec=JSON).put("k", document)
    bucket(codec=JSON).put_many(dict.fromkeys(names, ITEM))
    bucket(bucket_type="consistent", codec=JSON).put("k", document)
    bucket(bucket_type="counters").counter("k").increment()
    bucket(bucket_type="sets").set("k").add(*names)
    bucket(bucket_type="hlls").hll("k").add(*names)
    bucket(bucket_type="maps").map("k").update(dict.fromkeys(names, TEXT))
    return data


def _new_name():
    return f"new:{next(_serial)}"


def request(link, method, path, body=None):
    encoded = body if isinstance(body, bytes | None) else json.dumps(body).encode()
    link.request(method, path, encoded, {"Content-Type": "application/json"})
    response = link.getresponse()
    content = response.read()
    assert response.status < 300, (path, content)
    return content


def http_rows(link, data):
    link.close()  # it reconnects; the node may have closed it as idle
    get, put, post, delete = (partial(request, link, m) for m in ("GET", "PUT", "POST", "DELETE"))
    plain = f"/buckets/{data.bucket}"
    consistent = f"/types/consistent{plain}"
    counter, set_, map_, hll = (
        f"/types/{name}{plain}/datatypes/k" for name in ("counters", "sets", "maps", "hlls")
    )
    document = json.dumps(data.document).encode()

    def bulk(path, entries):
        assert json.loads(post(path, {"keys": entries}))["failed"] == 0

    def new_entries(**fields):
        return [{"key": _new_name(), "json": ITEM, **fields} for _ in data.transaction_names]

    def put_and_delete():
        put(f"{plain}/keys/brief", document)
        delete(f"{plain}/keys/brief")

    def bulk_put_and_delete():
        bulk(f"{plain}-brief/bulk/put", items)
        bulk(f"{plain}-brief/bulk/delete", data.names)

    def add_and_remove():
        post(set_, {"add": "brief"})
        post(set_, {"remove": "brief"})

    items = [{"key": name, "json": ITEM} for name in data.names]
    field = {"update": {"visits_counter": 1}}
    return {
        "small get": (lambda: get(f"{plain}/keys/{data.names[0]}"), None),
        "small put": (lambda: put(f"{plain}/keys/small", ITEM), None),
        "get": (lambda: get(f"{plain}/keys/k"), "small get"),
        "put": (lambda: put(f"{plain}/keys/k", document), "small put"),
        "consistent get": (lambda: get(f"{consistent}/keys/k"), "get"),
        "consistent put": (lambda: put(f"{consistent}/keys/{_new_name()}", document), "put"),
        "put and delete": (put_and_delete, "put"),
        "bulk get": (lambda: bulk(f"{plain}/bulk/get", data.names), None),
        "bulk put": (lambda: bulk(f"{plain}/bulk/put", items), "bulk get"),
        "bulk put and delete": (bulk_put_and_delete, "bulk put"),
        "bulk create": (lambda: bulk(f"{plain}-new/bulk/put", new_entries()), None),
        "transaction": (
            lambda: bulk("/transactions", new_entries(type="consistent", bucket=data.bucket)),
            "bulk create",
        ),
        "counter get": (lambda: get(counter), "small get"),
        "counter increment": (lambda: post(counter, {"increment": 1}), "small put"),
        "set get": (lambda: get(set_), "get"),
        "set contains": (lambda: get(f"{set_}?member={data.names[1]}"), "small get"),
        "set add": (lambda: post(set_, {"add": data.names[1]}), "small put"),
        "set add and remove": (add_and_remove, "small put"),
        "map get": (lambda: get(map_), "get"),
        "map update of a field": (lambda: post(map_, field), "small put"),
        "hll get": (lambda: get(hll), "small get"),
        "hll add": (lambda: post(hll, {"add": _new_name()}), "small put"),
        "bucket properties": (lambda: get(f"{plain}/props"), "small get"),
    }


def redis_rows(resp, data):
    def send(*commands):
        def work():
            pipeline = resp.pipeline(transaction=False)
            for command in commands:
                pipeline.execute_command(
                    *(command.split() if isinstance(command, str) else command)
                )
            pipeline.execute()

        return work

    resp.delete("hash", "set", "board", "list")
    names = " ".join(data.names)
    pairs = " ".join(f"{name} {TEXT}" for name in data.names)
    scores = " ".join(f"{score} {name}" for score, name in enumerate(data.names))
    first = data.names[0]
    set_whole = f"SET whole {TEXT * len(data.names)}"
    send(set_whole, f"MSET {pairs}", f"HSET hash {pairs}", f"SADD set {names}")()
    send(f"ZADD board {scores}", f"RPUSH list {names}")()
    script = ("EVAL", "return redis.call('INCR', KEYS[1])", 1, "count")
    reads = ["TTL whole", "EXISTS whole", f"HGET hash {first}", "HLEN hash", "SRANDMEMBER set"]
    reads += [f"SISMEMBER set {first}", f"ZRANK board {first}", "ZRANGE board 0 9", "LLEN list"]
    reads += ["LRANGE list 0 9", "HSCAN hash 0", "ZRANGEBYSCORE board 0 9"]
    whole_reads = ["HGETALL hash", "SMEMBERS set", "ZRANGE board 0 -1", "LRANGE list 0 -1"]
    writes = ["INCR count", "EXPIRE whole 9999", "HINCRBY hash n 1", f"ZINCRBY board 1 {first}"]
    write_pairs = [
        ("SET lock x NX EX 9", "DEL lock"),
        ("SADD set x", "SREM set x"),
        ("ZADD board -1 x", "ZPOPMIN board"),
        ("RPUSH list x", "LPOP list"),
        ("LPUSH list x", f"LTRIM list 0 {len(data.names) - 1}"),
    ]
    increments = [f"INCR count:{name}" for name in data.transaction_names]
    return {
        "small GET": (send(f"GET {first}"), None),
        "small SET": (send(f"SET small {TEXT}"), None),
        "two SETs": (send("SET small x", "SET small y"), None),
        "GET": (send("GET whole"), "small GET"),
        "SET": (send(set_whole), "small SET"),
        **{command: (send(command), "small GET") for command in reads},
        **{command: (send(command), "GET") for command in whole_reads},
        **{command: (send(command), "small SET") for command in writes},
        **{", ".join(pair): (send(*pair), "two SETs") for pair in write_pairs},
        "script": (send(script), "INCR count"),
        "GET pipeline": (send(*(f"GET {name}" for name in data.names)), None),
        "SET pipeline": (send(*(f"SET {name} {TEXT}" for name in data.names)), "GET pipeline"),
        "MGET": (send(f"MGET {names}"), "GET pipeline"),
        "MSET": (send(f"MSET {pairs}"), "SET pipeline"),
        "MSET, DEL": (send(f"MSET {pairs}", f"DEL {names}"), "MSET"),
        "INCR pipeline": (send(*increments), None),
        "MULTI of INCRs": (send("MULTI", *increments, "EXEC"), "INCR pipeline"),
    }


def python_rows(client, data):
    bucket = partial(client.bucket, data.bucket)
    raw = bucket()
    typed = bucket(codec=JSON)
    consistent = bucket(bucket_type="consistent", codec=JSON)
    set_ = bucket(bucket_type="sets").set("k")
    map_ = bucket(bucket_type="maps").map("k")
    encoded = dict.fromkeys(data.names, json.dumps(ITEM).encode())
    keys = [(consistent, name) for name in data.transaction_names]

    def increment_all(*counts):
        return [(count or 0) + 1 for count in counts]

    def append_and_drop(items):
        return [*items[1:], {**ITEM, "id": next(_serial)}]

    def update_each():
        for _, name in keys:
            consistent.update(name, lambda count: (count or 0) + 1)

    return {
        "small get": (lambda: raw.get(data.names[0]), None),
        "small put": (lambda: raw.put("small", b"x"), None),
        "raw get": (lambda: json.loads(raw.get("k").value.body), None),
        "raw put": (lambda: raw.put("k", json.dumps(data.document).encode()), None),
        "get": (lambda: typed.get("k").value, "raw get"),
        "put": (lambda: typed.put("k", data.document), "raw put"),
        "get_or_load": (lambda: typed.get_or_load("k", list), "raw get"),
        "update": (lambda: typed.update("k", append_and_drop), "raw put"),
        "touch": (lambda: typed.touch("k", ttl_s=9999), "small put"),
        "raw get_many": (lambda: raw.get_many(data.names), None),
        "raw put_many": (lambda: raw.put_many(encoded), "raw get_many"),
        "put_many": (lambda: typed.put_many(dict.fromkeys(data.names, ITEM)), "raw put_many"),
        "single updates": (update_each, None),
        "transaction": (lambda: client.update(keys, increment_all), "single updates"),
        "set get": (set_.get, "raw get"),
        "set count": (set_.count, "small get"),
        "set add and remove": (lambda: (set_.add("x"), set_.remove("x")), "small put"),
        "map get": (map_.get, "raw get"),
        "map update of a field": (lambda: map_.update({"visits": Increment(1)}), "small put"),
    }


def javascript_rows(script, data):
    def evaluate(line):
        script.stdin.write(f"{line}\n".encode())
        assert script.stdout.readline() == b"done\n", line

    evaluate(
        f"Object.assign(globalThis, {json.dumps(data._asdict())}, {{ item: {json.dumps(ITEM)} }});"
        " globalThis.typed = (type) => client.bucket(bucket, { type });"
        " globalThis.plain = client.bucket(bucket); globalThis.one = typed('consistent');"
    )
    rows = {
        "small get": ("await plain.get(names[0])", None),
        "small put": ("await plain.put('small', item)", None),
        "get": ("(await plain.get('k')).value", "small get"),
        "put": ("await plain.put('k', document)", "small put"),
        "update": ("await plain.update('k', (all) => [...all.slice(1), all[0]])", "put"),
        "getMany": ("await plain.getMany(names)", None),
        "putMany": ("await plain.putMany(names.map((name) => [name, item]))", "getMany"),
        "single updates": (
            "for (const name of transaction_names) await one.update(name, (n) => (n ?? 0) + 1)",
            None,
        ),
        "transaction": (
            "await client.update(transaction_names.map((name) => [one, name]),"
            " (...all) => all.map((n) => (n ?? 0) + 1))",
            "single updates",
        ),
        "set get": ("await typed('sets').set('k').get()", "get"),
        "set add and remove": (
            "const set = typed('sets').set('k'); await set.add('x'); await set.remove('x')",
            "small put",
        ),
        "map get": ("await typed('maps').map('k').get()", "get"),
    }
    return {name: (partial(evaluate, line), baseline) for name, (line, baseline) in rows.items()}


def command_rows(url, data):
    def python(*arguments):
        return partial(
            subprocess.run, [sys.executable, *arguments], check=True, capture_output=True
        )

    def dynamo(line):
        return python("-m", "dynamo", *line.split(), "--node", url)

    start = "start of Python"
    return {
        start: (python("-c", "import click, http.client, json"), None),
        "--help": (python("-m", "dynamo", "--help"), start),
        "get": (dynamo(f"get {data.bucket} k"), start),
        "put": (dynamo(f"put {data.bucket} typed x"), "get"),
        "set add": (dynamo(f"set add --type sets {data.bucket} k x"), "get"),
        "status": (dynamo("status"), "get"),
        "export": (dynamo(f"export {data.bucket} -"), "get"),
    }
