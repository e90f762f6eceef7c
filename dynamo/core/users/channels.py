"""Grants on channels.

Channels belong to no database. So in a grant on the bucket type `redis`, the bucket field holds a
channel name, or a prefix followed by `*`.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from dynamo.core.users.permissions import OF_CHANNELS, Grant, Permission


class ChannelGrants(NamedTuple):
    """The channels that a user may use.

    Attributes:
        entries: each a permission and a channel or prefix, such as "dynamo.publish chat:*". The
            operation that runs a Lua script carries them in its field `granted`.
    """

    entries: tuple[str, ...]

    @classmethod
    def from_grants(cls, grants: Iterable[Grant]) -> "ChannelGrants":
        """The channel grants among a user's grants."""
        own = (grant for grant in grants if grant.permission in OF_CHANNELS)
        return cls(tuple(f"{grant.permission} {grant.bucket or '*'}" for grant in own))

    def allows_channel(
        self, permission: Permission, name: bytes, *, is_prefix: bool = False
    ) -> bool:
        """Whether the grants cover a channel, or with `is_prefix` all that begin with `name`."""
        asked = b"%b %b" % (permission.encode(), name)
        return any(
            asked.startswith(entry[:-1]) if entry[-1:] == b"*" else asked == entry and not is_prefix
            for entry in map(str.encode, self.entries)
        )

    def may_see_subscribers(self, channel: bytes) -> bool:
        """Whether the user may know who has subscribed to a channel."""
        return self == ALL_CHANNELS or any(
            self.allows_channel(permission, channel) for permission in OF_CHANNELS
        )


ALL_CHANNELS: Final = ChannelGrants.from_grants(map(Grant, OF_CHANNELS))
NO_CHANNELS: Final = ChannelGrants(())
