"""Checks the names of regions on the command line."""

import click

from dynamo.core.ids import is_node_id
from dynamo.core.regions.region_config import REGIONS_MAX


def validate_region_name(
    ctx: click.Context | None, param: click.Parameter | None, name: str
) -> str:
    """Click callback that validates a region name."""
    if not is_node_id(name):
        raise click.BadParameter(
            f"{name!r:.80} is not a valid region name: use 1 to 64 characters from a-z 0-9 . _ -,"
            " starting with a letter or digit"
        )
    return name


def validate_region_names(
    ctx: click.Context | None, param: click.Parameter | None, text: str
) -> list[str]:
    """Click callback that validates a comma-separated list of region names."""
    names = [validate_region_name(ctx, param, name.strip()) for name in text.split(",")]
    if not 2 <= len(set(names)) == len(names) <= REGIONS_MAX:
        raise click.BadParameter(f"specify 2 to {REGIONS_MAX} different regions, such as eu,us")
    return names
