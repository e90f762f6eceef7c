"""Judges the history of a key that one client has used, one operation at a time.

Every written value has a unique name. Reads may be stale during a fault, so only *fresh* reads,
which ran on a healthy network, must reflect all acknowledged writes.
"""

from typing import NamedTuple

LATE_S_MAX = 10
"""How long after its client gave up a write may still take effect. Nodes time out after 4 s."""


class Write(NamedTuple):
    """A put, or a delete if `name` is None. `seen` has the values of the read that it replaces."""

    name: str | None
    is_acknowledged: bool
    began_s: float = 0
    ended_s: float = 0
    seen: frozenset[str] = frozenset()


class Read(NamedTuple):
    names: frozenset[str]
    is_fresh: bool = True
    began_s: float = 0


def ends_with_stale_read(history, check):
    """Whether the last read would be a violation if it had run on a healthy network."""
    *earlier, read = history
    return any(check([*earlier, read._replace(is_fresh=True)]))


def check_siblings(history):
    """Yield the violations of a key whose writes replace exactly the values that they have seen."""
    written = set()
    required = {}  # for each acknowledged value: itself, and the puts that may have replaced it
    replaced = set()
    for event in history:
        if isinstance(event, Write):
            added = {event.name} - {None}
            written |= added
            for name in [name for name in required if required[name] & event.seen]:
                if event.is_acknowledged or event.name is None:
                    del required[name]
                else:
                    required[name] |= added
            if event.is_acknowledged:
                required |= {name: {name} for name in added}
                replaced |= event.seen
            continue
        yield from (f"never written: {name}" for name in event.names - written)
        if event.is_fresh:
            yield from (f"lost: {name}" for name in required if not required[name] & event.names)
            yield from (f"resurrected: {name}" for name in event.names & replaced)


def check_register(history):
    """Yield the violations of a key whose last write wins."""
    written = {None}
    latest = None
    recent = []  # the uncertain writes since the last acknowledged put
    overtaken = []  # the earlier ones, which can only win by being late
    for event in history:
        if isinstance(event, Write):
            written.add(event.name)
            if not event.is_acknowledged:
                recent.append(event)
                continue
            latest = event.name
            recent = [old for old in recent if old.name not in event.seen]
            overtaken = [old for old in overtaken if old.name not in event.seen]
            # A delete that finds no value stores nothing, so it may not replace an unseen write.
            if event.name is not None:
                overtaken = [old for old in overtaken + recent if _may_still_run(old, event)]
                recent = []
            continue
        (name,) = event.names or {None}
        if name not in written:
            yield f"never written: {name}"
        elif event.is_fresh:
            if name not in {latest, *(old.name for old in overtaken + recent)}:
                yield f"resurrected: {name}" if latest is None else f"lost: {latest}"
            overtaken = [old for old in overtaken if old.name == name or _may_still_run(old, event)]


def _may_still_run(abandoned, event):
    return abandoned.ended_s + LATE_S_MAX > event.began_s
