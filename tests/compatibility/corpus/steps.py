"""Gives a program its inputs, and records the outcome of each of its steps."""

import random
import warnings
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection

from dynamo import DynamoError, Fetched, Found, Value

ATTRIBUTES = ("content_type", "content_encoding", "meta", "links", "indexes", "deleted")


def describe(result):
    """Like `repr`, but without timestamps, contexts and the order of siblings."""
    match result:
        case Value():
            attributes = [f"{n}={getattr(result, n)}" for n in ATTRIBUTES if getattr(result, n)]
            return f"<{result.body!r} {' '.join(attributes)}>"
        case Found():
            expiry = "" if result.ttl_s is None else f" for {round(result.ttl_s / 3600)} h"
            return f"[{', '.join(sorted(map(describe, result.values)))}]{expiry}"
        case Fetched():
            return describe(result.value)
        case list() | Iterator():
            return f"[{', '.join(map(describe, result))}]"
        case frozenset():
            return f"frozenset({sorted(result)})"
    return repr(result)


class ProgramRun:
    """One round of a program, with its own bucket and random inputs."""

    def __init__(self, client, url, program, number, seed, outcomes):
        self.client, self.url, self.bucket_name = client, url, f"{program}-{number}"
        self.rng = random.Random(f"{seed} {self.bucket_name}")
        self._program, self._number, self._outcomes = program, number, outcomes

    def word(self):
        return "".join(self.rng.choices("abcdefghijklmnopqrstuvwxyz", k=8)).title()

    def text(self):
        return self.word() + "".join(self.rng.choices(' /%+?&"é東🙂', k=3))

    def number(self):
        return self.rng.randrange(2, 1000)

    def bucket(self, bucket_type="default", **options):
        return self.client.bucket(self.bucket_name, bucket_type=bucket_type, **options)

    def step(self, name, action, *arguments, **options):
        """Record what a call returns or raises."""
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            try:
                result = describe(action(*arguments, **options))
            except DynamoError as error:
                result = f"raises {type(error).__name__}, definite={error.definite}"
            except Exception as error:
                result = f"raises {type(error).__name__}"
        has_warned = any(each.category.__module__.startswith("dynamo") for each in caught)
        assert self._full_name(name) not in self._outcomes, f"duplicate step: {name}"
        self._outcomes[self._full_name(name)] = [result, has_warned]

    def write(self, name, method, key, *arguments, bucket_type="default", **options):
        """Like `step`, but also record the bytes and attributes that the key holds afterwards."""
        self.step(name, method, key, *arguments, **options)
        stored = describe(self.bucket(bucket_type).get(key))
        self._outcomes[self._full_name(name)][0] += f"; stored {stored}"

    def http(self, method, key, body=None, headers=None, bucket_type="default"):
        """The status of a request without the Python client, and its body if the status is 200."""
        path = f"/types/{bucket_type}/buckets/{self.bucket_name}/keys/{key}"
        content_type = {} if body is None else {"Content-Type": "text/plain"}
        with closing(HTTPConnection(self.url.removeprefix("http://"), timeout=30)) as connection:
            connection.request(method, path, body, content_type | (headers or {}))
            response = connection.getresponse()
            return (200, response.read()) if response.status == 200 else response.status

    def _full_name(self, name):
        return f"{self._program}: {name} #{self._number}"
