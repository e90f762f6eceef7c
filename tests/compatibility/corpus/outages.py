"""Programs during which two of five nodes go down, at their `yield`."""

import json
from functools import partial

from dynamo import JSON


def find_key(run, kind, victims, primaries_down):
    for _ in range(1000):
        key = run.word()
        _, body = run.http("GET", f"{key}/preflist", bucket_type=kind)
        primaries = {each["node"] for each in json.loads(body)["preflist"] if each["primary"]}
        if len(primaries & victims) == primaries_down:
            return key
    raise AssertionError(f"no key has {primaries_down} primaries on {victims}")


def use_keys(run, victims, primaries_down):
    keys = {}
    for kind in ("default", "siblings", "consistent"):
        keys[kind] = [find_key(run, kind, victims, primaries_down) for _ in range(7)]
        options = {} if kind == "consistent" else {"pw": 3}
        run.bucket(kind, codec=JSON).put(keys[kind][0], 1, **options)
    yield
    for kind, (existing, *missing) in keys.items():
        bucket, http = run.bucket(kind, codec=JSON), partial(run.http, bucket_type=kind)
        if kind == "consistent" and primaries_down == 2:
            run.step(f"{kind} get", bucket.get, existing, timeout_s=5)
            run.step(f"{kind} put", bucket.put, missing.pop(), 1, timeout_s=5)
            continue
        write = partial(run.write, bucket_type=kind)
        run.step(f"{kind} get", bucket.get, existing)
        run.step(f"{kind} strict get", bucket.get, existing, pr=2)
        write(f"{kind} update", bucket.update, existing, lambda old: old + 1)
        write(f"{kind} delete", bucket.delete, existing)
        write(f"{kind} put", bucket.put, missing.pop(), 1)
        write(f"{kind} create", bucket.put, missing.pop(), 1, if_none_match=True)
        run.step(f"{kind} strict put", bucket.put, missing.pop(), 1, pw=2)
        run.step(f"{kind} get a missing key", bucket.get, missing[0])
        run.step(f"{kind} delete a missing key", bucket.delete, missing.pop())
        run.step(f"{kind} delete_many missing keys", bucket.delete_many, [missing.pop()])
        run.step(f"{kind} DELETE a missing key", http, "DELETE", missing.pop())


def one_primary_down(run, victims):
    yield from use_keys(run, victims, 1)


def two_primaries_down(run, victims):
    yield from use_keys(run, victims, 2)


PROGRAMS = [one_primary_down, two_primaries_down]
