"""Makes a scenario's calls with each client, and reports their outcomes as JSON.

`driver.mjs` is the counterpart of `PythonDriver`.
"""

import asyncio
import inspect
import json
import math
import subprocess
import time
import warnings
from contextlib import AsyncExitStack, ExitStack
from dataclasses import asdict
from itertools import islice
from pathlib import Path

import dynamo
from dynamo.client.codecs import NO_CODEC

CODECS = {"json": dynamo.JSON, "text": dynamo.TEXT, "bytes": NO_CODEC}
MERGES = {None: None, "union": lambda lists: sorted({item for items in lists for item in items})}
METHODS_WITH_MEMBERS = ("add", "remove", "fields")

ERROR_KINDS = {
    dynamo.Conflict: "conflict",
    dynamo.Undecodable: "undecodable",
    dynamo.BulkError: "bulk",
    dynamo.ConditionFailed: "condition-failed",
    dynamo.QuorumError: "quorum-not-met",
    dynamo.DeadlineExceeded: "timeout",
    dynamo.Unreachable: "unreachable",
    dynamo.Lost: "unreachable",
    dynamo.BadRequest: "bad-request",
}


class ApplicationError(Exception):
    pass


def _raise(_old, _argument):
    raise ApplicationError


CHANGES = {
    "increment": lambda old, _: (old or 0) + 1,
    "append": lambda old, item: [*(old or []), item],
    "concatenate": lambda old, text: old + text,
    "assign": lambda old, fields: old | fields,
    "nothing": lambda _old, _: None,
    "raise": _raise,
    "delete": lambda _old, _: dynamo.DELETE,
    "write": lambda old, attributes: dynamo.Write(old, **attributes),
    "push": lambda old, item: old.append(item) or old,
    "same": lambda old, _: old,
    "edit": lambda old, fields: old.update(fields) or old,
    "slow_increment": lambda old, pause_s: time.sleep(pause_s) or (old or 0) + 1,
}
SPECIALS = {
    "bytes": bytes,
    "set": set,
    "nan": lambda _: math.nan,
    "context": dynamo.Context.parse,
    "increment": dynamo.Increment,
    "add": lambda members: dynamo.Members(add=members),
    "change": lambda named: lambda old: CHANGES[named[0]](old, named[1]),
    "results": lambda sources: (
        lambda *values: tuple(built(change)(values[index]) for index, change in sources)
    ),
}


def built(data):
    """Replace each `special` in a call's arguments."""
    if isinstance(data, list | tuple):
        return list(map(built, data))
    if not isinstance(data, dict):
        return data
    if "$" in data:
        return SPECIALS[data["$"]](data["content"])
    return {name: built(item) for name, item in data.items()}


def described(result):
    """The JSON form of a result or an error."""
    if isinstance(result, dynamo.DynamoError):
        kind = next((name for cls, name in ERROR_KINDS.items() if isinstance(result, cls)), None)
        if getattr(result, "status", None) == 404:
            kind = "unknown-bucket-type"
        details = {"message": str(result), "results": described(getattr(result, "results", None))}
        return {"error": kind, "definite": result.definite, **details}
    if isinstance(result, dynamo.Found | dynamo.Fetched):
        fields = {name: _attribute(result, name) for name in ("value", "values", "ttl_s")}
        if isinstance(fields["values"], list):
            fields["values"].sort(key=json.dumps)
        state = {"exists": result.exists, "reached_primary": result.reached_primary}
        return {**fields, **state, "context": str(result.context)}
    if isinstance(result, dynamo.PrefixSize | dynamo.PrefixDeletion):
        return asdict(result)
    if isinstance(result, dynamo.Value):
        return {"$": "bytes", "content": list(result.body)}
    if isinstance(result, dict):
        return {name: described(item) for name, item in result.items()}
    if isinstance(result, frozenset):
        return sorted(result)
    return list(map(described, result)) if isinstance(result, list | tuple) else result


def _attribute(result, name):
    try:
        return described(getattr(result, name, None))
    except dynamo.DynamoError as error:
        return described(error)


class PythonDriver:
    """Drives `Client` or `SyncClient`. Calls with equal endpoints share a client until `reset`."""

    def __init__(self, client_class):
        self._client_class = client_class
        self._runner = asyncio.Runner()
        self._clients = {}
        self._blocking_exits = ExitStack()
        self._async_exits = AsyncExitStack()

    def call(self, request):
        with warnings.catch_warnings():
            # JavaScript has no warnings, and `tests/unit/client` checks these.
            warnings.simplefilter("ignore", dynamo.StandInWarning)
            warnings.simplefilter("ignore", dynamo.PartialResultWarning)
            try:
                return described(self._call(self._bucket(request), request))
            except dynamo.DynamoError as error:
                return described(error)
            except ApplicationError:
                return {"error": "application"}
            except TypeError as error:  # as for any unknown keyword argument in Python
                return {"error": "bad-request", "definite": True, "message": str(error)}

    def reset(self):
        self._clients.clear()
        self._blocking_exits.close()
        self._runner.run(self._async_exits.aclose())

    def close(self):
        self.reset()
        self._runner.close()

    def _bucket(self, request):
        urls = tuple(request["urls"])
        if urls not in self._clients:
            client = self._clients[urls] = self._client_class(urls, **request["client"])
            if isinstance(client, dynamo.Client):
                self._runner.run(self._async_exits.enter_async_context(client))
            else:
                self._blocking_exits.enter_context(client)
        return self._clients[urls].bucket(
            request["bucket"],
            bucket_type=request["bucket_type"],
            codec=CODECS[request["codec"]],
            resolve=MERGES[request["merge"]],
        )

    def _call(self, bucket, request):
        datatype, _, method = request["method"].rpartition(".")
        arguments = built(request["arguments"])
        target = bucket
        if method == "get_and_put":
            return self._get_and_put(bucket, *arguments, **request["options"])
        if method == "update_keys":
            keys, change = arguments
            client = self._clients[tuple(request["urls"])]
            return self._finish(client.update([(bucket, key) for key in keys], change))
        if datatype:
            target = getattr(bucket, datatype)(arguments.pop(0))
            if method in METHODS_WITH_MEMBERS:
                [arguments] = arguments
        result = getattr(target, method)(*arguments, **built(request["options"]))
        if method == "watch":
            return self._items(result, limit=1)[0]
        return self._items(result) if method == "range" else self._finish(result)

    def _get_and_put(self, bucket, key, change, how="context", **options):
        if how == "bulk":
            [found] = self._finish(bucket.get_many([key]))
            write = dynamo.Put(key, change(found.value), found.context)
            return self._finish(bucket.put_many([write], **options))
        if how == "context":
            found = self._finish(bucket.get(key))
            value = change(found.value)
            return self._finish(bucket.put(key, value, context=found.context, **options))
        value = change(self._finish(bucket.get(key)).value)
        return self._finish(bucket.put(key, value, **options))

    def _finish(self, result):
        return self._runner.run(result) if inspect.iscoroutine(result) else result

    def _items(self, iterator, limit=None):
        async def collect():
            items = []
            async for item in iterator:
                items.append(item)
                if len(items) == limit:
                    await iterator.aclose()
            return items

        if inspect.isasyncgen(iterator):
            return self._runner.run(collect())
        return list(islice(iterator, limit))


class JavaScriptDriver:
    """Drives the JavaScript client in one Node.js process, with one line of JSON per call."""

    def __init__(self):
        command = ["node", Path(__file__).with_name("driver.mjs")]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._process = subprocess.Popen(command, encoding="utf-8", **pipes)

    def call(self, request):
        print(json.dumps(_with_big_integers(request)), file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        assert line, "Node.js has exited"
        return json.loads(line, object_hook=_parse_big_integer)

    def reset(self):
        self.call({"method": "reset"})

    def close(self):
        self._process.kill()
        self._process.communicate()


def _with_big_integers(data):
    if isinstance(data, list | tuple):
        return list(map(_with_big_integers, data))
    if isinstance(data, dict):
        return {name: _with_big_integers(item) for name, item in data.items()}
    is_big = isinstance(data, int) and abs(data) >= 2**53
    return {"$": "bigint", "content": str(data)} if is_big else data


def _parse_big_integer(data):
    return int(data["content"]) if data.get("$") == "bigint" else data
