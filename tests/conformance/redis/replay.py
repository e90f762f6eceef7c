"""Replays recorded answers of Redis against a server. Empties its database 14.

The answers in `clients.jsonl` and `edges.jsonl` are those of Redis 7.0.15 (BSD licence, copyright
Salvatore Sanfilippo and contributors), as Debian 12 builds it. The first has what clients and
frameworks need. `record_edges.py` makes the second.

A record has one exchange on each line. Groups are independent: each has new connections and its
own keys. A text stands for its bytes in Latin-1.

    group, protocol   the group's name; with protocol 3 its connections begin with HELLO 3
    send              the command; "{k}" is the group's prefix, "{s+9}" and "{ms+9}" are times
    raw               bytes to send instead of a command
    reply             [first byte of the type, value]; ["closed", null] if the server hangs up
    connection        another connection of the group; the default is 0
    wait_ms           a pause before the command
    pipelined         the next command is sent before this answer is read
    compare           missing: equal. "any order", "pairs": of the elements. "type": of the answer.
                      "code": the first word of an error. "hello": the fields, and the protocol.
                      "within N": numbers may differ by N. "from now N": so may a time in s or ms.
                      "scan", "scan pairs": all pages until the cursor is 0, in any order
"""

import itertools
import json
import re
import socket
import time
import uuid
from pathlib import Path

CLIENTS = Path(__file__).with_name("clients.jsonl")
EDGES = Path(__file__).with_name("edges.jsonl")

PAGES_MAX = 10_000


class Connection:
    def __init__(self, address, protocol):
        self._socket = socket.create_connection(address, timeout=10)
        self._file = self._socket.makefile("rb")
        if protocol == 3:
            self.send(encode(["HELLO", "3"]))
            self.read()

    def send(self, data):
        self._socket.sendall(data)

    def read(self):
        try:
            line = self._file.readline()
        except ConnectionResetError:
            line = b""
        if not line:
            return ["closed", None]
        if not line.endswith(b"\r\n"):
            raise ValueError(f"a line without CRLF: {line!r}")
        kind, rest = chr(line[0]), line[1:-2].decode("latin-1")
        if kind in "+-,#(_":
            return [kind, rest]
        number = int(rest)
        if kind == ":":
            return [kind, number]
        if number < 0:
            return [kind, None]
        if kind in "$=!":
            data = self._file.read(number + 2)
            if data[number:] != b"\r\n":
                raise ValueError("a string without CRLF")
            return [kind, data[:number].decode("latin-1")]
        return [kind, [self.read() for _ in range(number * (2 if kind == "%" else 1))]]

    def close(self):
        self._file.close()
        self._socket.close()


def encode(words):
    parts = [word.encode("latin-1") for word in words]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(p), p) for p in parts)


def fill(text, prefix):
    def instant(match):
        return str(int(time.time() * (1000 if match[1] == "ms" else 1)) + int(match[2]))

    return re.sub(r"\{(s|ms)([+-]\d+)\}", instant, text.replace("{k}", prefix))


def without_prefix(reply, prefix):
    kind, value = reply
    if isinstance(value, list):
        return [kind, [without_prefix(one, prefix) for one in value]]
    return [kind, value.replace(prefix, "{k}") if isinstance(value, str) else value]


def all_pages(connection, words, reply):
    """The elements of all pages of a scan, as one last page."""
    at, found = 1 if words[0].upper() == "SCAN" else 2, []
    for _ in range(PAGES_MAX):
        if reply[0] != "*":
            return reply
        cursor, page = reply[1]
        # Clients keep a cursor in an integer or a double.
        if cursor[0] != "$" or not 0 <= int(cursor[1]) < 2**53:
            raise ValueError(f"not a cursor: {cursor}")
        found += page[1]
        if cursor[1] == "0":
            return ["*", [cursor, [page[0], found]]]
        connection.send(encode([*words[:at], cursor[1], *words[at + 1 :]]))
        reply = connection.read()
    raise ValueError("a scan does not end")


def play(address, group):
    """Yields the answer to each exchange of a group."""
    prefix, connections, sent = uuid.uuid4().hex[:12] + ":", {}, []
    try:
        for exchange in group:
            number = exchange.get("connection", 0)
            if number not in connections:
                connections[number] = Connection(address, exchange["protocol"])
            connection = connections[number]
            time.sleep(exchange.get("wait_ms", 0) / 1000)
            words = [fill(word, prefix) for word in exchange.get("send", [])]
            data = encode(words) if words else fill(exchange["raw"], prefix).encode("latin-1")
            sent.append((data, exchange.get("compare", "")))
            if exchange.get("pipelined"):
                continue
            if data := b"".join(data for data, _ in sent):
                connection.send(data)
            for _, compare in sent:
                reply = connection.read()
                if compare.startswith("scan"):
                    reply = all_pages(connection, words, reply)
                if compare.startswith("from now") and reply[0] == ":":
                    reply[1] -= int(time.time() * (1000 if reply[1] > 10**11 else 1))
                yield without_prefix(reply, prefix)
            sent.clear()
    finally:
        for connection in connections.values():
            connection.close()


def is_equal(got, want, compare):
    if got[0] != want[0]:
        return False
    if got[0] == "-" and want[1].startswith("ERR unknown command"):  # the manual states this code
        return got[1].startswith("UNSUPPORTED unknown command")
    if compare.startswith(("within", "from now")):
        return got[1] * want[1] > 0 and abs(got[1] - want[1]) <= int(compare.split()[-1])
    return essence(got[1], compare) == essence(want[1], compare)


def essence(value, compare):
    if value is None:
        return None
    match compare:
        case "type":
            return True
        case "code":
            return value.split()[0]
        case "any order":
            return sorted(map(json.dumps, value))
        case "pairs":
            return sorted(map(json.dumps, zip(value[::2], value[1::2], strict=True)))
        case "hello":
            fields = {name[1]: one for name, one in zip(value[::2], value[1::2], strict=True)}
            exact = ("proto", "mode", "role")
            return {name: one if name in exact else one[0] for name, one in fields.items()}
        case "scan":
            return set(essence(value[1][1], "any order"))
        case "scan pairs":
            return set(essence(value[1][1], "pairs"))
    return value


def differences(address, record):
    """Yields a text for each answer of a record that the server does not give."""
    lines = [json.loads(line) for line in record.read_text().splitlines()]
    assert lines, record
    for name, exchanges in itertools.groupby(lines, lambda line: line["group"]):
        group = list(exchanges)
        for got, exchange in zip(play(address, group), group, strict=True):
            if not is_equal(got, exchange["reply"], exchange.get("compare", "")):
                asked = exchange.get("send") or exchange["raw"]
                yield f"{name}: {asked!r:.150} got {got!r:.200}, want {exchange['reply']!r:.200}"
