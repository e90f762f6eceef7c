"""What a request does with one key, as JSON for the node and as commands for the model."""

from typing import NamedTuple

from tests.simulation.swarm.transactions.model import ABSENT, MISMATCH

INDEX = "token_bin"
"""Each value is also its own index term."""


class Version(NamedTuple):
    """What a read has returned. A missing key has no value."""

    value: str | None = None
    context: str | None = None


MISSING = Version()


class Entry(NamedTuple):
    """A put, delete or check.

    Attributes:
        expects: the version that the key must have. Only a delete may have None, for any.
    """

    action: str
    name: str
    expects: Version | None = MISSING
    value: str | None = None
    ttl_ms: int = 0
    keeps_ttl: bool = False

    def as_json(self):
        """The entry of a bulk request."""
        fields = {"key": self.name}
        if self.expects is not None:
            fields["context"] = self.expects.context or ("" if self.action == "delete" else None)
        if self.action == "put":
            fields |= {"value": self.value, "indexes": [[INDEX, self.value]]}
        if self.ttl_ms:
            fields["ttl_s"] = self.ttl_ms / 1000
        if self.keeps_ttl:
            fields["keep"] = ["ttl"]
        return fields

    def condition(self):
        value = self.expects.value
        return ("IF", self.name, value.strip("<>") if value else ABSENT)

    def change(self):
        if self.action == "delete":
            return ("DEL", self.name)
        if self.keeps_ttl:
            return ("SET", self.name, self.value, "KEEPTTL")
        return ("SET", self.name, self.value, *(("PX", str(self.ttl_ms)) if self.ttl_ms else ()))


def commands_of(entries):
    """All conditions, and then all changes."""
    conditions = [entry.condition() for entry in entries if entry.expects is not None]
    return conditions + [entry.change() for entry in entries if entry.action != "check"]


def replies_to(entries, statuses):
    """The model's replies to `commands_of`, given the status that each key was reported with."""
    conditions = [
        MISMATCH if statuses.get(entry.name) == 412 else entry.expects.value
        for entry in entries
        if entry.expects is not None
    ]
    changes = [entry for entry in entries if entry.action != "check"]
    if 412 in statuses.values():
        return conditions + [None] * len(changes)
    replies = {("put", 204): "OK", ("delete", 204): 1, ("delete", 404): 0}
    return conditions + [replies[entry.action, statuses[entry.name]] for entry in changes]
