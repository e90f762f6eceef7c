"""Checks that nodes were restored from backups of a similar age (`core/cluster/backups.py`).

The node stops if its backup is much older than those of the other nodes. If it is only slightly
older, a rebalance may have finished in between, and the node then finds that it serves partitions
that it has not copied. Their former replicas still have them, so the node rebuilds its data from
all nodes.
"""

from collections.abc import Callable, Collection

from dynamo.core.cluster.backups import NAME, BackupInterval
from dynamo.core.cluster.placement import Placement
from dynamo.errors import StartupError
from dynamo.node.membership.cluster_view import GOSSIP_RECORDS_MAX, ClusterView
from dynamo.node.membership.gossip import Gossip
from dynamo.node.membership.rebuild import RebuildTracker
from dynamo.storage.disk.backup_file import BACKUP_FILE


class RestoredBackupCheck:
    """Compares this node's backup with those of its peers. Does nothing if it was not restored.

    Attributes:
        refusal: why this node must stop; "" if it may continue.
        is_accepted: whether its data may be compared with that of others.
    """

    def __init__(
        self,
        view: ClusterView,
        rebuild: RebuildTracker,
        gossip: Gossip,
        backup: BackupInterval | None,
        *,
        window_s: float,
        copied: Callable[[], Collection[int]],
    ) -> None:
        """`copied` returns the moving partitions that this process has finished copying."""
        self.refusal = ""
        self.is_accepted = backup is None
        self._view = view
        self._gossip = gossip
        self._rebuild = rebuild
        self._backup = backup
        self._window_s = window_s
        self._copied = copied
        self._placement: Placement | None = None

    def announce_backup(self) -> None:
        """Gossip which backup this node was restored from, and start the checks.

        Call it after the stored gossip records are loaded.
        """
        if self._backup is None:
            return
        view = self._view
        backup = self._backup
        self._placement = view.ring.placement
        # Register this callback first: a later one resets the list of copied partitions.
        view.on_placement.insert(0, self._check_copies)
        view.on_change.append(lambda _gossip_record: self._check_age(backup))
        view.merge_gossip_record(backup.to_gossip_record())
        self._check_age(backup)

    async def verify_backup_age(self) -> None:
        """Announce this node's backup, so that nodes with older ones stop before data is exchanged.

        Called once this node has received all gossip records.

        Raises:
            StartupError: its own backup is too old.
        """
        if self._backup is not None:
            await self._gossip.push(self._backup.to_gossip_record(), peers_max=GOSSIP_RECORDS_MAX)
        if self.refusal:
            raise StartupError(self.refusal)
        self.is_accepted = True

    def _check_age(self, backup: BackupInterval) -> None:
        newest = self._view.gossip_records.get(NAME)
        if (
            newest is not None
            and (behind_s := backup.gap_to_newest_backup_s(newest)) > self._window_s
        ):
            self.is_accepted = False
            self.refusal = (
                f"its backup is {behind_s:,.0f} s older than another node's backup (the limit is"
                f" {self._window_s:g} s), so keys could be missing and deleted keys could reappear."
                " Restart all nodes from unused backups that were started at the same time, or"
                " start this node with an empty data_dir. To use this backup anyway, delete its"
                f" {BACKUP_FILE}"
            )

    def _check_copies(self) -> None:
        """Rebuild from all nodes if the new placement assigns a partition that was never copied."""
        before = self._placement
        now = self._view.placement
        self._placement, copied = now, set(self._copied())
        if any(
            self._view.me in nodes and partition not in copied
            for partition, nodes in enumerate(now.replicas)
            if before is None or before.replicas[partition] != nodes
        ):
            self._rebuild.begin_after_missed_move()
