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
from types import UnionType
from typing import Final, NamedTuple, get_origin, get_type_hints

from dynamo.core.support.typos import probably_meant_name
from dynamo.errors import ConfigError
from dynamo.settings.schema import LEVEL_APPROVED_BY_TRUE, ClusterConfig, NodeConfig
from dynamo.shell import shell_command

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

_VARIABLES_BY_SETTING: Final = {setting.name: variable for variable, setting in VARIABLES.items()}
_VARIABLES_BY_SPELLING: Final = {
    **{variable.removeprefix(_PREFIX).lower(): variable for variable in VARIABLES},
    # Docker sets DYNAMO_NAME for a link to a container named `dynamo`.
    **{name: variable for name, variable in _VARIABLES_BY_SETTING.items() if name != "name"},
}

_SERVICE_VARIABLE: Final = re.compile(r"_SERVICE_(HOST|PORT(_\w+)?)\Z|_PORT_\d+_(TCP|UDP|SCTP)")
"""The variables that Kubernetes generates for a service, in addition to its `_PORT`."""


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
    """The environment for a child that takes its settings only from its file.

    The variables that accept a risk remain, because the child's refusals recommend them.
    """
    return {
        name: text
        for name, text in environment.items()
        if name.startswith(f"{_PREFIX}ALLOW_")
        or not (name in VARIABLES or (name not in _CLIENT_VARIABLES and _meant_variable(name)))
    }


def parse_variable(variable: str, text: str) -> object:
    """Parse a variable into its setting's type; return the text unchanged if that fails.

    Raises:
        ConfigError: the value is not valid UTF-8.
    """
    if text.encode(errors="replace").decode() != text:
        raise ConfigError(f"environment variable {variable} is not valid UTF-8")
    setting = VARIABLES[variable]
    if setting.name == "allow_conversion" and text == "true":
        return LEVEL_APPROVED_BY_TRUE
    hint = get_type_hints(ClusterConfig if setting.table == "cluster" else NodeConfig)[setting.name]
    kind = get_origin(hint) or hint
    if kind is tuple and not text.startswith("["):
        return text.replace(",", " ").split()
    if kind not in (bool, int, float, tuple, dict, Mapping, UnionType):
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


def mistyped_values(environment: Mapping[str, str]) -> Iterator[str]:
    """A sentence for each setting variable whose value contains stray characters."""
    for name in setting_variables_in(environment):
        with suppress(ConfigError):  # `load` reports a value that cannot be parsed
            if sentence := _warning_about(name, environment[name]):
                yield sentence


def misspelled_variables(environment: Mapping[str, str]) -> Iterator[str]:
    """A sentence for each variable that was probably meant to be a setting."""
    for name in _unknown_variables(environment):
        if meant := _meant_variable(name):
            yield (
                f"unknown environment variable {name}; did you mean {meant}? Rename the variable,"
                f" or remove it with `{shell_command('unset', name)}`"
            )


def variable_warnings(environment: Mapping[str, str]) -> Iterator[str]:
    """Warnings about `DYNAMO_` variables that are unrelated, ignored, or look mistyped.

    They are not errors, because other programs set such names too, and a running cluster may
    already depend on an odd value, such as a zone name with quotes.
    """
    for name in VARIABLES:
        if _is_service_link(name, environment.get(name, "")):
            yield (
                f"ignoring environment variable {name}, which is the address of a Kubernetes"
                " service"
            )
    for sentence in mistyped_values(environment):
        yield f"{sentence}; using the value unchanged"
    for name in _unknown_variables(environment):
        if name.startswith(_PREFIX):
            yield f"ignoring unknown environment variable {name}"


def _unknown_variables(environment: Mapping[str, str]) -> list[str]:
    names = environment.keys() - VARIABLES.keys() - _CLIENT_VARIABLES - {FAILURES_FILE_VARIABLE}
    return sorted(
        name
        for name in names
        if environment[name]
        and not (_is_service_link(name, environment[name]) or _SERVICE_VARIABLE.search(name))
    )


def _meant_variable(name: str) -> str | None:
    """The setting variable of which `name` is a near miss, or None."""
    words = re.findall("[a-z0-9]+", re.sub("^dynamo(?!db)", "dynamo_", name.lower()))
    if len(words) < 2 or words[0] == "dynamodb" or not probably_meant_name(words[0], ["dynamo"]):
        return None
    if words[0] != "dynamo":  # it may be another program's variable, so the rest must match exactly
        return _VARIABLES_BY_SETTING.get("_".join(words[1:]).removeprefix("cluster_"))
    whole = "_".join(words[1:])
    for spelling in (whole, re.sub("^(cluster|node)_", "", whole)):
        if meant := probably_meant_name(spelling, _VARIABLES_BY_SPELLING):
            return _VARIABLES_BY_SPELLING[meant]
    return None
