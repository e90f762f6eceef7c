"""A command repeats only the advice for which it has options."""

import pytest

from dynamo.commands.remedies import with_available_remedies
from dynamo.errors import QuorumError
from dynamo.http.quorum_texts import quorum_explanation


@pytest.mark.parametrize(
    ("options", "kept"),
    [
        ([], []),
        (["w"], []),
        (["w", "pw"], ["w=1&pw=0&dw=1"]),
        (["sloppy_condition"], ["sloppy_condition=true"]),
    ],
)
def test_remedy_is_kept_only_if_the_command_has_all_its_options(options, kept):
    explanation = quorum_explanation(
        QuorumError("W", needed=2, got=1, definite=True),
        ["w", "pw", "dw", "sloppy_condition"],
        is_consistent=False,
        is_read=False,
        is_strict_condition=True,
        weaker={"w": 1, "pw": 0, "dw": 1},
    )
    text = with_available_remedies(explanation, options)
    assert [word for word in text.split() if "=" in word] == kept
    assert "retry when more nodes are reachable" in text
