"""Replaces the standard streams that a process was started without."""

import os
import sys


def open_missing_streams() -> None:
    """Open the null device in place of closed streams.

    Otherwise the next opened files would get descriptors 0 to 2, and libraries would print into
    them.
    """
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # gets the lowest free number, which is this one
        if getattr(sys, name) is None:
            setattr(sys, name, open(number, "w" if number else "r", closefd=False))  # noqa: SIM115
