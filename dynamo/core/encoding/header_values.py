"""Normalizes the content type and the index terms of a value, as Riak does. Pure.

A node applies these rules to the headers of a write. The client applies them too, so that it can
recognize its own value in a response.
"""

import re
from collections.abc import Iterable, Mapping

from dynamo.errors import BadRequest

WHOLE_NUMBER = re.compile(r"[+-]?[0-9]{1,1000}")

FIELDS_CHARS_MAX = 2**20
"""The most characters of a value's index field names, each counted once for each of its terms."""

# The most invalid index terms that an error lists, since each line repeats the field name.
_WRONG_TERMS_MAX = 16

_TERMS = re.compile(r",\s", re.ASCII)
_ALTERED_BY_HEADERS = re.compile(r"\A\s|\s\Z|,\s", re.ASCII)


def media_type_and_charset(content_type: str) -> str:
    """A media type and its charset, byte for byte; Riak drops all other parameters."""
    media_type, *parameters = content_type.split(";")
    for parameter in parameters:
        name, _, charset = parameter.partition("=")
        if name.strip().lower() == "charset" and charset.strip():
            return f"{media_type.strip()}; charset={charset.strip()}"
    return media_type.strip()


def is_valid_term(term: str) -> bool:
    """Whether a term survives in a header, which HTTP trims and in which ", " separates terms."""
    return _ALTERED_BY_HEADERS.search(term) is None


def check_terms(entries: Iterable[tuple[str, str]]) -> None:
    """Check the terms of new index entries. Every interface applies this rule.

    Raises:
        BadRequest: a term is invalid.
    """
    for field, term in entries:
        if not is_valid_term(term):
            raise BadRequest(
                f"invalid term {term!r:.80} for {field!r:.80}: a term cannot begin or end with a"
                " space, or contain a space after a comma. Remove or encode the space, or specify"
                " several terms"
            )


def term_lines_of(entries: Iterable[tuple[str, str]]) -> dict[str, str]:
    """The header value of each index field: the inverse of `indexes_of`."""
    terms: dict[str, list[str]] = {}
    for field, term in entries:
        # An empty term goes first, because HTTP would trim the separator before it.
        listed = terms.setdefault(field, [])
        listed.insert(len(listed) if term else 0, term)
    return {field: ", ".join(listed) for field, listed in terms.items()}


def indexes_of(lines: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """Parse index headers into (field, term) pairs; a field's terms are sorted and distinct.

    Raises:
        BadRequest: a field ends in neither `_bin` nor `_int`, or a term of an `_int` field is no
            integer; the text has a line for each such field, and for the first such terms. Or the
            field names, counted once for each term, exceed `FIELDS_CHARS_MAX`. Or a term is
            invalid.
    """
    entries: list[tuple[str, str]] = []
    wrong: list[str] = []
    for field, line in lines.items():
        terms = _TERMS.split(line)
        if field.endswith("_bin"):
            entries += [(field, term) for term in sorted(set(terms))]
        elif field.endswith("_int"):
            bad = [term for term in terms if not WHOLE_NUMBER.fullmatch(term)]
            shown = bad[: max(_WRONG_TERMS_MAX - len(wrong), 1)]
            wrong += [f"Could not parse field '{field}', value '{term}'." for term in shown]
            if not bad:
                entries += [(field, str(number)) for number in sorted(set(map(int, terms)))]
        else:
            wrong.append(f"Unknown field type for field: '{field}'.")
    if wrong:
        raise BadRequest("\n".join(wrong))
    if sum([len(field) for field, _ in entries]) > FIELDS_CHARS_MAX:
        raise BadRequest(
            f"index names must not exceed {FIELDS_CHARS_MAX} characters in total (each name is"
            " counted once per term); use shorter names"
        )
    check_terms(entries)
    return tuple(entries)
