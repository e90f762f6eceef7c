"""Bugs in the stored hash trees, which show only after a crash."""

from dynamo.storage.tree_journal import TreeJournal
from tests.planted.replacing import replaced


def snapshots_leave_out_the_index():
    """A checkpoint stores the trees and trims the journal, but not the entries of the index."""
    return replaced(TreeJournal, "storage_keys_in_partition", lambda _: lambda *_: [])


def replay_drops_the_first_row():
    """A start takes the first row that a snapshot lacks for its last."""

    def wrong(right):
        def replay(journal, firsts):
            lacking = right(journal, firsts)
            return {partition: changes[1:] for partition, changes in lacking.items()}

        return replay

    return replaced(TreeJournal, "replay", wrong)


def replay_ignores_gaps():
    """A start trusts a snapshot although a later write was built on one that the disk refused."""

    def wrong(right):
        def replay(journal, firsts):
            valid_from, lacking = journal.valid_from, right(journal, firsts)
            journal.valid_from = valid_from
            return lacking

        return replay

    return replaced(TreeJournal, "replay", wrong)
