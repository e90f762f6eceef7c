"""A sequential model of the commands that the transaction swarms send.

A string is a `str`, a list a `tuple`, and a set a `frozenset`. Clients use each key for one type.
IF and TOUCH are not Redis commands. They model the conditions and touches of HTTP requests.
"""

from typing import NamedTuple

NO_SUCH_KEY = "ERR no such key"
APPEND_SCRIPT = "redis.call('APPEND', KEYS[1], ARGV[1]) return redis.call('GET', KEYS[1])"
READS = frozenset({"GET", "MGET", "EXISTS", "LRANGE", "SMEMBERS", "IF"})

ABSENT = "absent"
"""The version of a key without a value. Any other version is the number in a value's token."""

MISMATCH = "mismatch"
"""The reply to an IF that does not hold."""


class Entry(NamedTuple):
    """A key's value. `expiry_s` is the earliest and the latest time at which it expires."""

    value: str | tuple | frozenset
    expiry_s: tuple[float, float] | None = None


def keys_of(command):
    """The keys that a command names."""
    name, *arguments = command
    if name in ("MSET", "MSETNX"):
        return arguments[::2]
    if name == "EVAL":
        return arguments[2:3]
    return arguments if name in ("MGET", "EXISTS", "DEL", "RENAME") else arguments[:1]


class Database:
    """Runs the commands of one call. Each command is the method of the same name.

    Attributes:
        entries: by key.
        changed: the keys that the commands have changed, which invalidates their watches.
        popped: the member that SPOP must choose, if the set contains it.
    """

    def __init__(self, entries, span_s, popped=None):
        self.entries = dict(entries)
        self.changed = set()
        self.popped = popped
        self._span_s = span_s
        self._has_mismatch = False

    def run(self, command):
        """Apply a command, and return its reply. After a mismatch, only IF is still run."""
        name, *arguments = command
        if self._has_mismatch and name != "IF":
            return None
        return getattr(self, f"_{name.lower()}")(*arguments)

    def _value(self, key, default=None):
        return self.entries[key].value if key in self.entries else default

    def _store(self, key, entry):
        if entry and entry.value:
            self.entries[key] = entry
        elif not self.entries.pop(key, None):
            return
        self.changed.add(key)

    def _modify(self, key, value):
        self._store(key, self.entries.get(key, Entry(value))._replace(value=value))

    def _expiry_s(self, ttl_ms):
        began_s, ended_s = self._span_s
        return began_s + int(ttl_ms) / 1000, ended_s + int(ttl_ms) / 1000

    def _if(self, key, version):
        """Return the key's value if it has this version."""
        value = self._value(key)
        if version == ABSENT if value is None else value.startswith(f"<{version}>"):
            return value
        self._has_mismatch = True
        return MISMATCH

    def _touch(self, key, ttl_ms):
        """Replace the expiry. A TTL of 0 removes it."""
        if key not in self.entries:
            return 0
        self._store(key, Entry(self._value(key), self._expiry_s(ttl_ms) if int(ttl_ms) else None))
        return 1

    def _get(self, key):
        return self._value(key)

    def _mget(self, *keys):
        return [value if isinstance(value, str) else None for value in map(self._value, keys)]

    def _exists(self, *keys):
        return sum(key in self.entries for key in keys)

    def _set(self, key, value, option=None, ttl_ms=None):
        if option == "NX" and key in self.entries:
            return None
        if option == "KEEPTTL":
            self._modify(key, value)
        else:
            self._store(key, Entry(value, ttl_ms and self._expiry_s(ttl_ms)))
        return "OK"

    def _mset(self, *pairs):
        for key, value in zip(pairs[::2], pairs[1::2], strict=True):
            self._set(key, value)
        return "OK"

    def _msetnx(self, *pairs):
        if self._exists(*pairs[::2]):
            return 0
        self._mset(*pairs)
        return 1

    def _append(self, key, text):
        self._modify(key, self._value(key, "") + text)
        return len(self._value(key))

    def _eval(self, script, _key_count, key, text):
        assert script == APPEND_SCRIPT
        self._append(key, text)
        return self._value(key)

    def _getdel(self, key):
        value = self._value(key)
        self._store(key, None)
        return value

    def _del(self, *keys):
        return sum(self._getdel(key) is not None for key in keys)

    def _discard(self, key):
        """One key's part of a DEL that is not atomic. It has no reply of its own."""
        self._store(key, None)

    def _flushdb(self):
        self._del(*self.entries)
        return "OK"

    def _rename(self, old, new):
        if old not in self.entries:
            return NO_SUCH_KEY
        self._store(new, self.entries[old])
        self._store(old, None)
        return "OK"

    def _pexpire(self, key, ttl_ms):
        if key not in self.entries:
            return 0
        self._store(key, Entry(self._value(key), self._expiry_s(ttl_ms)))
        return 1

    def _persist(self, key):
        if key not in self.entries or not self.entries[key].expiry_s:
            return 0
        self._store(key, Entry(self._value(key)))
        return 1

    def _rpush(self, key, *elements):
        self._modify(key, self._value(key, ()) + elements)
        return len(self._value(key))

    def _lpop(self, key):
        elements = self._value(key, ())
        self._modify(key, elements[1:])
        return elements[0] if elements else None

    def _lrange(self, key, _first, _last):
        return list(self._value(key, ()))

    def _sadd(self, key, *members):
        self._modify(key, self._value(key, frozenset()).union(members))
        return len(members)

    def _spop(self, key):
        if not (members := self._value(key)):
            return None
        member = self.popped if self.popped in members else min(members)
        self._modify(key, members - {member})
        return member

    def _smembers(self, key):
        return sorted(self._value(key, ()))
