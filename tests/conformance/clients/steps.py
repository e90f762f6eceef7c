"""The vocabulary of the scenarios. Calls use Python's names, and all their data is JSON."""

from dataclasses import dataclass, field, replace

FAR_KEY = {"$": "far key"}
"""Stands for a key whose primaries are n3, n4 and n5."""

FAR_PREFIX = {"$": "far prefix"}
"""Stands for `FAR_KEY` and a colon, which in a grouped bucket has the same primaries."""

CONTEXT = {"$": "context"}
"""Stands for the context of the last call that was `remembered`."""


def special(kind, content=None):
    """A value that JSON cannot express, and that each driver builds in its own language."""
    return {"$": kind, "content": content}


def change(name, argument=None):
    """One of the update functions that every driver defines."""
    return special("change", [name, argument])


def results(*sources):
    """A function for `update_keys`. Each result is a `change` of the argument at an index."""
    return special("results", [list(source) for source in sources])


@dataclass(frozen=True)
class Between:
    """Equals any number in a range."""

    low: float
    high: float

    def __eq__(self, other):
        return isinstance(other, int | float) and self.low <= other <= self.high

    __hash__ = None


@dataclass(frozen=True)
class Having:
    """Equals any dict that has these entries."""

    entries: dict

    def __eq__(self, other):
        return isinstance(other, dict) and self.entries.items() <= other.items()

    __hash__ = None


def found(value, **fields):
    return Having({"exists": True, "value": value, **fields})


def missing(**fields):
    return Having({"exists": False, **fields})


def failure(kind, *, definite=True, **fields):
    return Having({"error": kind, "definite": definite, **fields})


@dataclass(frozen=True)
class Call:
    """A call of a bucket's method, or of a data type's, such as `set.add`.

    `update_keys` is the client's `update`. `get_and_put` writes back a `change` of a value, where
    `how` is `context`, `bulk` or `bare`, which has no context.

    Attributes:
        endpoints: The names of the client's endpoints, or None for those of the scenario.
        is_by_other: Whether the second client of the scenario makes the call.
        requests: The number of requests for the bucket that must pass the scenario's proxy.
    """

    method: str
    arguments: tuple
    options: dict
    expected: object = None
    endpoints: tuple | None = None
    is_by_other: bool = False
    is_remembered: bool = False
    requests: int | None = None

    def gives(self, expected):
        return replace(self, expected=expected)

    def fails(self, kind, **fields):
        return self.gives(failure(kind, **fields))

    def via(self, *endpoints):
        return replace(self, endpoints=endpoints)

    def by_other(self):
        return replace(self, is_by_other=True)

    def remembered(self):
        return replace(self, is_remembered=True)

    def sends(self, requests):
        return replace(self, requests=requests)


def call(method, *arguments, **options):
    return Call(method, arguments, options)


@dataclass(frozen=True)
class Store:
    """Writes an entry of the HTTP API without a client."""

    key: str
    entry: dict


@dataclass(frozen=True)
class Post:
    """Sends an operation on a data type without a client."""

    key: str
    operation: dict


@dataclass(frozen=True)
class Stored:
    """Checks these fields of a key's only entry without a client. `json` is its number texts."""

    key: str
    fields: dict


@dataclass(frozen=True)
class LoseNextResponse:
    """Makes the proxy forward the next write, and then close the connection."""


@dataclass(frozen=True)
class Scenario:
    """Steps that run in a new bucket, with new clients.

    Attributes:
        merge: The name of the bucket's merge function.
        codec: Python's codec. JavaScript decodes by content type instead.
        client: The options of the clients.
        endpoints: Node names, `proxy` for a proxy of n1, `closed` or `frozen`.
        is_partitioned: Whether n1 and n2 are cut off from n3, n4 and n5.
    """

    steps: list
    bucket_type: str = "default"
    merge: str | None = None
    codec: str = "json"
    client: dict = field(default_factory=dict)
    endpoints: tuple = ("n1",)
    is_partitioned: bool = False

    @property
    def has_two_clients(self):
        return any(isinstance(step, Call) and step.is_by_other for step in self.steps)
