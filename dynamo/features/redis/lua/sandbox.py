"""One Lua runtime, which runs scripts one after the other. `sandbox.lua` argues why that is safe.

Creating a runtime costs as much as several writes, so one is reused until it holds too much memory.
"""

import gc
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from importlib.resources import files
from time import thread_time
from typing import Any, Final

from lupa import lua51

from dynamo.core.datatypes.operations import Script
from dynamo.core.support.work_units import WorkCounter
from dynamo.features.redis.rules.replies import (
    Failure,
    NullArray,
    PairsReply,
    Reply,
    SetReply,
    StatusReply,
    float_text,
    unsupported_error,
)
from dynamo.features.redis.rules.scripts import NOT_COMPILED, STEPS_MAX, TOO_LONG, Call, script_sha1

BYTES_MAX: Final = 4 * 2**20
"""The memory guaranteed to a script, and the size limit of its arguments and of each reply."""

_KEPT_BYTES_MAX: Final = BYTES_MAX // 2
_HEAP_BYTES_MAX: Final = 3 * BYTES_MAX
"""The limit on Lua's heap.

It has room for a script's values, Lua's concatenation buffer, and what earlier scripts left.
"""

_ALLOCATED_BYTES_MAX: Final = 2 * _HEAP_BYTES_MAX + 2 * BYTES_MAX
"""The most memory that the Lua runtime may allocate.

It exceeds `_HEAP_BYTES_MAX` because the heap may double, and one more instruction may run, before
garbage is collected.
"""

_ELEMENT_BYTES: Final = 40  # Lua's memory overhead for each table element
_ELEMENTS_AT_ONCE: Final = 64
"""While a Lua table is filled, the script's deadline is checked after this many elements.

Lua 5.1 hashes only some bytes of a long string, so interning similar strings takes quadratic time.
"""

_SCRIPT_STEPS: Final = 10
_NEW_RUNTIME_STEPS: Final = 2000
_ROUNDED_STEPS: Final = 10_000
_STEPS_PER_S: Final = 1_000_000

_LIBRARIES: Final = "bit checks cjson cmsgpack patterns redis replies standard"

_TOO_LARGE: Final = (
    "UNSUPPORTED the script ran out of memory and had no effect; its values and reply are limited"
    f" to {BYTES_MAX} bytes"
)

_COMMENTS_AND_STRINGS: Final = re.compile(
    rb"""(?:--)?\[(=*+)\[.*?\]\1\]|--[^\r\n]*|"(?:\\.|[^"\\])*+"|'(?:\\.|[^'\\])*+'""", re.DOTALL
)
_MANY_PARAMETERS: Final = re.compile(rb"\bfunction\b[\w\s.:]*+\((?:\s*+\w++\s*+,){4,}+\s*+\.\.\.")
"""Matches a vararg function with four or more named parameters, which scripts may not define.

Lua 5.1 writes past its stack if such a function gets few arguments (CVE-2014-5461).
"""


class Sandbox:
    """Runs Lua scripts, as an `Interpreter`. One CPU limit covers their work in Lua and in Python.

    CPU time is charged to a `WorkCounter` in whole units of 10 ms, so that usual scripts cost the
    same on every machine, and simulations repeat.

    Attributes:
        uncounted_s: CPU time of earlier scripts that is not charged yet; less than 10 ms.
    """

    def __init__(self) -> None:
        self.uncounted_s = 0.0
        self._runtime: Any = None
        self._compile: Any = None
        self._run: Any = None
        self._compiled_sources: set[bytes] = set()
        self._call: Call | None = None
        self._deadline_s = 0.0
        self._given_bytes = 0
        self._internal_error: BaseException | None = None

    def compile(self, source: bytes, work: WorkCounter) -> None:
        """Compile a script. Raises a `Failure` if it is invalid or unsupported."""
        with self._charge_cpu_time(work):
            self._require_compiled(source)

    def run(
        self, script: Script, call: Call, seed: int, work: WorkCounter, steps_max: int = STEPS_MAX
    ) -> bytes:
        """Run a script and return its encoded reply; see `Interpreter`."""
        with self._charge_cpu_time(work, steps_max):
            self._require_compiled(script.source)
            self._given_bytes = 0
            keys = self._lua_table(script.keys)
            arguments = self._lua_table(script.arguments)
            left_s = self._left_s()
            self._call = call
            try:
                failure, reply = self._run(
                    script.source, keys, arguments, script.protocol, seed, left_s
                )
            except lua51.LuaError:  # Lua ran out of memory while handling an error
                failure = _TOO_LARGE.encode()
                reply = None
                self._runtime = None
        self._call = None
        bug = self._internal_error
        self._internal_error = None
        if bug is not None:
            raise bug
        if failure is None:
            return bytes(reply)
        if reply is None:
            raise Failure(_failure_text(failure))
        where = f"on @user_script:{_failure_text(reply) if isinstance(reply, bytes) else reply}."
        raise Failure(
            f"{_failure_text(failure)} script: {script_sha1(script.source).decode()}, {where}"
        )

    @contextmanager
    def _charge_cpu_time(self, work: WorkCounter, steps_max: int = STEPS_MAX) -> Iterator[None]:
        """Charge the CPU time of the `with` block to `work`.

        Python's garbage collector is off meanwhile, so that a script is never charged for a
        collection.
        """
        if work.steps >= steps_max:
            raise Failure(TOO_LONG)
        if self._runtime is None or self._runtime.get_memory_used() > _KEPT_BYTES_MAX:
            self._renew_runtime()
            work.steps += _NEW_RUNTIME_STEPS
        collects = gc.isenabled()
        began_s = thread_time()
        self._deadline_s = began_s + (steps_max - work.steps) / _STEPS_PER_S
        gc.disable()
        try:
            yield
        finally:
            ended_s = thread_time()
            if collects:
                gc.enable()
            spent = int((ended_s - began_s + self.uncounted_s) * _STEPS_PER_S)
            steps = max(spent - spent % _ROUNDED_STEPS, _SCRIPT_STEPS)
            if ended_s >= self._deadline_s:
                steps = max(steps, steps_max - work.steps)
            work.steps += steps
            self.uncounted_s = max(spent - steps, 0) / _STEPS_PER_S

    def _left_s(self) -> float:
        if (left_s := self._deadline_s - thread_time()) <= 0:
            raise Failure(TOO_LONG)
        return left_s

    def _require_compiled(self, source: bytes) -> None:
        if source in self._compiled_sources:
            return
        if source.startswith((b"\x1b", b"#!")):
            raise unsupported_error(
                "a script must be Lua source code; #! lines and bytecode are not supported"
            )
        if (failure := self._compile(source)) is not None:
            raise Failure(f"{NOT_COMPILED}: {_failure_text(failure)}")
        if b"..." in source and _MANY_PARAMETERS.search(_COMMENTS_AND_STRINGS.sub(b" ", source)):
            raise unsupported_error("a variadic function cannot have more than 3 named parameters")
        self._compiled_sources.add(source)

    def _renew_runtime(self) -> None:
        self._runtime = runtime = lua51.LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            unpack_returned_tuples=True,
            max_memory=_ALLOCATED_BYTES_MAX,
        )
        sandbox = runtime.compile(_library_source("sandbox"), name="=library")
        chunks = runtime.table()
        for name in _LIBRARIES.split():
            chunks[name.encode()] = runtime.compile(_library_source(name), name="=library")
        limits = BYTES_MAX, _HEAP_BYTES_MAX, _TOO_LARGE.encode()
        self._compile, self._run = sandbox(self._handle_lua_call, chunks, *limits)
        self._compiled_sources.clear()

    def _handle_lua_call(self, question: bytes, given: Any = None) -> tuple[object, bytes | None]:  # noqa: ANN401
        """Handle a call from Lua. Returns a value, and an error if the script must be aborted.

        `given` is the table of a command's words, or the text to hash.
        It raises nothing, since the script would receive the exception as a Python object.
        """
        self._given_bytes = 0
        try:
            assert self._call is not None
            left_s = self._left_s()
            if question == b"left_s":
                return left_s, None
            reply = self._call((*given.values(),)) if question == b"call" else script_sha1(given)
            return self._reply_to_lua(reply), None
        except Failure as failure:
            return None, _failure_bytes(failure)
        except BaseException as bug:  # raised again outside Lua, where no script can catch it
            self._internal_error = bug
            return None, b"ERR"

    def _lua_table(self, elements: Sequence[Reply]) -> object:
        table = self._runtime.table_from(
            list(map(self._reply_to_lua, elements[:_ELEMENTS_AT_ONCE]))
        )
        for at in range(_ELEMENTS_AT_ONCE, len(elements)):
            if at % _ELEMENTS_AT_ONCE == 0:
                self._left_s()
            table[at + 1] = self._reply_to_lua(elements[at])
        return table

    def _reply_to_lua(self, reply: Reply) -> object:
        """Convert a reply to the Lua value that Redis would give a script."""
        self._given_bytes += _ELEMENT_BYTES + (len(reply) if type(reply) is bytes else 0)
        if self._given_bytes > BYTES_MAX:
            raise Failure(_TOO_LARGE)
        table = self._runtime.table_from
        match reply:
            case bytes():
                return reply
            case int():
                return float(reply)
            case None | NullArray():
                return False
            case StatusReply(text):
                return table({b"ok": text})
            case Failure():
                return table({b"err": _failure_bytes(reply)})
            case float():
                return float_text(reply)
            case PairsReply(pairs):
                reply = [element for pair in pairs for element in pair]
            case SetReply(members):
                reply = members
            case Mapping():
                reply = [element for pair in reply.items() for element in pair]
        assert isinstance(reply, Sequence), "the commands on keys have no other replies"
        return self._lua_table(reply)


def _failure_text(failure: bytes) -> str:
    return failure.decode("utf-8", "surrogateescape")


def _failure_bytes(failure: Failure) -> bytes:
    return str(failure).encode("utf-8", "surrogateescape")


@cache
def _library_source(name: str) -> bytes:
    return files("dynamo.features.redis.lua").joinpath(f"{name}.lua").read_bytes()
