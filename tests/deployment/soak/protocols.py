"""Minimal clients with TLS and a login. They never retry, and can give up at any point."""

import json
import socket
import ssl
from base64 import b64decode, b64encode
from contextlib import closing, suppress
from http.client import HTTPResponse

from tests.deployment.guide import FRONTS
from tests.deployment.soak.checker import check_overwrites, check_register, check_siblings

PATIENT_S = 15


class Unavailable(OSError):
    """The store answered with a temporary error. If it is definite, the request had no effect."""

    def __init__(self, message, *, is_definite=False):
        super().__init__(message)
        self.is_definite = is_definite


class Connection:
    """A connection through HAProxy, which is opened on demand.

    Attributes:
        timeout_s: how long a send or receive may block.
    """

    def __init__(self, authority, login):
        self.timeout_s = PATIENT_S
        self._tls = ssl.create_default_context(cadata=authority)
        self._login = login
        self._socket = None

    def close(self):
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _send(self, data):
        if self._socket is None:
            plain = socket.create_connection((FRONTS["front"], self.port), PATIENT_S)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with plain:
                self._socket = self._tls.wrap_socket(plain, server_hostname=FRONTS["front"])
            self._log_in()
        self._socket.settimeout(self.timeout_s)
        self._socket.sendall(data)

    def _log_in(self):
        pass


def values_of(document):
    """The values in a response of `/versions`, or in an event of a watch."""
    return [
        entry["value"].encode() if "value" in entry else b64decode(entry["value_base64"])
        for entry in document["values"]
        if not entry.get("deleted")
    ]


class HttpConnection(Connection):
    port = 8098
    content_type = "application/json"

    def _send_request(self, method, target, body=b"", headers=""):
        head = (
            f"{method} {target} HTTP/1.1\r\nHost: {FRONTS['front']}\r\n{headers}"
            f"Authorization: Basic {b64encode(self._login.encode()).decode()}\r\n"
            f"Content-Type: {self.content_type}\r\nContent-Length: {len(body)}\r\n\r\n"
        )
        self._send(head.encode() + body)

    def _request(self, method, path, body, statuses, headers="", query=""):
        self._send_request(method, f"{path}?timeout=4000{query}", body, headers)
        with closing(HTTPResponse(self._socket)) as response:
            response.begin()
            content = response.read()
        if response.will_close:
            self.close()
        if response.status == 503:
            is_definite = response.getheader("X-Dynamo-Definite") == "true"
            raise Unavailable(content, is_definite=is_definite)
        assert response.status in statuses, (method, path, response.status, content[:500])
        return response.status, content


class HttpRegister(HttpConnection):
    """A bucket that shows only the newest value. A write sends no context."""

    bucket = "files"
    content_type = "application/octet-stream"
    check = staticmethod(check_register)

    def read(self, key):
        status, content = self._request("GET", f"/buckets/files/keys/{key}", b"", (200, 404))
        return [content] if status == 200 else []

    def put(self, key, value, ttl_s):
        query = f"&ttl_s={ttl_s}" if ttl_s else ""
        self._request("PUT", f"/buckets/{self.bucket}/keys/{key}", value, (204,), query=query)

    def delete(self, key):
        self._request("DELETE", f"/buckets/{self.bucket}/keys/{key}", b"", (204, 404))


class HttpSiblings(HttpConnection):
    """A bucket with siblings. A write sends the context of the preceding read."""

    bucket = "baskets"
    check = staticmethod(check_siblings)

    def read(self, key):
        document = self._request_versions("GET", key, None, (200, 404))
        self._context = document.get("context")
        return values_of(document)

    def put(self, key, value, ttl_s):
        entry = {"value": value.decode(), "context": self._context}
        if ttl_s:
            entry["ttl_s"] = ttl_s
        self._request_versions("PUT", key, entry, (200,))

    def delete(self, key):
        header = f"X-Riak-Vclock: {self._context}\r\n"
        self._request("DELETE", f"/buckets/{self.bucket}/keys/{key}", b"", (204, 404), header)

    def delete_versions(self, key):
        """Delete the values that were read, and return those that remain."""
        document = self._request_versions("DELETE", key, {"context": self._context}, (200,))
        # A node that is short of memory omits them.
        return values_of(document) if "values" in document else []

    def _request_versions(self, method, key, entry, statuses):
        body = json.dumps(entry).encode() if entry else b""
        path = f"/buckets/{self.bucket}/keys/{key}/versions"
        _, content = self._request(method, path, body, statuses)
        return json.loads(content)


class HttpDefault(HttpSiblings):
    """A bucket with the default policy. A write sends the context of the preceding read."""

    bucket = "notes"


class HttpOverwrites(HttpRegister):
    """A bucket with the default policy. A write sends no context."""

    bucket = "pages"
    check = staticmethod(check_overwrites)

    def read(self, key):
        _, content = self._request("GET", f"/buckets/pages/keys/{key}/versions", b"", (200, 404))
        return values_of(json.loads(content))


class HttpTransactions(HttpConnection):
    """Numbers in a consistent bucket. A transaction sends the contexts of the preceding read."""

    def read_numbers(self, keys):
        path = "/types/bank/buckets/accounts/bulk/get"
        _, content = self._request("POST", path, json.dumps({"keys": keys}).encode(), (200,))
        results = {result["key"]: result for result in json.loads(content)["results"]}
        self._contexts = {key: result.get("context") for key, result in results.items()}
        numbers = dict.fromkeys(keys)
        for key, result in results.items():
            if result["status"] == 503:
                raise Unavailable(result)
            assert result["status"] in (200, 404), result
            if result["status"] == 200:
                (numbers[key],) = map(int, values_of(result))
        return numbers

    begin = read_numbers

    def commit(self, writes, timeout_s):
        """Returns False if a key has changed since `begin`."""
        self.timeout_s = timeout_s
        return self._transact({key: {"value": str(number)} for key, number in writes.items()})

    def read_atomically(self, keys):
        """A bulk read is a snapshot only if a transaction confirms it. Otherwise, returns None."""
        numbers = self.read_numbers(keys)
        return numbers if self._transact({key: {"action": "check"} for key in keys}) else None

    def _transact(self, actions):
        entries = [
            {"type": "bank", "bucket": "accounts", "key": key, "context": self._contexts.get(key)}
            | action
            for key, action in actions.items()
        ]
        body = json.dumps({"keys": entries}).encode()
        status, _ = self._request("POST", "/transactions", body, (200, 412))
        return status == 200


class HttpEventStream(HttpConnection):
    """The connection of a watch."""

    def read_events(self, target):
        """Yield the events of one response, until it ends."""
        self._send_request("GET", target)
        with closing(HTTPResponse(self._socket)) as response:
            response.begin()
            # A node responds with 409 until it has learnt of the new feature level.
            if response.status in (409, 503):
                raise Unavailable(response.read())
            assert response.status == 200, (target, response.status, response.read(500))
            while (line := response.readline()).endswith(b"\n"):
                yield json.loads(line)

    def interrupt(self):
        """End the response from another thread."""
        if connected := self._socket:
            # The method of the subclass would discard the TLS state while it is in use.
            with suppress(OSError):
                socket.socket.shutdown(connected, socket.SHUT_RDWR)


class RedisRegister(Connection):
    """The default Redis database."""

    port = 6379
    check = staticmethod(check_register)

    def read(self, key):
        value = self._command(b"GET", key.encode())
        return [] if value is None else [value]

    def put(self, key, value, ttl_s):
        expiry = (b"EX", b"%d" % ttl_s) if ttl_s else ()
        assert self._command(b"SET", key.encode(), value, *expiry) == b"+OK"

    def delete(self, key):
        assert self._command(b"DEL", key.encode()) in (b":0", b":1")

    def _log_in(self):
        assert self._command(b"AUTH", *self._login.encode().split(b":")) == b"+OK"

    def _command(self, *words):
        arguments = b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
        self._send(b"*%d\r\n%b" % (len(words), arguments))
        with self._socket.makefile("rb") as reply:
            return _read_reply(reply)


class RedisTransactions(RedisRegister):
    """Numbers in the default Redis database."""

    def read_numbers(self, keys):
        values = self._command(b"MGET", *map(str.encode, keys))
        return {key: value and int(value) for key, value in zip(keys, values, strict=True)}

    read_atomically = read_numbers

    def begin(self, keys):
        assert self._command(b"WATCH", *map(str.encode, keys)) == b"+OK"
        return self.read_numbers(keys)

    def commit(self, writes, timeout_s):
        """Returns False if a key has changed since `begin`."""
        assert self._command(b"MULTI") == b"+OK"
        for key, number in writes.items():
            assert self._command(b"SET", key.encode(), b"%d" % number) == b"+QUEUED"
        self.timeout_s = timeout_s
        replies = self._command(b"EXEC")
        assert replies in (None, [b"+OK"] * len(writes))
        return replies is not None


def _read_reply(stream):
    line = _without_terminator(stream.readline())
    if line.startswith(b"-"):
        raise Unavailable(line, is_definite=not line.startswith(b"-ERR outcome unknown"))
    if line in (b"$-1", b"*-1"):
        return None
    if line.startswith(b"$"):
        return _without_terminator(stream.read(int(line[1:]) + 2))
    if line.startswith(b"*"):
        return [_read_reply(stream) for _ in range(int(line[1:]))]
    return line


def _without_terminator(data):
    if not data.endswith(b"\r\n"):
        raise ConnectionError("the connection was closed before the end of the reply")
    return data[:-2]
