"""Formats the output of `dynamo watch`, as readable lines or as JSON lines. Pure.

Keys, values and error messages can contain anything, so they are escaped even for a pipe. One
change is always exactly one line, and a key cannot imitate a status line.
"""

import base64
import json
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Final

from dynamo.client.answers import Json
from dynamo.client.paths import Name, name_bytes
from dynamo.client.values import Found
from dynamo.client.watches.status import WatchStatus
from dynamo.commands.key_requests import expiry_text, found_json
from dynamo.commands.printing import escape_unprintable
from dynamo.core.values import Value

VALUE_CHARACTERS_MAX: Final = 80
SIBLINGS_MAX: Final = 5


class ReadableLines:
    """The lines for a person. Those about the watch itself begin with `---`."""

    def __init__(self, keys: Iterable[Name]) -> None:
        self._never_found = set(keys)
        self._status = WatchStatus()

    def format_change(self, key: Name, found: Found[Value]) -> str:
        """The line for a key's new state."""
        if not found:
            state = "was not found" if key in self._never_found else "was deleted or has expired"
        elif len(found.siblings) == 1:
            state = f"= {_format_value(found.siblings[0])}"
        else:
            state = _format_siblings(found.siblings)
        if found:
            self._never_found.discard(key)
        if found.ttl_s is not None:
            state += f" ({expiry_text(found.ttl_s)})"
        if not found.reached_primary:
            state += " (only stand-ins responded)"
        return f"{_format_key(key)} {state}"

    def format_status(self, status: WatchStatus) -> list[str]:
        """A line for each difference from the previous status."""
        if not status.is_synced and status.error is None:
            # Report a partition after the initial states, however the events were split up.
            status = replace(status, unreachable=self._status.unreachable)
        notices = list(_status_notices(self._status, status))
        self._status = status
        return [f"--- {escape_unprintable(notice)}" for notice in notices]


class JsonLines:
    """The lines for a program. Nothing is shortened."""

    def format_change(self, key: Name, found: Found[Value]) -> str:
        """The key and its state, with the fields of `dynamo get --json`."""
        return json.dumps(_key_json(key) | {"exists": found.exists} | found_json(found))

    def format_status(self, status: WatchStatus) -> list[str]:
        """One line with the whole status."""
        errors = [_key_json(key) | {"error": text} for key, text in status.key_errors.items()]
        fields = {
            "synced": status.is_synced,
            "reconnecting": status.is_reconnecting,
            "unreachable": status.unreachable,
            "error": status.error,
            "key_errors": errors,
        }
        return [json.dumps({"status": fields})]


def _status_notices(before: WatchStatus, status: WatchStatus) -> Iterator[str]:
    if status.error is not None and status.error != before.error:
        action = "reconnecting" if status.is_reconnecting else "cannot list all keys"
        yield f"{action}: {status.error}"
    if status.is_reconnecting:
        return
    for key, error in status.key_errors.items():
        if key not in before.key_errors:
            yield f"cannot read {_format_key(key)}: {error}"
    for key in before.key_errors:
        if key not in status.key_errors:
            yield f"can read {_format_key(key)} again"
    if status.is_synced and not before.is_synced:
        yield "watching for changes"
    if status.unreachable != before.unreachable:
        if status.unreachable:
            yield f"partition or outage: cannot reach {', '.join(status.unreachable)}"
        else:
            yield "all nodes are reachable again"


def _format_key(key: Name) -> str:
    raw = name_bytes(key)
    try:
        text = raw.decode()
    except UnicodeDecodeError:
        return repr(raw)
    is_plain = text.isprintable() and not text.startswith("-") and not set(text) & set(" '\"")
    return text if is_plain else repr(text)


def _format_siblings(siblings: tuple[Value, ...]) -> str:
    values = ", ".join(map(_format_value, siblings[:SIBLINGS_MAX]))
    if len(siblings) > SIBLINGS_MAX:
        values += f" and {len(siblings) - SIBLINGS_MAX} more"
    return f"has {len(siblings)} siblings: {values}"


def _format_value(value: Value) -> str:
    if value.deleted:
        return "<deleted>"
    try:
        text = value.body.decode()
    except UnicodeDecodeError:
        content_type = escape_unprintable(value.content_type[:VALUE_CHARACTERS_MAX])
        return f"<{len(value.body)} bytes of {content_type}>"
    if len(text) > VALUE_CHARACTERS_MAX:
        return f"{text[:VALUE_CHARACTERS_MAX]!r}... ({len(value.body)} bytes)"
    return repr(text)


def _key_json(key: Name) -> dict[str, Json]:
    raw = name_bytes(key)
    try:
        return {"key": raw.decode()}
    except UnicodeDecodeError:
        return {"key_base64": base64.b64encode(raw).decode()}
