"""What a process inherits from its caller, and what tests get in its place."""

import locale
import os
import re
import signal
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from tempfile import TemporaryDirectory
from unittest import mock

_NEEDED = re.compile(
    r"PATH|TMPDIR|LD_LIBRARY_PATH|PYTEST_\w+|COVERAGE_\w+"
    r"|PYTHON(PATH|HOME|HASHSEED|DONTWRITEBYTECODE|PYCACHEPREFIX|TRACEMALLOC)"
)
"""All that a quick test inherits: what Python and pytest need to run."""

_NEVER_INHERITED = re.compile(
    r"DYNAMO_\w+|\w*COLOR\w*|TTY_\w+|TERM|COLUMNS|LINES|CI|GITHUB_ACTIONS|LANG\w*|LC_\w+"
)
"""Other tests inherit the rest, since they fetch programs through proxies and into caches."""

_FIXED = {"TZ": "UTC", "LC_ALL": "C.UTF-8"}
_SCREEN = {"COLUMNS": "80", "LINES": "25"}
"""Without these, rich and click measure the terminal that `pytest -s` leaves open."""


def disinherit() -> dict[str, str]:
    """Reset the environment, locale, umask and signals of this process. Returns the old variables.

    Call it before the product or rich is imported, since modules read variables at that time.
    """
    variables = dict(os.environ)
    os.environ.clear()
    os.environ.update({name: variables[name] for name in variables if _NEEDED.fullmatch(name)})
    os.environ.update(_FIXED)
    time.tzset()
    with suppress(locale.Error):  # macOS lacks this locale, and always uses UTF-8
        locale.setlocale(locale.LC_CTYPE, "")
    os.umask(0o022)
    _reset_signals()
    return variables


def _reset_signals() -> None:
    """A background job ignores SIGINT and SIGQUIT, and would pass that on to its children."""
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda *_: None)  # `nohup` still protects this process
    for number in signal.valid_signals() - {signal.SIGPIPE, signal.SIGXFSZ}:  # Python ignores these
        if signal.getsignal(number) == signal.SIG_IGN:
            signal.signal(number, signal.SIG_DFL)


@contextmanager
def quick_environment() -> Iterator[None]:
    """An empty home and a screen of the usual size."""
    with (
        TemporaryDirectory(prefix="home-") as home,
        mock.patch.dict(os.environ, _SCREEN, HOME=home),
    ):
        yield


@contextmanager
def slow_environment(caller_variables: Mapping[str, str]) -> Iterator[None]:
    """The caller's variables, except those that configure the product or its output."""
    inherited = {
        name: value
        for name, value in caller_variables.items()
        if not _NEVER_INHERITED.fullmatch(name) and name not in os.environ
    }
    with mock.patch.dict(os.environ, inherited):
        yield
