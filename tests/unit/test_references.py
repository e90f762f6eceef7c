"""The reference pages match the code."""

import json
import re
from collections import Counter

import click
import pytest

import dynamo
from tests.manual.python_source import Docstring, parse_docstring
from tests.manual.references import DOCS, PAGES, command_contexts, commands_page


@pytest.mark.parametrize("name", PAGES)
def test_generated_reference_is_up_to_date(name):
    assert (DOCS / name).read_text() == PAGES[name](), "run: python -m tests.manual.references"


def test_troubleshooting_messages_exist_in_source():
    source = "".join(file.read_text() for file in (DOCS.parent / "dynamo").rglob("*.py"))
    source = re.sub(r'"\n\s*f?"', "", source)  # joins the lines of a long string
    messages = re.findall(
        r"^\| `([^`]+)` \|", (DOCS / "operate/troubleshooting.md").read_text(), re.M
    )
    assert messages
    parts = [part.strip() for message in messages for part in message.split("…")]
    assert [part for part in parts if part not in source] == []


def test_help_does_not_truncate_command_summaries_at_80_columns():
    truncated = []
    for context in command_contexts():
        parent = context.parent
        formatter = click.HelpFormatter(width=78)  # click leaves a margin of two columns
        parent.command.format_commands(parent, formatter)
        truncated += re.findall(rf"^  {context.info_name} .*\.\.\.$", formatter.getvalue(), re.M)
    assert truncated == []


def test_cli_reference_lists_every_option():
    page = commands_page()
    for context in command_contexts():
        for option in context.command.params:
            if isinstance(option, click.Option) and not option.hidden:
                assert max(option.opts, key=len) in page, (context.command_path, option.opts)


def test_http_reference_lists_every_request():
    page = (DOCS / "reference/http-api.md").read_text()
    paths = json.loads((DOCS / "reference/openapi.json").read_text())["paths"]
    requests = {f"{method.upper()} {path}" for path in paths for method in paths[path]}
    # A request is in the code block of an entry, or in a table of reports.
    listed = set(re.findall(r"^(?:\| `)?([A-Z]+ /[^`\s]*)", page, re.M))
    assert listed == {request for request in requests if not request.startswith("HEAD ")}


def test_python_reference_documents_every_exported_name():
    page = (DOCS / "reference/python-api.md").read_text()
    # A name has a heading, is in the list of type aliases, or is in the table of blocking classes.
    documented = re.findall(r"^(?:### `(?=\w+`)|\* `(?=\w+ = )|\| .* \| `)(\w+)", page, re.M)
    assert set(dynamo.__all__) - set(documented) == set()


def test_python_reference_headings_have_unique_anchors():
    headings = re.findall(r"^#+ (.*)", (DOCS / "reference/python-api.md").read_text(), re.M)
    anchors = Counter(re.sub(r"[^\w ]", "", heading.lower()) for heading in headings)
    assert [anchor for anchor, count in anchors.items() if count > 1] == []


def test_parse_docstring_joins_wrapped_lines_and_separates_items():
    text = """Store a value.

    Args:
        key: The key, for
            example: `a`.
        **options: The quorum.

    Returns:
        True if the value
        was stored.

    A closing
    paragraph.
    """
    assert parse_docstring(text) == Docstring(
        ["Store a value.", "A closing paragraph."],
        {
            "Args": ["key: The key, for example: `a`.", "**options: The quorum."],
            "Returns": ["True if the value was stored."],
        },
    )
