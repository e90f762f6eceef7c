"""Chooses the seeds of a prepared cluster, and updates them in a settings file. No IO.

A node founds a cluster if it has the lowest ID among its own seeds. For the directory to start an
empty cluster, exactly one current machine must be such a founder. It is always the oldest machine,
which the other members dial if it loses its disk. A machine that is being added is never the
founder: no member dials it yet, so it would found a second cluster if it could not reach its seeds.

IDs are compared as text, so n10 is lower than n9. A machine whose ID is lower than the founder's is
therefore listed only by its address, which cannot make it a founder.
"""

import re
import tomllib
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from dynamo.commands.prepare.site import PreparedCluster
from dynamo.core.ids import Address, NodeId
from dynamo.settings.schema import NodeConfig, Seed
from dynamo.settings.toml_files import toml_value

_SEEDS_MAX: Final = 3

_STRING: Final = r""""[^"\r\n]*"|'[^'\r\n]*'"""
_COMMENT: Final = r"#[^\r\n]*+"
_ARRAY: Final = re.compile(rf"""\bseeds["']?[ \t]*=[ \t]*(\[(?:[\s,]|{_COMMENT}|{_STRING})*+\])""")


def choose_seeds(site: PreparedCluster, machines: Sequence[str]) -> list[Seed]:
    """The seeds among `machines`, which are listed oldest first."""
    seeds = []
    for machine in machines[:_SEEDS_MAX]:
        node_id = machine if machine >= machines[0] else ""
        address = Address(site.nodes[machine].host, site.fixed["rpc_port"])
        seeds.append(Seed(NodeId(node_id), address))
    return seeds


def is_founder(node: NodeConfig) -> bool:
    """Whether this node creates a cluster if it has no data and finds none."""
    return not node.seeds or node.node_id == min(node.named_seeds, default=None)


def updated_seeds(
    listed: Sequence[Seed], before: PreparedCluster, site: PreparedCluster
) -> list[Seed]:
    """A machine's seeds for `site`, keeping the entries and addresses that a user has set."""
    chosen = choose_seeds(site, list(site.nodes))
    if list(listed) == choose_seeds(before, list(before.nodes)):
        return chosen
    kept = [seed for seed in listed if not _is_dropped(seed, before, site)]
    if len(kept) == len(listed):
        return kept
    founder = chosen[0]
    seeds = []
    for seed in kept:
        is_rival = seed.node_id < founder.node_id and _machine_of(seed) in site.nodes
        if is_rival:
            seeds.append(Seed(NodeId(""), seed.address))
        elif not seed.node_id and seed.address == founder.address:
            seeds.append(founder)
        else:
            seeds.append(seed)
    names = {seed.node_id for seed in kept if seed.node_id}
    addresses = {seed.address for seed in kept}
    added = [seed for seed in chosen if seed.node_id not in names and seed.address not in addresses]
    return seeds + added


def _is_dropped(seed: Seed, before: PreparedCluster, site: PreparedCluster) -> bool:
    if not seed.node_id:
        hosts = {machine.host for name, machine in before.nodes.items() if name not in site.nodes}
        return seed.address.host in hosts
    members = {process.node_id for process in site.members}
    return _machine_of(seed) in site.assigned_node_ids and seed.node_id not in members


def _machine_of(seed: Seed) -> str:
    return re.sub(r"-[0-9]+\Z", "", seed.node_id)


def settings_with_seeds(text: str, seeds: Sequence[Seed]) -> str | None:
    """A valid settings file with other seeds, keeping all its other text and all comments.

    Returns None if the list is written in a form that cannot be replaced.
    """
    expected = tomllib.loads(text)
    expected["node"]["seeds"] = tomllib.loads(f"seeds = {toml_value(seeds)}")["seeds"]
    for array in _ARRAY.finditer(text):  # some matches may be in comments
        edited = text[: array.start(1)] + _array_like(array[1], seeds) + text[array.end(1) :]
        with suppress(tomllib.TOMLDecodeError):
            if tomllib.loads(edited) == expected:
                return edited
    return None


def _array_like(original: str, seeds: Sequence[Seed]) -> str:
    """Format `seeds`, with each comment of the original array beside its seed if that remains."""
    if "\n" not in original:
        return toml_value(seeds)
    lines = {toml_value(seed): f"  {toml_value(seed)}," for seed in seeds}
    other_comments = []
    for line in original.splitlines():
        entries, mark, comment = line.partition("#")
        if not mark:
            continue
        strings = [toml_value(string[1:-1]) for string in re.findall(_STRING, entries)]
        if strings and strings[-1] in lines:
            lines[strings[-1]] += f"  #{comment}"
        else:
            other_comments.append(f"  #{comment}")
    newline = "\r\n" if "\r\n" in original else "\n"
    return newline.join(["[", *other_comments, *lines.values(), "]"])
