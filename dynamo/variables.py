"""Settings from environment variables, so that one file or image serves all nodes.

`http_port` of `[node]` is `DYNAMO_HTTP_PORT`, and `name` of `[cluster]` is `DYNAMO_CLUSTER_NAME`.
`settings.py` checks their values like those of the file.
"""

import difflib
import tomllib
from collections.abc import Iterator, Mapping
from dataclasses import fields
from typing import Final, NamedTuple, get_origin, get_type_hints

from dynamo.config import ClusterConfig, NodeConfig
from dynamo.errors import ConfigError

_PREFIX: Final = "DYNAMO_"
_OF_CLIENTS: Final = frozenset(
    _PREFIX + name for name in ("NODES", "USER", "PASSWORD", "LOGIN_FILE", "CA_FILE")
)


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


def given(environment: Mapping[str, str]) -> list[str]:
    """The variables that give a setting. An empty one gives none, as templates leave many empty."""
    return [variable for variable in VARIABLES if environment.get(variable)]


def without_settings(environment: Mapping[str, str]) -> dict[str, str]:
    """The environment for a child process whose file has all its settings."""
    return {name: text for name, text in environment.items() if name not in VARIABLES}


def value_of(variable: str, text: str) -> object:
    """A variable's value as a file would give it; the text itself if it has the wrong form.

    Raises:
        ConfigError: it has bytes that are no text.
    """
    if text.encode(errors="replace").decode() != text:
        raise ConfigError(f"the variable {variable} is not UTF-8 text")
    setting = VARIABLES[variable]
    hint = get_type_hints(ClusterConfig if setting.table == "cluster" else NodeConfig)[setting.name]
    kind = get_origin(hint) or hint
    if kind is tuple and not text.startswith("["):
        return text.replace(",", " ").split()
    if kind not in (bool, int, float, tuple, dict, Mapping):
        return text
    try:
        [value] = tomllib.loads(f"value = {text}").values()
    except (ValueError, RecursionError):
        return text
    return value


def warnings(environment: Mapping[str, str]) -> Iterator[str]:
    """Sentences about variables with the prefix that mean nothing.

    They are no errors, because other programs set such names too: Kubernetes does for a service.
    """
    for name in sorted(environment.keys() - VARIABLES.keys() - _OF_CLIENTS):
        if name.startswith(_PREFIX):
            [nearest] = difflib.get_close_matches(name, VARIABLES, n=1, cutoff=0.0)
            yield f"the variable {name} is unknown and ignored; the nearest known is {nearest}"
