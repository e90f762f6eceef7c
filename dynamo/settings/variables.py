"""Settings from environment variables, so that one file or image serves all nodes.

`http_port` of `[node]` is `DYNAMO_HTTP_PORT`, and `name` of `[cluster]` is `DYNAMO_CLUSTER_NAME`.
`toml_files.py` checks their values like those of the file.
"""

import re
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import fields
from pathlib import Path
from typing import Final, NamedTuple, get_origin, get_type_hints

from dynamo.core.support.typos import probably_meant_name
from dynamo.errors import ConfigError
from dynamo.settings.schema import ClusterConfig, NodeConfig

_PREFIX: Final = "DYNAMO_"
FAILURES_FILE_VARIABLE: Final = f"{_PREFIX}FAILURES_FILE"
"""Names the file in which `dynamo serve` counts its failures (`process/service.py`)."""

_CLIENT_VARIABLES: Final = frozenset(
    _PREFIX + name for name in ("NODES", "USER", "PASSWORD", "LOGIN_FILE", "CA_FILE")
)

_QUOTES: Final = "\"'`\u2018-\u201f\u00ab\u00bb"
_LEFTOVERS: Final = {
    "surrounding quotes": re.compile(rf"\A[{_QUOTES}]|[{_QUOTES}]\Z"),
    "leading or trailing whitespace": re.compile(r"\A\s|\s\Z"),
    "an invisible character": re.compile(r"[\x00-\x1f\x7f\u200b-\u200f\ufeff]"),
    "a trailing comment": re.compile(r"\s#"),
    "an unexpanded ~ or $": re.compile(r"\A~|\$[({A-Za-z_]"),
}
"""Patterns for shell syntax that `docker run --env-file` or a template leaves in a value."""


class Setting(NamedTuple):
    """A setting, and the title of its table."""

    table: str
    name: str


VARIABLES: Final = {
    **{
        f"{_PREFIX}CLUSTER_{f.name.upper()}": Setting("cluster", f.name)
        for f in fields(ClusterConfig)
    },
    **{f"{_PREFIX}{f.name.upper()}": Setting("node", f.name) for f in fields(NodeConfig)},
}


def setting_variables_in(environment: Mapping[str, str]) -> list[str]:
    """The names of the setting variables that are set.

    Empty variables are ignored, since templates leave many empty.
    """
    return [
        variable
        for variable in VARIABLES
        if (text := environment.get(variable)) and not _is_service_link(variable, text)
    ]


def _is_service_link(variable: str, text: str) -> bool:
    """Whether Kubernetes set this variable for a service, and not the user.

    A service `dynamo-redis` gives the pods of its namespace `DYNAMO_REDIS_PORT=tcp://...`.
    """
    return variable.endswith("_PORT") and text.startswith(("tcp://", "udp://", "sctp://"))


def without_setting_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """The environment without setting variables, so that a child uses only its settings file."""
    return {name: text for name, text in environment.items() if name not in VARIABLES}


def parse_variable(variable: str, text: str) -> object:
    """Parse a variable into its setting's type; return the text unchanged if that fails.

    Raises:
        ConfigError: the value is not valid UTF-8.
    """
    if text.encode(errors="replace").decode() != text:
        raise ConfigError(f"environment variable {variable} is not valid UTF-8")
    setting = VARIABLES[variable]
    hint = get_type_hints(ClusterConfig if setting.table == "cluster" else NodeConfig)[setting.name]
    kind = get_origin(hint) or hint
    if kind is tuple and not text.startswith("["):
        return text.replace(",", " ").split()
    if kind not in (bool, int, float, tuple, dict, Mapping):
        return text
    try:
        [value] = tomllib.loads(f"value = {text}").values()
        repr(value)  # raises for a hexadecimal integer that is too long to print in an error
    except (ValueError, RecursionError):
        return text
    return value


def check_data_dir(environment: Mapping[str, str], directory: Path) -> None:
    """Refuse a DYNAMO_DATA_DIR with stray quotes or the like, unless that directory has files.

    Otherwise a typing error would start the node on an empty directory, without its data.

    Raises:
        ConfigError: the variable looks mistyped, and the directory it names is missing or empty.
    """
    variable = f"{_PREFIX}DATA_DIR"
    if warning := _warning_about(variable, environment.get(variable, "")):
        with suppress(OSError):
            if any(directory.iterdir()):
                return
        raise ConfigError(
            f"{warning}; correct the value, or the node would start with an empty data directory"
        )


def _warning_about(variable: str, text: str) -> str:
    """A warning if the variable's value, or a list item in it, looks mistyped; else ""."""
    value = parse_variable(variable, text)
    items = (value or [text]) if isinstance(value, list) else [value]
    for leftover, pattern in _LEFTOVERS.items():
        if any(isinstance(item, str) and pattern.search(item) for item in items):
            return f"environment variable {variable} is {text!r:.200}, which contains {leftover}"
    return ""


def variable_warnings(environment: Mapping[str, str]) -> Iterator[str]:
    """Warnings about `DYNAMO_` variables that are unknown, ignored, or look mistyped.

    They are not errors, because other programs set such names too, and a running cluster may
    already depend on an odd value, such as a zone name with quotes.
    """
    for name in VARIABLES:
        text = environment.get(name, "")
        if _is_service_link(name, text):
            yield (
                f"ignoring environment variable {name}, which is the address of a Kubernetes"
                " service"
            )
        elif warning := _warning_about(name, text):
            yield f"{warning}; using the value unchanged"
    for name in sorted(environment.keys() - VARIABLES.keys() - _CLIENT_VARIABLES):
        if name.startswith(_PREFIX) and name != FAILURES_FILE_VARIABLE:
            known = [variable.removeprefix(_PREFIX).lower() for variable in VARIABLES]
            meant = probably_meant_name(name.removeprefix(_PREFIX), known)
            advice = f"; did you mean {_PREFIX}{meant.upper()}?" if meant else ""
            yield f"ignoring unknown environment variable {name}{advice}"
