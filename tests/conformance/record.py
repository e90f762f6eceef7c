"""What a three-node Riak KV 3.2 was asked, in order, and what it answered: `riak-3.2.jsonl`.

An exchange may rely on those before it. Its state is what the cluster was in: `up`, `frozen` (one
node stands still), `down1` (one is stopped), `down2` (two are).
"""

import json
from pathlib import Path
from typing import NamedTuple

from tests.support.http_client import HttpResponse

RECORD = Path(__file__).with_name("riak-3.2.jsonl")


class Exchange(NamedTuple):
    """A request and Riak's answer.

    Attributes:
        path: with its query, as it goes over the wire.
        expected: Riak's answer; None if the request only makes ready what later ones need.
        wait_s: how long nothing was sent before it.
    """

    name: str
    state: str
    method: str
    path: str
    headers: tuple[tuple[str, str], ...] = ()
    body: bytes | None = None
    expected: HttpResponse | None = None
    wait_s: float = 0.0


def exchanges(state: str) -> list[Exchange]:
    """All that was recorded in a state."""
    with RECORD.open() as lines:
        recorded = map(_exchange, lines)
        return [exchange for exchange in recorded if exchange.state == state]


def _exchange(line: str) -> Exchange:
    entry = json.loads(line)
    body, answer = entry["body"], entry["expect"]
    return Exchange(
        name=entry["name"],
        state=entry["state"],
        method=entry["method"],
        path=entry["path"],
        headers=tuple((name, text) for name, text in entry["headers"]),
        body=None if body is None else _bytes(body),
        expected=None if answer is None else _answer(answer),
        wait_s=entry.get("sleep_s", 0.0),
    )


def _answer(entry: dict[str, object]) -> HttpResponse:
    status, headers, body = entry["status"], entry["headers"], entry["body"]
    assert isinstance(status, int)
    assert isinstance(headers, dict)
    assert isinstance(body, str)
    # Header lines were recorded a character a byte.
    decoded_headers = {
        name.lower(): text.encode("latin-1").decode() for name, text in headers.items()
    }
    return HttpResponse(status, decoded_headers, _bytes(body))


def _bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")
