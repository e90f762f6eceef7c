"""Reads, checks and writes settings files (TOML).

The message for each mistake names the file, the setting, its value and the allowed values, because
users have no other help. Unknown settings are errors, and the message suggests a similar known
one: a misspelt setting that is silently ignored would be worse than a node that does not start.
"""

import json
import os
import re
import tomllib
import unicodedata
from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from dataclasses import MISSING, dataclass, field, fields, replace
from pathlib import Path
from typing import Final, TypeVar, get_type_hints

import msgspec

from dynamo.core.buckets.ignored_properties import CUSTOM_PREFIX, RIAK_ONLY, ignored_property_errors
from dynamo.core.buckets.property_rules import (
    DEFAULTS,
    DEPTH_MAX,
    TYPE_DEFAULTS,
    coerce_properties,
    describe_allowed_values,
    find_contradictions,
    known_property_names,
    non_riak_property_errors,
    with_type_defaults,
)
from dynamo.core.buckets.property_settings import ineffective_property_errors
from dynamo.core.ids import DEFAULT_BUCKET_TYPE, Address, Bucket, NodeId, is_node_id
from dynamo.core.support.typos import probably_meant_name
from dynamo.errors import ConfigError
from dynamo.files.text_files import NotTextError, read_text
from dynamo.settings import variables
from dynamo.settings.schema import ClusterConfig, NodeConfig, Seed

_Raw = dict[str, object]
_T = TypeVar("_T", ClusterConfig, NodeConfig)

_TABLES: Final = {"cluster": ClusterConfig, "node": NodeConfig}

_QUORUM_SYNONYMS: Final = {
    **dict.fromkeys(("n", "rf", "replicas", "replication", "replication_factor"), "n_val"),
    **dict.fromkeys(("r_val", "read_quorum", "read_consistency"), "r"),
    **dict.fromkeys(("w_val", "write_quorum", "write_consistency"), "w"),
    **dict.fromkeys(("quorum", "consistency_level"), "r and w"),
}
"""The names that the paper and other stores use for N, R and W."""

_COMMAND_OPTIONS: Final = {
    **dict.fromkeys(("nodes", "node_count", "num_nodes", "cluster_size"), "--nodes"),
    "base_port": "--base-port",
    "fresh": "--fresh",
}
"""The options of `dynamo up` and `dynamo demo` that users may expect to be settings."""

# The settings that differ for each node, and so are not allowed in a shared settings file.
OWN: Final = (
    "node_id",
    "data_dir",
    "http_port",
    "redis_port",
    "redis_advertise_host",
    "redis_advertise_port",
    "rpc_port",
    "seeds",
    "peer_addresses",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """All settings of a node.

    Attributes:
        omitted: the `[cluster]` settings that a shared file did not specify.
    """

    cluster: ClusterConfig
    node: NodeConfig
    omitted: frozenset[str] = field(default=frozenset(), compare=False, repr=False)


def load(path: Path, environment: Mapping[str, str] | None = None) -> Settings:
    """The settings of one node. Those in `environment` replace those of the file.

    Raises:
        ConfigError: the file cannot be read, or a setting is wrong.
    """
    settings, errors, _ = load_valid_settings(path, environment or {})
    if errors:
        raise errors[0]
    assert settings is not None
    return settings


def load_valid_settings(
    path: Path, environment: Mapping[str, str]
) -> tuple[Settings | None, list[ConfigError], set[str]]:
    """Like `load`, but continues after a mistake, with the default of that setting.

    Returns:
        The settings, or None if a mistake has no substitute; every mistake; and the names of the
        settings that were replaced by their defaults.
    """
    errors: list[ConfigError] = []
    invalid: set[str] = set()
    given = {
        name: variables.VARIABLES[name] for name in variables.setting_variables_in(environment)
    }
    try:
        tables = _read_known(path, errors)
        for variable, setting in given.items():
            value = variables.parse_variable(variable, environment[variable])
            tables[setting.table][setting.name] = value
    except ConfigError as error:
        return None, [*errors, error], invalid
    while True:
        try:
            settings = _node_settings(path, tables)
            break
        except ConfigError as error:
            named = re.search(r": \[(cluster|node)(?:\] |\.)(\w+)", str(error))
            if invalid and (named is None or named[2] not in tables[named[1]]):
                return None, errors, invalid  # this may only be a consequence of a default
            _note_variable(error, given)
            errors.append(error)
            if named is None or tables[named[1]].pop(named[2], None) is None:
                return None, errors, invalid
            invalid.add(named[2])
    try:
        variables.check_data_dir(environment, settings.node.data_dir)
    except ConfigError as error:
        return None, [*errors, error], invalid
    return settings, errors, invalid


def _note_variable(error: ConfigError, given: Mapping[str, variables.Setting]) -> None:
    for variable, setting in given.items():
        if re.search(rf"(\] |\[cluster\.){setting.name}\b", str(error)):
            error.add_note(
                f"{setting.name} was set by the environment variable {variable}, not by the file."
            )


def _node_settings(path: Path, tables: Mapping[str, _Raw]) -> Settings:
    cluster = _cluster(path, tables["cluster"])
    node = _convert(path, "node", tables["node"], NodeConfig)
    node = replace(node, data_dir=path.parent / node.data_dir)
    for name in ("certs_dir", "http_cert", "http_key"):
        if given := getattr(node, name):
            if (path.parent / given).resolve().is_relative_to(node.data_dir.resolve()):
                raise ConfigError(
                    f"{path}: [node] {name} must be outside data_dir, or backups would contain"
                    " private keys"
                )
            node = replace(node, **{name: str(path.parent / given)})  # type: ignore[arg-type]
    return Settings(cluster=cluster, node=node)


def load_shared(path: Path, defaults: Settings | None = None) -> Settings:
    """Read settings shared by several nodes. The caller must fill in the per-node ones (`OWN`).

    `defaults` supplies the settings and bucket properties that the file omits.

    Raises:
        ConfigError: the file cannot be read, a setting is wrong, or one of `OWN` is given.
    """
    tables = _read(path)
    for name in OWN:
        if name in tables["node"]:
            raise ConfigError(
                f"{path}: [node] {name} is specific to each node and cannot be set in a shared file"
            )
    omitted = frozenset(_names(ClusterConfig)).difference(tables["cluster"])
    if defaults is not None:
        base = tomllib.loads(_as_toml(defaults, without=OWN))
        tables = {title: _overlay(base[title], table) for title, table in tables.items()}
    node = {"node_id": "n1", "data_dir": "data"} | tables["node"]
    return Settings(
        cluster=_cluster(path, tables["cluster"]),
        node=_convert(path, "node", node, NodeConfig),
        omitted=omitted,
    )


def _overlay(base: _Raw, given: _Raw) -> _Raw:
    """Merge two tables recursively. The values in `given` take precedence."""
    merged = base | given
    for name, value in given.items():
        if isinstance(value, dict) and isinstance(table := base.get(name), dict):
            merged[name] = _overlay(table, value)
    return merged


def write(settings: Settings, path: Path, *, without: Container[str] = ()) -> None:
    """Write settings to a file for `load`.

    Default values are omitted, so that the previous release can read it after a rollback.

    Raises:
        OSError: it cannot be written.
    """
    replace_file(path, _as_toml(settings, without))


def _as_toml(settings: Settings, without: Container[str]) -> str:
    lines: list[str] = []
    for title, table in (("cluster", settings.cluster), ("node", settings.node)):
        lines.append(f"[{title}]")
        for f in fields(table):
            default = f.default if f.default_factory is MISSING else f.default_factory()
            if f.name not in without and getattr(table, f.name) != default:
                lines.append(f"{f.name} = {toml_value(getattr(table, f.name))}")
        lines.append("")
    return "\n".join(lines)


def write_shared(settings: Settings, path: Path) -> None:
    """Write settings to a file for `load_shared`. Raises as `write`."""
    write(settings, path, without=OWN)


def replace_file(path: Path, text: str) -> None:
    """Replace a file atomically. An unchanged file is not written, because the disk may be full."""
    content = text.encode()
    with suppress(FileNotFoundError):
        if path.read_bytes() == content:
            return
    new = path.with_name(f"{path.name}.new")
    try:
        with new.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())  # or a power cut could leave an empty file under the name
        new.replace(path)
    except OSError:
        new.unlink(missing_ok=True)
        raise


def parse_address(text: str) -> Address:
    """Parse an address `host:port`, with an IPv6 host in brackets.

    Raises:
        ValueError: not an address.
    """
    host, colon, port = text.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        colon = ""
    # isdecimal alone would accept digits of other scripts.
    if not (host and colon and port.isascii() and port.isdecimal() and 1 <= int(port) <= 65535):
        raise ValueError(text)
    return Address(host, int(port))


def parse_seed(text: str) -> Seed:
    """Parse a seed `id@host:port` or `host:port`.

    Raises:
        ValueError: not a seed.
    """
    if "@" not in text:
        return Seed(NodeId(""), parse_address(text))
    node_id, _, address = text.partition("@")
    return Seed(_parse_node_id(node_id), parse_address(address))


def read_toml(path: Path) -> tuple[str, dict[str, object]]:
    """A TOML file's text, in whatever Unicode encoding, and its tables. Raises `ConfigError`."""
    try:
        with path.open("rb") as file:
            text = read_text(file)
    except OSError as error:
        raise ConfigError(f"{path}: cannot read the file: {error.strerror}") from error
    except NotTextError as error:
        raise ConfigError(f"{path}: {error}") from error
    try:
        tables = tomllib.loads(text)
        repr(tables)  # a hexadecimal integer can be parsed even if it is too long to print
    except tomllib.TOMLDecodeError as error:
        raise ConfigError(f"{path}: invalid TOML: {error}{_odd_character(text, error)}") from error
    except RecursionError as error:
        raise ConfigError(f"{path}: values are nested too deeply") from error
    except ValueError as error:
        longest = max(re.finditer(r"[0-9a-fA-F_]+", text), key=lambda digits: len(digits[0]))
        line = text.count("\n", 0, longest.start()) + 1
        raise ConfigError(
            f"{path}: invalid TOML: the integer at line {line} is too large; it must fit in 64 bits"
        ) from error
    return text, tables


def _read(path: Path) -> dict[str, _Raw]:
    """Both tables of a file, empty if missing. Checks the names of settings, not their values."""
    errors: list[ConfigError] = []
    tables = _read_known(path, errors)
    if errors:
        raise errors[0]
    return tables


def _read_known(path: Path, errors: list[ConfigError]) -> dict[str, _Raw]:
    """Like `_read`, but omits unknown settings within the tables, and adds them to `errors`."""
    _, raw = read_toml(path)
    tables: dict[str, _Raw] = {title: {} for title in _TABLES}
    for title, table in raw.items():
        if title not in tables:
            what = "table" if isinstance(table, dict) else "setting"
            advice = _advice_for(title)
            if title == "nodes" and isinstance(table, dict):
                advice = "did you mean the table [node]?"
            raise ConfigError(f'{path}: unknown {what} "{title}"; {advice}')
        if not isinstance(table, dict):
            raise ConfigError(f"{path}: {title} is {_shown(table)}, but must be a table [{title}]")
        for name, value in table.items():
            if name in _names(_TABLES[title]):
                tables[title][name] = value
            else:
                advice = _advice_for(name)
                errors.append(
                    ConfigError(f'{path}: unknown setting "{name}" in [{title}]; {advice}')
                )
    return tables


def _odd_character(text: str, error: tomllib.TOMLDecodeError) -> str:
    """Name the character at the error unless it is plain ASCII, as users may not recognize it."""
    if found := re.search(r"at line (\d+), column (\d+)", str(error)):
        line, column = map(int, found.groups())
        at = text.replace("\r\n", "\n").split("\n")[line - 1][column - 1 : column]
        if not (at.isascii() and at.isprintable()):
            return f": unexpected character {unicodedata.name(at, repr(at))}; remove or replace it"
    return ""


def _cluster(path: Path, table: _Raw) -> ClusterConfig:
    config = _convert(path, "cluster", table, ClusterConfig)
    config = replace(
        config,
        type_defaults=_with_implied_properties(config.type_defaults),
        bucket_types={
            name: _with_implied_properties(own) for name, own in config.bucket_types.items()
        },
    )
    _check_properties(path, "bucket_defaults", DEFAULTS, config.bucket_defaults)
    _check_effect(path, "bucket_defaults", DEFAULT_BUCKET_TYPE, config.bucket_defaults, DEFAULTS)
    _check_properties(path, "type_defaults", TYPE_DEFAULTS, config.type_defaults)
    # A default need not apply to every type, but a hook applies to none.
    hooks = {name: value for name, value in config.type_defaults.items() if name in RIAK_ONLY}
    _check_effect(path, "type_defaults", b"", hooks, TYPE_DEFAULTS)
    for name, properties in config.types.items():
        title = f"bucket_types.{name}"
        _check_properties(path, title, TYPE_DEFAULTS, properties)
        inherited = with_type_defaults(coerce_properties(config.type_defaults)[0])
        _check_effect(path, title, name.encode(), config.bucket_types[name], inherited)
    return config


def _with_implied_properties(given: Mapping[str, object]) -> Mapping[str, object]:
    """Riak requires `dvv_enabled = false` with `last_write_wins`, but it has no effect here."""
    if coerce_properties(given)[0].get("last_write_wins"):
        return {"dvv_enabled": False, **given}
    return given


def _check_effect(
    path: Path,
    title: str,
    bucket_type: bytes,
    given: Mapping[str, object],
    inherited: Mapping[str, object],
) -> None:
    """Refuse a bucket property that would have no effect."""
    for name, reason in ignored_property_errors(Bucket(bucket_type, b""), given, inherited).items():
        raise ConfigError(
            f"{path}: [cluster.{title}] {name} has no effect: {reason}. These settings must be"
            " equal on all nodes, so stop all of them and change every file"
        )


def _check_properties(
    path: Path, title: str, defaults: Mapping[str, object], given: Mapping[str, object]
) -> None:
    """Check the names and values of bucket properties."""
    where = f"{path}: [cluster.{title}]"
    for name in given:
        if name.startswith(CUSTOM_PREFIX):
            if not _is_json_value(given[name]):
                raise ConfigError(
                    f"{where} {name} is {_shown(given[name])}, but must be a JSON value at most"
                    f" {DEPTH_MAX} levels deep; put dates, times, inf and nan in quotes"
                )
        elif name not in known_property_names():
            meant = _meant_property(name)
            advice = f"did you mean {meant}?" if meant else _advice_for(name)
            raise ConfigError(f"{where} unknown property {_shown(name)}; {advice}")
    good, reasons = coerce_properties(given)
    for name in reasons | non_riak_property_errors(good):
        raise ConfigError(
            f"{where} {name} is {_shown(given[name])}, but must be {describe_allowed_values(name)}"
        )
    bucket_type = title.partition(".")[2].encode()
    for name, reason in ineffective_property_errors(Bucket(bucket_type, b""), good).items():
        raise ConfigError(f"{where} {name} {reason}")
    is_typed = defaults is TYPE_DEFAULTS
    made = with_type_defaults(good) if is_typed else {**defaults, **good}
    for name, reason in find_contradictions(made, typed=is_typed).items():
        if made.get("consistent"):
            raise ConfigError(f"{where} {name} is {_shown(made[name])}: {reason}")
        right = {
            "dvv_enabled": "false when last_write_wins is true",
            "allow_mult": "true when datatype is set",
            "datatype": "omitted when write_once is true" if made["write_once"] else None,
        }.get(name)
        allowed = right or describe_allowed_values(name)
        raise ConfigError(f"{where} {name} is {_shown(made[name])}, but must be {allowed}")


def _is_json_value(value: object) -> bool:
    try:
        json.dumps(value, allow_nan=False)
    except (TypeError, ValueError):
        return False
    return not coerce_properties({CUSTOM_PREFIX: value})[1]


def _meant_property(name: str) -> str | None:
    meant = probably_meant_name(name, [*sorted(known_property_names()), *_QUORUM_SYNONYMS])
    return meant and _QUORUM_SYNONYMS.get(meant, meant)


def _advice_for(name: str) -> str:
    """How to correct an unknown or misplaced name, as a phrase for the error."""
    if option := _COMMAND_OPTIONS.get(name.lower().replace("-", "_")):
        return f"use the option {option} of `dynamo up` or `dynamo demo`"
    if name in known_property_names() and name not in _names(ClusterConfig):
        return "bucket properties belong in [cluster.bucket_defaults] or in a bucket type"
    known = {title: f"did you mean the table [{title}]?" for title in _TABLES}
    for title, cls in _TABLES.items():
        known |= {n: f"did you mean {n} in [{title}]?" for n in _names(cls)}
        if name in _names(cls):
            return f"move {name} to [{title}]"
    if meant := probably_meant_name(name, known):
        return known[meant]
    if meant := _meant_property(name):
        return f"did you mean {meant} in [cluster.bucket_defaults]?"
    return "see the examples that `dynamo config` and `dynamo config cluster` print"


def _names(cls: type[_T]) -> list[str]:
    return [f.name for f in fields(cls)]


def _convert(path: Path, title: str, table: _Raw, cls: type[_T]) -> _T:
    for f in fields(cls):
        if f.default is MISSING and f.default_factory is MISSING and f.name not in table:
            raise ConfigError(
                f"{path}: [{title}] {f.name} is required, and must be {_wanted(cls, f.name)}"
            )
    try:
        return msgspec.convert(_parsed(table), cls, dec_hook=_path_from_text)
    except ConfigError as error:
        raise ConfigError(f"{path}: {error}") from error
    except msgspec.ValidationError as error:
        # Take the setting's name from the end of msgspec's message, "at `$.setting...`". The rest
        # of that message is about Python types.
        (name,) = re.findall(r"\$\.(\w+)", str(error))
        message = f"{name} is {_shown(table[name])}, but must be {_wanted(cls, name)}"
        if _is_valid_without_quotes(cls, name, table[name]):
            message += "; remove the quotes"
        raise ConfigError(f"{path}: [{title}] {message}") from error


def _is_valid_without_quotes(cls: type[_T], name: str, value: object) -> bool:
    if not isinstance(value, str):
        return False
    try:
        unquoted = tomllib.loads(f"value = {value}")["value"]
        msgspec.convert(unquoted, get_type_hints(cls, include_extras=True)[name])
    except (ValueError, TypeError, RecursionError, msgspec.ValidationError):
        return False
    return True


def _wanted(cls: type[_T], name: str) -> str:
    hint = get_type_hints(cls, include_extras=True)[name]
    (meta,) = (m for m in hint.__metadata__ if isinstance(m, msgspec.Meta))
    assert meta.description is not None, name
    return meta.description


def _parsed(table: _Raw) -> _Raw:
    """The table with parsed seeds and addresses."""
    parsed = dict(table)
    seeds = table.get("seeds")
    if isinstance(seeds, list):
        parsed["seeds"] = [_item("seeds", seed, parse_seed) for seed in seeds]
    addresses = table.get("peer_addresses")
    if isinstance(addresses, dict):
        parsed["peer_addresses"] = {
            _item("peer_addresses", peer, _parse_node_id): _item(
                "peer_addresses", address, parse_address
            )
            for peer, address in addresses.items()
        }
    return parsed


def _parse_node_id(text: str) -> NodeId:
    if not is_node_id(text):
        raise ValueError(text)
    return NodeId(text)


def _item(name: str, item: object, parse: Callable[[str], object]) -> object:
    try:
        if isinstance(item, str):
            return parse(item)
    except ValueError:
        pass
    raise ConfigError(
        f"[node] {name} contains {_shown(item)}, but must be {_wanted(NodeConfig, name)}"
    )


def _path_from_text(cls: type, value: object) -> object:
    is_path = cls is Path and isinstance(value, str) and value and "\0" not in value
    return Path(str(value)) if is_path else value


def _shown(value: object) -> str:
    text = toml_value(value)
    return text if len(text) <= 80 else f"{text[:77]}..."


def toml_value(value: object) -> str:
    """A value in TOML, on one line."""
    match value:
        case bool():
            return "true" if value else "false"
        case str():
            # JSON strings are TOML strings, except that TOML requires DEL to be escaped.
            return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
        case Seed():
            return toml_value(f"{value.node_id}@{value.address}".removeprefix("@"))
        case Address() | Path():
            return toml_value(str(value))
        case list() | tuple():
            return f"[{', '.join(map(toml_value, value))}]"
        case Mapping():
            return (
                f"{{{', '.join(f'{toml_value(k)} = {toml_value(v)}' for k, v in value.items())}}}"
            )
        case _:  # numbers, dates and times
            return str(value)
