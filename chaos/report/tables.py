"""Makes the headings and cells of a table from its named values."""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from chaos.report.words import format_number, format_sample, split_unit

CONFLICTS_NOTE: Final = "Conflicts are reads with siblings; max is the most values of one key."


class TextTable(NamedTuple):
    """A table formatted for display."""

    title: str
    description: str
    columns: tuple[str, ...]
    rows: tuple[tuple[str, ...], ...]


def format_table(
    title: str,
    description: str,
    records: Iterable[Mapping[str, object]],
    pair_template: str = "",
    *,
    with_samples: bool = False,
) -> TextTable:
    """Format the fields of a `findings.Table`. A unit suffix in a name goes into its heading.

    With `with_samples`, a percentage of a small sample is followed by its counts.
    """

    def format_cell(value: object) -> str:
        if isinstance(value, tuple):
            return "" if None in value else pair_template.format(*map(format_number, value))
        if isinstance(value, int | float):
            return format_number(value) + (format_sample(value) if with_samples else "")
        return str(value or "")

    rows = list(records)
    names = list(rows[0]) if rows else []
    columns = tuple(", ".join(filter(None, split_unit(name))) for name in names)
    cells = tuple(tuple(map(format_cell, row.values())) for row in rows)
    return TextTable(title, description, columns, cells)
