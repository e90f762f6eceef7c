"""A write that has waited for a read of its key starts only if its client may still be there."""

import math
from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from dynamo.api.fairness.waits import (
    is_overwrite_wanted_after_read,
    require_write_is_wanted_after_read,
)
from dynamo.errors import Overloaded


@pytest.mark.parametrize(
    ("read_s", "has_input_ended", "is_rejected"),
    [(0.5, True, False), (5.0, False, False), (5.0, True, True)],
)
async def test_write_is_rejected_after_a_long_read_if_its_client_has_left(
    read_s, has_input_ended, is_rejected
):
    client = Mock(
        transport=Mock(is_closing=lambda: False, is_reading=lambda: True),
        descriptor=-1,
        input_ended_s=0.0 if has_input_ended else math.inf,
        has_closed_at_once=False,
        is_body_arriving=lambda: False,
        resumed_reading_s=-math.inf,
        check_write=None,
        wait=None,
    )
    assert is_overwrite_wanted_after_read(client, read_s) is not has_input_ended
    with pytest.raises(Overloaded, match="closed") if is_rejected else nullcontext():
        require_write_is_wanted_after_read(client, read_s)
