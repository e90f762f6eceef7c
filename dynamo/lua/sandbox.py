"""One Lua runtime, which runs scripts one after the other. `sandbox.lua` argues why that is safe.

A new runtime costs as much as two writes, so it is kept until it holds much memory.
"""

import re
from collections.abc import Mapping, Sequence
from functools import cache
from importlib.resources import files
from typing import Any, Final

from lupa import lua51

from dynamo.core.commands.replies import (
    Failure,
    Members,
    Reply,
    Scored,
    Status,
    float_text,
    unsupported,
)
from dynamo.core.commands.scripts import NOT_COMPILED, STEPS_MAX, TOO_LONG, Call, sha_of
from dynamo.core.datatypes.operations import Script
from dynamo.core.steps import Steps

BYTES_MAX: Final = 4 * 2**20
"""For what a script holds when it calls a command, and for the reply of each."""

_ALLOCATED_BYTES_MAX: Final = 4 * BYTES_MAX
_KEPT_BYTES_MAX: Final = BYTES_MAX // 2
_ELEMENT_BYTES: Final = 64  # in Lua, besides those of a string
_COPIED_BYTES_PER_STEP: Final = 128
_NEW_RUNTIME_STEPS: Final = 1000

_TOO_LARGE: Final = f"UNSUPPORTED a script has {BYTES_MAX} bytes for its values and its reply"

_NO_CODE: Final = re.compile(
    rb"""(?:--)?\[(=*+)\[.*?\]\1\]|--[^\r\n]*|"(?:\\.|[^"\\])*+"|'(?:\\.|[^'\\])*+'""", re.DOTALL
)
_MANY_PARAMETERS: Final = re.compile(rb"\bfunction\b[\w\s.:]*+\((?:\s*+\w++\s*+,){4,}+\s*+\.\.\.")
"""Lua 5.1 writes past its stack if such a function gets few arguments (CVE-2014-5461)."""


class Sandbox:
    """An `Interpreter`.

    Attributes:
        uncounted_s: CPU time of earlier scripts that no steps cover yet; less than 10 ms.
    """

    def __init__(self) -> None:
        self.uncounted_s = 0.0
        self._runtime: Any = None
        self._compile: Any = None
        self._run: Any = None
        self._compiled: set[bytes] = set()
        self._running: tuple[Call, Steps] | None = None
        self._given_bytes = 0
        self._bug: Exception | None = None

    def compile(self, source: bytes, work: Steps) -> None:
        """Raise a `Failure` unless this is a script that can be run."""
        if self._runtime is None or self._runtime.get_memory_used() > _KEPT_BYTES_MAX:
            self._renew()
            work.steps += _NEW_RUNTIME_STEPS
        if source in self._compiled:
            return
        if source.startswith((b"\x1b", b"#!")):
            raise unsupported("a script is Lua's source, with no #! line and no bytecode")
        steps, failure = self._compile(source)
        work.steps += steps
        if failure is not None:
            raise Failure(f"{NOT_COMPILED}: {_text(failure)}")
        if b"..." in source and _MANY_PARAMETERS.search(_NO_CODE.sub(b" ", source)):
            raise unsupported("a function with ... has at most 3 other parameters")
        self._compiled.add(source)

    def run(self, script: Script, call: Call, seed: int, work: Steps) -> bytes:
        """See `Interpreter`."""
        if work.steps >= STEPS_MAX:
            raise Failure(TOO_LONG)
        self.compile(script.source, work)
        words = script.keys + script.arguments
        size_bytes = sum(map(len, words)) + _ELEMENT_BYTES * len(words)
        if size_bytes > BYTES_MAX:
            raise Failure(_TOO_LARGE)
        work.steps += size_bytes // _COPIED_BYTES_PER_STEP
        keys, arguments = map(self._runtime.table_from, (script.keys, script.arguments))
        before, left, self._running = work.steps, STEPS_MAX - work.steps, (call, work)
        try:
            steps, failure, reply, self.uncounted_s = self._run(
                script.source, keys, arguments, script.protocol, seed, left, self.uncounted_s
            )
        except lua51.LuaError:  # it has no memory left to handle its error
            steps, failure, reply = STEPS_MAX, _TOO_LARGE.encode(), None
            self._runtime = None
        self._running, work.steps = None, before + steps
        bug, self._bug = self._bug, None
        if bug is not None:
            raise bug
        if failure is None:
            return bytes(reply)
        line = reply or ("?" if b"\n" in script.source else 1)  # a tail call leaves no line
        where = f" script: {sha_of(script.source).decode()}, on @user_script:{line}."
        raise Failure(_text(failure) + ("" if reply is None else where))

    def _renew(self) -> None:
        self._runtime = runtime = lua51.LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            unpack_returned_tuples=True,
            max_memory=_ALLOCATED_BYTES_MAX,
        )
        cjson = runtime.compile(_source("cjson.lua"), name="=cjson")
        sandbox = runtime.compile(_source("sandbox.lua"), name="=sandbox")
        texts = TOO_LONG.encode(), _TOO_LARGE.encode()
        self._compile, self._run = sandbox(self._answer, cjson, BYTES_MAX, *texts)
        self._compiled.clear()

    def _answer(self, question: bytes, *words: bytes) -> tuple[object, int, bytes | None]:
        """A value for the script, the steps that it took, and a reason to end the script.

        It raises nothing, since the script would get the exception as an object of Python.
        """
        assert self._running is not None
        call, work = self._running
        before, value, refusal = work.steps, None, None
        try:
            work.steps += sum(map(len, words)) // _COPIED_BYTES_PER_STEP
            value = self._to_lua(call(words) if question == b"call" else sha_of(words[0]), work)
        except Failure as failure:
            refusal = _bytes(failure)
        except Exception as bug:
            self._bug, refusal = bug, b"ERR"
        return value, work.steps - before, refusal

    def _to_lua(self, reply: Reply, work: Steps) -> object:
        """A reply as Redis gives it to a script."""
        self._given_bytes = 0
        try:
            return self._converted(reply)
        finally:
            work.steps += min(self._given_bytes, BYTES_MAX) // _COPIED_BYTES_PER_STEP

    def _converted(self, reply: Reply) -> object:
        self._given_bytes += _ELEMENT_BYTES + (len(reply) if type(reply) is bytes else 0)
        if self._given_bytes > BYTES_MAX:
            raise Failure(_TOO_LARGE)
        table = self._runtime.table_from
        match reply:
            case bytes():
                return reply
            case int():
                return float(reply)
            case None:
                return False
            case Status(text):
                return table({b"ok": text})
            case Failure():
                return table({b"err": _bytes(reply)})
            case float():
                return self._converted(float_text(reply))
            case Scored(pairs):
                reply = [one for pair in pairs for one in pair]
            case Members(members):
                reply = members
            case Mapping():
                reply = [one for pair in reply.items() for one in pair]
        assert isinstance(reply, Sequence), "the commands on keys have no other replies"
        return table(list(map(self._converted, reply)))


def _text(failure: bytes) -> str:
    return failure.decode("utf-8", "surrogateescape")


def _bytes(failure: Failure) -> bytes:
    return str(failure).encode("utf-8", "surrogateescape")


@cache
def _source(name: str) -> bytes:
    return files("dynamo.lua").joinpath(name).read_bytes()
