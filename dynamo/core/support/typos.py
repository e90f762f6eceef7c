"""Finds the name that a misspelt property, option or parameter stands for."""

import difflib
from collections.abc import Collection, Iterable

_SIMILARITY_MIN = 0.8
"""The typo threshold: `n_vla` matches `n_val`, but `s3_enabled` does not match `dvv_enabled`."""

_SHORT_NAME_LETTERS = 2
"""Names this short, such as `r` and `rw`, are excluded from fuzzy matching.

They resemble too many words, so only a difference in case counts as a typo.
"""


def probably_meant_name(name: str, known: Iterable[str]) -> str | None:
    """The known name of which `name` is probably a typo, or None. A missing `_s` is a typo."""
    meant = {spelling: each for each in known for spelling in (each, each.removesuffix("_s"))}
    name = name.lower()
    if name in meant:
        return meant[name]
    longer = [spelling for spelling in meant if len(spelling) > _SHORT_NAME_LETTERS]
    close = difflib.get_close_matches(name, longer, n=1, cutoff=_SIMILARITY_MIN)
    return meant[close[0]] if close else None


def suggested_name(name: str, known: Collection[str]) -> str | None:
    """The name to suggest in a warning: that of a probable typo, or `n_val` for the paper's N.

    `n` does not count as a typo, because some callers reject typos.
    """
    if name.lower() == "n" and "n_val" in known:
        return "n_val"
    return probably_meant_name(name, known)
