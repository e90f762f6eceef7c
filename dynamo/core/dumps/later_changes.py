"""No restore undoes a change that follows its start.

A restore that would undelete, overwrite or roll back a key first compares the key's write times
with the cluster time at which it began. A later delete is recognized by its tombstone, so:

* Tombstones are not collected while a restore may bring missing keys back (`tombstone_hold.py`).
* A flush leaves no tombstones, so it stops such a restore.
* The same command after an interruption keeps the original start (`unfinished.py`).

A later write counts too, because it may have followed a delete, or have removed a member.

A delete or touch may also arrive after that comparison, without having seen the restored value. It
then applies to the value when both meet (`restore_entries.py`, and rule 2 in `roll_back.py`).
"""

from dynamo.core.encoding.codec import ledger_of, write_and_expiry_times
from dynamo.core.retries.ledger import touched_until_ms
from dynamo.core.versioning.siblings import Siblings


def is_changed_after(held: Siblings, before_ms: int | None) -> bool:
    """Whether a key was written, deleted or touched after `before_ms`. None means no limit."""
    return before_ms is not None and any(
        max(write_and_expiry_times(value)[0], touched_until_ms(ledger_of(value))) > before_ms
        for _, values in held.entries.values()
        for value in values
    )
