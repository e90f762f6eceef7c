"""What a client must be told about the replicas that served its request."""

from typing import Final

from msgspec import Struct


class Replication(Struct, frozen=True, kw_only=True):
    """The ways in which a successful request fell short of normal replication.

    Attributes:
        is_from_stand_ins: no primary took part in its read or in its write, so the primaries may
            hold other values. A touch or conditional delete that finds no value reports this only
            for its read, because clients raise an error if no primary confirmed the absence.
        is_less_durable: fewer disks have stored its write than the built-in `dw` waits for.
    """

    is_from_stand_ins: bool = False
    is_less_durable: bool = False


NORMAL_REPLICATION: Final = Replication()
