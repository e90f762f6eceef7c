"""The summary that `dynamo import` prints: the entries stored, skipped and failed."""

from collections import Counter
from collections.abc import Iterator
from typing import Final

from dynamo.commands.printing import as_one_line
from dynamo.core.reports.wording import pluralize
from dynamo.errors import DynamoError
from dynamo.features.dumps.commands.transfer.importer import Done, ImportOutcome
from dynamo.features.dumps.commands.transfer.records import ImportEntry
from dynamo.features.dumps.commands.transfer.repeats import FirstLines

_NAMED_MAX: Final = 5
_WRITTEN: Final = (ImportOutcome.NEW, ImportOutcome.REPLACED, ImportOutcome.RESOLVED)
_REPLACED_EARLIER: Final = "replaced an earlier record"
_REPEAT_EFFECTS: Final = {
    ImportOutcome.EQUAL: "had the stored value",
    ImportOutcome.KEPT: "could not be stored",
}


class ImportSummary:
    """Counts the outcomes of an import's entries, and describes them for the user.

    Attributes:
        total: entries so far.
        failed: those with an error.
    """

    def __init__(self, bucket_ttl_s: float, first_lines: FirstLines | None = None) -> None:
        """`bucket_ttl_s` is the bucket's default TTL, or 0. `first_lines` detects repeated keys."""
        self._first_lines = first_lines
        self._repeat_counts = Counter[str]()
        self._first_repeats: dict[str, list[str]] = {}
        self._bucket_ttl_s = bucket_ttl_s
        self._default_ttl_count = 0
        self.total = self.failed = 0
        self._counts = Counter[ImportOutcome]()
        self._with_siblings = 0
        self._first: dict[ImportOutcome, list[int | str]] = {
            outcome: [] for outcome in ImportOutcome
        }
        self._errors: list[str] = []

    @property
    def conflict_count(self) -> int:
        """The number of entries that were skipped because their keys have other values."""
        return self._counts[ImportOutcome.KEPT]

    @property
    def skipped_repeat_count(self) -> int:
        """The number of entries that were skipped because they repeat a key with another value."""
        return self._repeat_counts[_REPEAT_EFFECTS[ImportOutcome.KEPT]]

    def add(self, page: list[Done]) -> bool:
        """Count a page. Returns whether no entry has failed so far."""
        self.total += len(page)
        repeats: dict[bytes, int] = {}
        if self._first_lines:
            repeats = self._first_lines.find_repeats(
                entry for entry, outcome in page if outcome is not ImportOutcome.EXPIRED
            )
        for entry, outcome in page:
            if isinstance(outcome, DynamoError):
                self.failed += 1
                if self.failed <= _NAMED_MAX:
                    caveat = "" if outcome.definite else "; it may still have been stored"
                    if len(entry.siblings) > 1:
                        caveat = "; if only some of its siblings were stored, retry with --replace"
                    line = f"line {entry.line}, " if entry.line else ""
                    self._errors.append(f"{line}key {key_text(entry.key)}: {outcome}{caveat}")
                continue
            if entry.key in repeats:
                self._add_repeat(entry, outcome, repeats[entry.key])
                continue
            self._counts[outcome] += 1
            self._with_siblings += len(entry.siblings) > 1 and outcome in _WRITTEN
            if self._bucket_ttl_s and outcome in _WRITTEN:
                self._default_ttl_count += any(
                    sibling.expires_at_s is None
                    and sibling.ttl_s is None
                    and not sibling.value.deleted
                    for sibling in entry.siblings
                )
            if self._counts[outcome] <= _NAMED_MAX:
                self._first[outcome].append(entry.line or key_text(entry.key))
        return not self.failed

    def _add_repeat(self, entry: ImportEntry, outcome: ImportOutcome, first_line: int) -> None:
        effect = _REPEAT_EFFECTS.get(outcome, _REPLACED_EARLIER)
        self._repeat_counts[effect] += 1
        if self._repeat_counts[effect] <= _NAMED_MAX:
            where = f"{key_text(entry.key)} (lines {first_line} and {entry.line})"
            self._first_repeats.setdefault(effect, []).append(where)

    def lines(self) -> Iterator[str]:
        """The summary's lines: the number of keys imported, then those replaced, skipped, etc."""
        counts = self._counts
        yield f"imported {pluralize(sum(counts[outcome] for outcome in _WRITTEN), 'key')}"
        if replaced := counts[ImportOutcome.REPLACED] + counts[ImportOutcome.RESOLVED]:
            yield f"replaced the existing value of {pluralize(replaced, 'key')}"
        if resolved := counts[ImportOutcome.RESOLVED]:
            where = self._where(ImportOutcome.RESOLVED)
            yield f"{pluralize(resolved, 'key')} had siblings before being replaced: {where}"
        if self._with_siblings:
            keys_have = pluralize(self._with_siblings, "key has", "keys have")
            yield f"{keys_have} siblings, as in the file"
        if self._default_ttl_count:
            yield (
                f"applied the bucket's ttl_s of {self._bucket_ttl_s:g} to"
                f" {pluralize(self._default_ttl_count, 'key')} without an expiry; pass --ttl 0 to"
                " disable expiry for such keys"
            )
        if counts[ImportOutcome.EQUAL]:
            yield f"skipped {pluralize(counts[ImportOutcome.EQUAL], 'key')} with the same value"
        if counts[ImportOutcome.KEPT]:
            yield (
                f"skipped {pluralize(counts[ImportOutcome.KEPT], 'key')} with a different value"
                f" (pass --replace to overwrite): {self._where(ImportOutcome.KEPT)}"
            )
        if counts[ImportOutcome.EXPIRED]:
            where = self._where(ImportOutcome.EXPIRED)
            yield f"skipped {pluralize(counts[ImportOutcome.EXPIRED], 'expired key')}: {where}"
        for effect, named in self._first_repeats.items():
            count = self._repeat_counts[effect]
            listed = ", ".join(named) + (", ..." if count > len(named) else "")
            yield f"{pluralize(count, 'record')} with a repeated key {effect}: {listed}"

    def failure_message(self) -> str:
        """The error message for a failed import: how many keys failed, and the first errors."""
        stopped = (
            f"{pluralize(self.failed, 'key')} failed. Fix the errors and run the import again."
        )
        return "\n".join([stopped, *self._errors])

    def _where(self, outcome: ImportOutcome) -> str:
        first = self._first[outcome]
        count = self._counts[outcome]
        listed = ", ".join(map(str, first)) + (", ..." if count > len(first) else "")
        if isinstance(first[0], str):
            return listed
        return f"{'line' if count == 1 else 'lines'} {listed}"


def key_text(key: bytes) -> str:
    """A key as one short line of text, for a message."""
    return f"{as_one_line(key.decode(errors='surrogateescape')):.80}" or '""'
