"""The options of `dynamo region`."""

import pytest
from click.testing import CliRunner

from dynamo.commands.regions import region


@pytest.mark.parametrize("names", [("carts", ""), ("", "b")])
def test_an_empty_name_shares_nothing(names):
    words = ["share", "--type", names[0], "--bucket", names[1], "--among", "eu,us"]
    result = CliRunner().invoke(region, words)
    assert result.exit_code == 2
    assert "it is empty" in result.output
