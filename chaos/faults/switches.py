"""The repair mechanisms that the lab can disable and enable in a running cluster. No IO.

A switch is not a fault: it applies to all present and future nodes, and `heal` does not reset it.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

from chaos.errors import SettingError

MECHANISMS: Final = {
    "hinted_handoff": "hinted handoff",
    "read_repair": "read repair",
    "anti_entropy": "anti-entropy",
}
"""The name of each mechanism in prose, by the name of its node setting."""

SWITCHES: Final = MECHANISMS | {"hints_before_reads": "early hint delivery"}
"""Everything that can be switched: the mechanisms, and one option of hinted handoff.

The option repairs nothing by itself, and has no effect without hinted handoff. Disabling all
mechanisms therefore leaves its switch alone, so that enabling them by name restores everything.
"""

Switches = Mapping[str, bool]
"""Whether each of some mechanisms is enabled, by the name of its setting."""


class ScheduledSwitches(NamedTuple):
    """Switches that an experiment sets at `at_s`, counted from the start of its fault schedule."""

    at_s: float
    switches: Switches


def command_word(mechanism: str) -> str:
    """A mechanism's name on the command line, such as `read-repair`."""
    return mechanism.replace("_", "-")


def parse_mechanisms(words: Iterable[str]) -> list[str]:
    """The settings that command-line words name, by default `MECHANISMS`. Raises `SettingError`."""
    found = []
    for word in words:
        if (name := word.replace("-", "_")) not in SWITCHES:
            valid = ", ".join(map(command_word, SWITCHES))
            raise SettingError(f"unknown mechanism {word!r:.40}; valid mechanisms are {valid}")
        found.append(name)
    return found or list(MECHANISMS)


def describe_mechanisms(mechanisms: Collection[str], *, is_enabled: bool) -> str:
    """A clause such as "read repair and anti-entropy are disabled"."""
    *others, last = [text for name, text in SWITCHES.items() if name in mechanisms]
    subject = f"{', '.join(others)} and {last} are" if others else f"{last} is"
    return f"{subject} {'enabled' if is_enabled else 'disabled'}"


def describe_switches(switches: Switches) -> str:
    """A clause that names the enabled mechanisms, and then the disabled ones."""
    clauses = [
        describe_mechanisms(names, is_enabled=state)
        for state in (True, False)
        if (names := [name for name in switches if switches[name] == state])
    ]
    return "; ".join(clauses)
