"""The lab's messages are complete."""

import re
from pathlib import Path

import chaos

STRAY_STRING = re.compile(r'\n\n *(f?"[^"\n]+")$(?=\n\n|\n\Z)', re.MULTILINE)


def test_no_message_continues_in_a_separate_statement():
    """Without parentheses, the second line of a message is a statement that has no effect."""
    files = Path(chaos.__file__).parent.rglob("*.py")
    assert not [(file, text) for file in files for text in STRAY_STRING.findall(file.read_text())]
