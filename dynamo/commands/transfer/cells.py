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

_FORMULA: Final = r"[=+\-@\uff1d\uff0b\uff0d\uff20]"
_HIDDEN: Final = re.compile(rf'([,;|\t\n][ "]*)({_FORMULA})')


def hides_formula(text: str, separator: str) -> bool:
    """Whether a formula begins within the text, for a reader that splits at another separator.

    Quotes count only at the start of a cell, so for that reader they hold nothing together.
    """
    return any(found[1][0] != separator for found in _HIDDEN.finditer(text))


def without_formulas(json: str) -> str:
    """The same JSON, which has no negative number, with the start of each such formula escaped."""
    return _HIDDEN.sub(lambda found: f"{found[1]}\\u{ord(found[2]):04x}", json)


def guarded(text: str) -> str:
    """The cell for a text."""
    return f"'{text}" if _CONVERTED.match(text) else text


def unguarded(cell: str) -> str:
    """The inverse of `guarded`."""
    return cell[1:] if cell.startswith("'") and _CONVERTED.match(cell[1:]) else cell
