"""Keeps the excerpts in "Reading the code" identical to the source."""

import ast
import re
from pathlib import Path
from textwrap import dedent

import pytest

PAGE = Path(__file__).parents[2] / "docs/learn/reading-the-code.md"
TEXT = PAGE.read_text()
EXCERPTS = re.findall(
    r"^From `(\S+)` in \[\S+\]\((\S+)\):\n\n```python\n(.*?)^```", TEXT, re.M | re.S
)


def source_lines(path, qualified_name):
    source = path.read_text()
    node = ast.parse(source)
    for name in qualified_name.split("."):
        (node,) = [child for child in node.body if getattr(child, "name", None) == name]
    return source.splitlines(keepends=True)[node.lineno - 1 : node.end_lineno]


@pytest.mark.parametrize(("name", "link", "excerpt"), EXCERPTS, ids=[name for name, *_ in EXCERPTS])
def test_excerpt_is_identical_to_the_end_of_its_function(name, link, excerpt):
    line_count = excerpt.count("\n")
    assert line_count <= 25
    assert excerpt == dedent("".join(source_lines(PAGE.parent / link, name)[-line_count:]))


def test_every_code_block_names_its_source():
    assert 2 * len(EXCERPTS) == TEXT.count("```") > 0


def test_methods_named_in_the_text_are_in_the_linked_files():
    methods = set()
    for link in set(re.findall(r"\]\((\S+\.py)\)", TEXT)):
        for node in ast.parse((PAGE.parent / link).read_text()).body:
            if isinstance(node, ast.ClassDef):
                methods.update(f"{node.name}.{getattr(child, 'name', '')}" for child in node.body)
    assert set(re.findall(r"`(_?[A-Z]\w+\.\w+)`", TEXT)) <= methods
