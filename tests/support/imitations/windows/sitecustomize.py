"""Python runs this at startup if this folder is on PYTHONPATH."""

from tests.support.imitations.systems import imitate_windows

imitate_windows()
