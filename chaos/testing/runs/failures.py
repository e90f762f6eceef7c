"""Finds the application's own lines in stacks and tracebacks, and sends errors across a fork."""

import asyncio
import pickle
import sysconfig
import traceback
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import takewhile
from pathlib import Path
from types import FrameType
from typing import Final

import dynamo
from chaos.testing.runs.cases import RunOutcome

_LIBRARIES: Final = (
    # Not `chaos.__file__`: the user's project may have a package of its own named `chaos`.
    f"{Path(__file__).parents[2]}/",
    f"{Path(dynamo.__file__).parent}/",
    sysconfig.get_path("stdlib"),
    sysconfig.get_path("scripts"),
    "<",
)

_LOOP_CODE: Final = asyncio.BaseEventLoop.run_forever.__code__


class Hang(BaseException):
    """The test did not end in time. A `BaseException`, so that retry loops cannot swallow it."""


class Crash(Exception):
    """The test's process exited before the test finished."""


def is_application_file(file: str) -> bool:
    """Whether a file belongs to the application or its test, and not to a library."""
    is_installed = not {"site-packages", "dist-packages"}.isdisjoint(Path(file).parts)
    return not is_installed and not file.startswith(_LIBRARIES)


def find_application_line(frames: Iterable[FrameType]) -> str:
    """The first application frame among these, formatted as `shop.py:12`; "" if there is none."""
    own = (frame for frame in frames if is_application_file(frame.f_code.co_filename))
    return next((f"{Path(caller.f_code.co_filename).name}:{caller.f_lineno}" for caller in own), "")


def walk_stack(frame: FrameType) -> Iterator[FrameType]:
    """A frame and its callers, up to the event loop if one runs it."""
    frames = (caller for caller, _ in traceback.walk_stack(frame))
    return takewhile(lambda caller: caller.f_code is not _LOOP_CODE, frames)


def walk_coroutine(coroutine: object) -> list[FrameType]:
    """The frames of a suspended coroutine, innermost first."""
    frames: list[FrameType] = []
    while frame := getattr(coroutine, "cr_frame", None):
        frames.insert(0, frame)
        coroutine = getattr(coroutine, "cr_await", None)
    return frames


def failure_signature(error: BaseException) -> tuple[str, ...]:
    """The error's type and the application's lines in its traceback; see `RunOutcome.signature`."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    places = (
        (frame.f_code.co_filename, at) for frame, at in traceback.walk_tb(error.__traceback__)
    )
    lines = (f"{Path(file).name}:{at}" for file, at in places if is_application_file(file))
    return type(error).__name__, *lines


def make_failure_outcome(error: BaseException) -> RunOutcome:
    """The `RunOutcome` of a test that has raised `error`."""
    return RunOutcome(make_picklable_error(error), failure_signature(error))


def make_picklable_error(error: BaseException) -> BaseException:
    """The error itself if it survives pickling, else its message in its nearest built-in type."""
    with suppress(Exception):
        if str(pickle.loads(pickle.dumps(error))) == str(error):
            return error
    for base in type(error).__mro__:
        with suppress(Exception):
            if base.__module__ == "builtins" and pickle.dumps(stand_in := base(str(error))):
                return stand_in  # type: ignore[no-any-return]
    return BaseException(type(error).__name__)
