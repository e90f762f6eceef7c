"""Lists and counts what `dynamo restore` does with each key, and advises on the next step."""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

import click

from dynamo.commands.printing import as_one_line
from dynamo.commands.progress import ProgressLine
from dynamo.core.dumps.verdicts import OUTCOMES, Verdict
from dynamo.core.ids import decode_key
from dynamo.core.reports.wording import pluralize
from dynamo.terminal.options import current_command_with_option

_SKIPPED: Final[dict[Verdict, str]] = {
    "conflict": "conflict",
    "changed": "not restored (written or deleted after the restore began)",
    "unordered": "not rolled back (a data type that merges concurrent updates)",
    "incompatible": "not rolled back (the bucket or the key holds another kind of value)",
}
_PLANNED: Final[dict[Verdict, str]] = {
    "created": "would create",
    "undeleted": "would undelete",
    "updated": "would update",
    "replaced": "would overwrite",
    "rolled_back": "would roll back",
    "undecided": "may change or conflict (large collections are not compared)",
    "deleted": "would not restore (deleted after the dump)",
    "missing": "would not restore (missing from this cluster)",
}

_COUNTED: Final[dict[tuple[Verdict, ...], tuple[str, str]]] = {
    ("identical",): ("key is identical", "keys are identical"),
    ("newer", "recreated"): (
        "key has a newer value; pass --roll-back to replace it",
        "keys have newer values; pass --roll-back to replace them",
    ),
    ("expired",): ("key has expired since the dump", "keys have expired since the dump"),
    ("deleted",): (
        "key was deleted after the dump; pass {undelete} to restore it",
        "keys were deleted after the dump; pass {undelete} to restore them",
    ),
    ("undecided",): ("key may change or conflict", "keys may change or conflict"),
}


class KeysLeftOut(click.ClickException):
    """Ends a restore that has left keys for the operator to decide on."""

    exit_code = 3


class RestoreReport:
    """The results of one restore.

    Attributes:
        counts: the number of keys with each verdict.
        repeat_options: what a repeated command needs to keep the writes made since this one began.
    """

    def __init__(self, *, dry_run: bool, roll_back: bool) -> None:
        self.counts: Counter[Verdict] = Counter()
        self.repeat_options: list[str] = []
        self._dry_run = dry_run
        self._roll_back = roll_back
        self._labels = _SKIPPED | _PLANNED if dry_run else _SKIPPED
        if roll_back:
            changed = "not rolled back (written after the roll-back began)"
            self._labels = {**self._labels, "changed": changed}

    def add(self, keys: Iterable[bytes], verdicts: list[Verdict]) -> None:
        """Count the verdicts of the first keys, and print those that are listed."""
        self.counts.update(verdicts)
        lines = [
            f"{self._labels[verdict]}: {_name_of(key)}"
            for key, verdict in zip(keys, verdicts, strict=False)
            if verdict in self._labels
        ]
        if lines:
            ProgressLine.print_message("\n".join(lines), err=False)

    def finish(self) -> None:
        """Print the totals. Raises `KeysLeftOut` if the operator has to decide on some keys."""
        counts = self.counts
        written = sum(counts[verdict] for verdict in counts if OUTCOMES[verdict] == "restored")
        done, planned = (
            ("rolled back", "would roll back") if self._roll_back else ("restored", "would restore")
        )
        total = f"{planned if self._dry_run else done} {pluralize(written, 'key')}"
        ProgressLine.print_message(total, err=False)
        undelete = " ".join(["--undelete", *self.repeat_options])
        for verdicts, words in _COUNTED.items():
            if count := sum(counts[verdict] for verdict in verdicts):
                click.echo(pluralize(count, *words).format(undelete=undelete))
        if advice := list(self._advice()):
            raise KeysLeftOut("\n".join(advice))

    def _advice(self) -> Iterator[str]:
        counts = self.counts
        if counts["missing"]:
            yield (
                f"{self._keys_were('missing')} left out because this cluster no longer has"
                f" {'it' if counts['missing'] == 1 else 'them'}. Such keys were deleted, flushed,"
                " evicted or lost after the dump. To restore all deleted and missing keys, run:\n"
                f"  {current_command_with_option('--undelete', *self.repeat_options)}"
            )
        if counts["conflict"]:
            yield (
                f"{self._keys_were('conflict')} left unchanged because of conflicts. --replace"
                " overwrites every such key, even one that was written in this cluster since an"
                " earlier restore. Preview it with --dry-run, and choose keys with --bucket and"
                " --key. To overwrite all of them, run:\n"
                f"  {current_command_with_option('--replace')}"
            )
        if counts["changed"]:
            yield (
                f"{self._keys_were('changed')} left unchanged because of later writes or deletes."
                " To undo those too, stop their writers and run the command again, without"
                " --before. If a node's clock was ahead, pass a later time in --before."
            )
        if counts["unordered"] or counts["incompatible"]:
            yield (
                f"{self._keys_were('unordered', 'incompatible')} left unchanged because a roll-back"
                " could lose concurrent updates. Stop their writers, delete the keys, and restore"
                " them with --undelete and --key."
            )

    def _keys_were(self, *verdicts: Verdict) -> str:
        count = sum(self.counts[verdict] for verdict in verdicts)
        if self._dry_run:
            return f"{pluralize(count, 'key')} would be"
        return pluralize(count, "key was", "keys were")


def _name_of(key: bytes) -> str:
    return as_one_line(b"/".join(decode_key(key)).decode(errors="surrogateescape"))
