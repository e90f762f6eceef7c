"""What a restore reports for each key."""

from typing import Final, Literal

Outcome = Literal["restored", "kept", "deleted", "expired", "conflict"]
"""The result of merging a dumped key (`restoring.py`). Nodes exchange these strings."""

Verdict = Literal[
    "created",  # the cluster has never had the key
    "undeleted",
    "updated",  # the dumped value was newer, or was merged without loss
    "replaced",  # a conflict was resolved in favour of the dump
    "rolled_back",
    "identical",
    "newer",
    "recreated",  # the key was deleted, and then written again
    "expired",
    "deleted",  # a tombstone shows that the dumped value was deleted
    "missing",  # the cluster has had the key, but no longer knows why it is gone
    "conflict",
    "undecided",  # a dry run cannot compare the members of large collections
    "changed",  # the key was written or deleted after the restore began
    "unordered",  # a data type whose concurrent updates a roll-back could lose
    "incompatible",  # the dumped value cannot take the place of the live one
]
"""An `Outcome` in more detail, or the result of a roll-back (`roll_back.py`)."""

OUTCOMES: Final[dict[Verdict, Outcome]] = {
    "created": "restored",
    "undeleted": "restored",
    "updated": "restored",
    "replaced": "restored",
    "rolled_back": "restored",
    "identical": "kept",
    "newer": "kept",
    "recreated": "deleted",
    "expired": "expired",
    "deleted": "deleted",
    "missing": "deleted",
    "conflict": "conflict",
    "undecided": "conflict",
    "changed": "conflict",
    "unordered": "conflict",
    "incompatible": "conflict",
}

FINAL_VERDICTS: Final[frozenset[Verdict]] = frozenset(
    {"expired", "deleted", "missing", "changed", "unordered", "incompatible"}
)
"""The verdicts that leave a key as it is, without consulting its coordinator."""

_DEFAULT_VERDICTS: Final[dict[str, Verdict]] = {"restored": "updated", "kept": "newer"}


def verdict_of_update(expected: Verdict, result: Outcome | Verdict) -> Verdict:
    """The verdict for a key whose coordinator has repeated the decision, and returned `result`."""
    if OUTCOMES[expected] == result:
        return expected
    return _DEFAULT_VERDICTS.get(result, result)  # type: ignore[arg-type]
