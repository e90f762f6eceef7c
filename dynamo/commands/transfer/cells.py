"""Keeps text from becoming a formula, a number or a date when a spreadsheet opens a CSV file.

Such a cell is written with an apostrophe before it, as OWASP advises against CSV injection. So is
one that has apostrophes there already, which makes it possible to take exactly that one away.
"""

import re
from typing import Final

_MONTH: Final = r"(?:jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec)[a-z]{0,6}"

_CONVERTED: Final = re.compile(
    rf"""'*+(?:
        [\s=+\-@\#\uff1d\uff0b\uff0d\uff20]                    # formulas, errors; full-width too
      | (?:true|false) \Z
      | (?! (?:0|[1-9]\d{{0,10}}) \Z )                         # these come back as they were
        (?= .{{1,40}} \Z ) (?= \D*\d )
        (?: [\d\s.,:/%+\-()$€£¥] | (?<=\d)[etz] | [ap]m | {_MONTH} )++ \Z
    )""",
    re.VERBOSE | re.IGNORECASE,
)


def guarded(text: str) -> str:
    """The cell for a text."""
    return f"'{text}" if _CONVERTED.match(text) else text


def unguarded(cell: str) -> str:
    """The inverse of `guarded`."""
    return cell[1:] if cell.startswith("'") and _CONVERTED.match(cell[1:]) else cell
