"""Turns the options `--config` and `--quorum` into the modes that an experiment compares.

Each bucket type and each `--quorum` becomes one labelled mode, which has a bucket type of its own
in the lab's cluster. Only the default policy, which no type can have, is measured in buckets
without a type. Whatever the lab cannot reproduce is named in the report.
"""

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from chaos.checkers.findings import Observation, make_observation
from chaos.checkers.recordings.modes import (
    CAUSAL,
    POLICY_PROPERTIES,
    POLICY_SYNONYMS,
    UNTYPED,
    Conflicts,
    ConsistencyMode,
)
from chaos.errors import SettingError
from chaos.experiments.trial.plan import NODES
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_rules import (
    DEFAULTS,
    TYPE_DEFAULTS,
    coerce_properties,
    with_type_defaults,
)
from dynamo.core.buckets.property_settings import REDIS_TYPE, initial_properties
from dynamo.core.quorums.quorum import Conflicts as Policy
from dynamo.core.quorums.quorum import majority, quorum_to_replica_count
from dynamo.core.support.typos import probably_meant_name
from dynamo.errors import ConfigError, QuorumTooLarge
from dynamo.settings.toml_files import load_shared, read_toml

ROWS_MAX: Final = 12
"""More modes than this at once would overload a small machine."""

_QUORUM_PROPERTIES: Final = ("r", "w", "dw", "pr", "pw", "node_confirms", "sloppy_quorum")
_TYPE_PROPERTIES: Final = ("n_val", "allow_mult", "last_write_wins", "dvv_enabled", "consistent")
_BUCKET_TABLES: Final = ("bucket_defaults", "bucket_types", "type_defaults")

_COUNT: Final = r"\s*(\d{1,4}|one|quorum|all)\s*"
_QUORUM: Final = re.compile(rf"\s*(\d{{1,4}})\s*/{_COUNT}/{_COUNT}(?:[/,](.*))?", re.ASCII)

_SLOPPY: Final = "sloppy"
_STRICT: Final = "strict"
_KINDS: Final = (_SLOPPY, _STRICT)
_POLICIES: Final = (CAUSAL, *POLICY_PROPERTIES)


@dataclass(frozen=True, slots=True, kw_only=True)
class ChosenQuorums:
    """The settings that a user asked the lab to compare.

    Attributes:
        bucket_types: the properties of each mode's bucket type, by the name of the type.
        labels: for each mode from the file, its name with its kind of quorum and its policy.
        omissions: sentences that name the settings that the lab does not measure.
        options: the command-line options that chose these settings, quoted for a shell.
        config_text: the content of the `--config` file, if there is one.
    """

    modes: tuple[ConsistencyMode, ...]
    bucket_types: Mapping[str, Mapping[str, object]]
    labels: Mapping[str, str]
    omissions: tuple[str, ...]
    options: str
    config_text: str | None

    def describe_omissions(self) -> list[Observation]:
        """The `omissions`, as part of a report's conclusion."""
        return [make_observation("{omission}", omission=text) for text in self.omissions]


def choose_quorums(config: Path | None, quorums: Sequence[str]) -> ChosenQuorums | None:
    """The settings in a cluster's settings file and in N/R/W texts; None if there are neither.

    Raises:
        SettingError: a setting is impossible, or none of them can be measured.
    """
    if config is None and not quorums:
        return None
    rows = [("", _parse_quorum(text)) for text in quorums]
    words = [word for text in quorums for word in ("--quorum", text)]
    config_text = None
    unapplied: list[str] = []
    if config is not None:
        config_text, types, unapplied = _read_config(config)
        rows = [*types.items(), *rows]
        words = ["--config", str(config), *words]
    measured: dict[ConsistencyMode, Mapping[str, object]] = {}
    labels = {}
    omissions = []
    for label, properties in rows:
        try:
            mode = _make_mode(label, properties)
        except QuorumTooLarge as error:
            raise SettingError(f"{config}: bucket type {label}: {error.explanation}") from None
        if reason := _why_unmeasurable(label, properties):
            omissions.append(f"Not measured: {label}, because {reason}.")
        elif len(measured) == ROWS_MAX and mode not in measured:
            omissions.append(
                f"Not measured: {mode.name}, because a run has {ROWS_MAX} rows at most."
            )
        else:
            given = properties.everything
            measured[mode] = {name: given[name] for name in _TYPE_PROPERTIES if name in given}
            if not label:
                continue
            labels[mode.name] = _describe_type(mode, properties)
            unapplied += (f"{name} of {label}" for name in _find_unapplied(properties))
            if properties.write_quorum().preferred_acks:
                omissions.append(f"{label} is measured with dw = {mode.w}.")
    if not measured:
        raise SettingError(f"{config}: no bucket type can be measured. {' '.join(omissions)}")
    if unapplied:
        omissions.append(f"Settings not applied: {', '.join(unapplied)}.")
    return ChosenQuorums(
        modes=tuple(measured),
        bucket_types={
            mode.bucket_type: given for mode, given in measured.items() if not mode.untyped
        },
        labels=labels,
        omissions=tuple(omissions),
        options=shlex.join(words),
        config_text=config_text,
    )


def _parse_quorum(text: str) -> Properties:
    where = f"--quorum {text!r:.40}"
    found = _QUORUM.fullmatch(text.lower())
    if found is None:
        raise SettingError(
            f"{where}: expected N/R/W and any options, such as 3/2/2, 3/one/all or 3/2/2,strict,lww"
        )
    n = int(found[1])
    if not 1 <= n <= len(NODES):
        raise SettingError(
            f"{where}: N must be between 1 and {len(NODES)}, the number of nodes, got {n}; an"
            " experiment file (`dynamo chaos new`) can have more nodes"
        )
    given = {"n_val": n}
    for name, word in (("r", found[2]), ("w", found[3])):
        given[name] = int(word) if word.isdecimal() else quorum_to_replica_count(word, n)
        if not 1 <= given[name] <= n:
            raise SettingError(f"{where}: {name.upper()} must be between 1 and N ({n}), got {word}")
    kind, policy = _parse_options(found[4], where)
    if policy == Conflicts.CONSISTENT and min(given["r"], given["w"]) < majority(n):
        raise SettingError(
            f"{where}: R and W must be a majority of N in a consistent bucket; use"
            f" {n}/quorum/quorum,consistent"
        )
    quorums = {**given, "dw": given["w"], "sloppy_quorum": kind == _SLOPPY}
    if policy == CAUSAL:
        return Properties.from_checked(
            {**DEFAULTS, **quorums}, rw_is_set=False, allow_mult_is_set=False
        )
    everything = with_type_defaults({**POLICY_PROPERTIES[policy], **quorums})
    return Properties.from_checked(everything, rw_is_set=False, allow_mult_is_set=True)


def _parse_options(text: str | None, where: str) -> tuple[str, str]:
    """The kind of quorum and the conflict policy that the words after N/R/W select."""
    typed = [] if text is None else [word.strip() for word in re.split("[/,]", text)]
    words = dict.fromkeys(POLICY_SYNONYMS.get(word, word) for word in typed)
    for word in words:
        if word not in (*_KINDS, *_POLICIES):
            meant = probably_meant_name(word[:40], (*_KINDS, *_POLICIES, *POLICY_SYNONYMS))
            hint = f"did you mean {meant!r}? " if meant else ""
            raise SettingError(
                f"{where}: unknown option {word!r:.40}; {hint}N/R/W can be followed by"
                f" {' or '.join(_KINDS)}, and by one of {', '.join(_POLICIES)}"
            )
    kinds = [word for word in words if word in _KINDS]
    policies = [word for word in words if word in _POLICIES]
    for choices in (kinds, policies):
        if len(choices) > 1:
            raise SettingError(
                f"{where}: {' and '.join(choices)} contradict each other; remove one, or repeat"
                " --quorum to compare them"
            )
    policy = policies[0] if policies else CAUSAL
    if policy != Conflicts.CONSISTENT:
        return kinds[0] if kinds else _SLOPPY, policy
    if _SLOPPY in kinds:
        raise SettingError(f"{where}: a consistent bucket always has strict quorums; remove sloppy")
    return _STRICT, policy


def _read_config(path: Path) -> tuple[str, dict[str, Properties], list[str]]:
    """A file's text, the properties of its bucket types, and the names of its other settings."""
    if path.exists() and not path.is_file():  # a pipe would be empty when it is read again
        raise SettingError(f"{path}: --config requires a regular file, such as config/cluster.toml")
    try:
        text, tables = read_toml(path)
        cluster = load_shared(path).cluster
        initial = initial_properties(cluster.types, cluster.bucket_defaults, None)
    except ConfigError as error:
        raise SettingError(str(error)) from error
    types = {
        name.decode(): Properties.from_checked(
            everything,
            rw_is_set="rw" in given,
            dw_is_set="dw" in coerce_properties(given)[0],
            allow_mult_is_set=not (separator or name.decode() == UNTYPED) or "allow_mult" in given,
        )
        for name, (given, everything, separator) in initial.items()
    }
    others = [
        f"[{title}] {name}"
        for title, table in tables.items()
        if isinstance(table, dict)
        for name in table
        if name not in _BUCKET_TABLES
    ]
    return text, types, others


def _make_mode(label: str, properties: Properties) -> ConsistencyMode:
    """The mode with a bucket's effective quorums. Raises `QuorumTooLarge`.

    Without a `label`, the mode is named after its kind of quorum and its policy.
    """
    read = properties.read_quorum()
    write = properties.write_quorum()
    conflicts = Conflicts.LWW
    if properties.consistent:
        conflicts = Conflicts.CONSISTENT
    elif properties.conflicts in (Policy.CAUSAL, Policy.SIBLINGS):
        conflicts = Conflicts.SIBLINGS
    return ConsistencyMode(
        label=label or _kind_of(properties),
        policy="" if label else _policy_of(properties),
        n=properties.n_val,
        r=read.required_acks,
        w=write.required_acks,
        pr=read.pr,
        pw=write.pw,
        sloppy=properties.sloppy_quorum,
        conflicts=conflicts,
        untyped=properties.conflicts is Policy.CAUSAL,
    )


def _kind_of(properties: Properties) -> str:
    return _SLOPPY if properties.sloppy_quorum else _STRICT


def _policy_of(properties: Properties) -> str:
    return POLICY_SYNONYMS.get(properties.conflict_policy, properties.conflict_policy)


def _describe_type(mode: ConsistencyMode, properties: Properties) -> str:
    """A name such as `carts 3/2/2 sloppy siblings`."""
    settings = f"{_kind_of(properties)} {_policy_of(properties)}"
    return msgspec.structs.replace(mode, policy=settings).name


def _why_unmeasurable(label: str, properties: Properties) -> str:
    if properties.n_val > len(NODES):
        return f"its n_val is {properties.n_val}, and the lab has {len(NODES)} nodes"
    if label.encode() == REDIS_TYPE:
        return "it serves Redis clients (see the experiment redis-split)"
    if properties.datatype:
        return "it holds a data type (see the experiment data-types)"
    if properties.write_once:
        return "it is write_once, and the load overwrites its keys"
    return ""


def _find_unapplied(properties: Properties) -> Iterator[str]:
    """The properties that differ from their defaults, and that the lab does not reproduce."""
    for name, value in properties.everything.items():
        if name not in (*_QUORUM_PROPERTIES, *_TYPE_PROPERTIES) and value != TYPE_DEFAULTS.get(
            name
        ):
            yield name
