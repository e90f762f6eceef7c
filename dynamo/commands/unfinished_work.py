"""What `--wait-s` remembers between polls, so that a node's silence does not end the wait.

A report says nothing about the work of a node that did not respond. Work that was seen earlier
therefore counts as unfinished until the node responds again or is removed. A node that is simply
down, and was never seen working, does not prolong the wait.
"""

from collections.abc import Collection, Mapping
from typing import Literal

import click

from dynamo.commands.printing import escape_unprintable
from dynamo.core.ids import NodeId

Work = Literal["rebuilding", "joining"]


class UnfinishedWork:
    """The work that each node was doing when it last responded.

    Attributes:
        silent_nodes: the nodes with unfinished work that are missing from the latest report.
    """

    def __init__(self) -> None:
        self.silent_nodes: set[NodeId] = set()
        self._work: dict[NodeId, Work] = {}

    @property
    def exists(self) -> bool:
        """Whether any node was working when it last responded."""
        return bool(self._work)

    def last_known(self, node: NodeId) -> Work | None:
        """The work that a node was doing when it last responded, if any."""
        return self._work.get(node)

    def record(self, responses: Mapping[NodeId, Work | None]) -> None:
        """Record a report, given the work, or None, of each node that responded."""
        latest = {**self._work, **responses}
        self._work = {node: work for node, work in latest.items() if work is not None}
        self.silent_nodes = self._work.keys() - responses.keys()

    def forget_removed_nodes(self, members: Collection[NodeId]) -> None:
        """Stop waiting for the silent nodes that are no longer among `members`."""
        for node in self.silent_nodes.difference(members):
            del self._work[node]
            self.silent_nodes.remove(node)

    def warn_of_silent_nodes(self) -> None:
        """Explain on standard error why a wait has failed although the report shows no work."""
        for node in sorted(self.silent_nodes):
            message = (
                f"{node} was still {self._work[node]} when it last responded; check that it is"
                " running and reachable, then wait again"
            )
            click.echo(escape_unprintable(message), err=True)
