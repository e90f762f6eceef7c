"""What a watch says about itself, besides the states of its keys."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from dynamo.client.paths import Name


@dataclass(frozen=True, slots=True, kw_only=True)
class WatchStatus:
    """How current a watch is. `BucketClient.watch` passes it to `on_status` whenever it changes.

    Attributes:
        is_synced: The watch is connected, and has yielded the state of every key that it can read.
        unreachable: The nodes that the watch's node cannot reach. Writes on their side of a network
            partition appear once it has healed.
        is_reconnecting: The watch has lost its connection, and has not yet opened another one.
        error: Why the watch is reconnecting or cannot list its range, or None.
        key_errors: The keys that cannot be read at present, with the reasons. Their states follow
            after recovery.
    """

    is_synced: bool = False
    is_reconnecting: bool = False
    unreachable: tuple[str, ...] = ()
    error: str | None = None
    key_errors: Mapping[Name, str] = field(default_factory=dict)
