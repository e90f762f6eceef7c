"""Keeps the excerpts, examples and names in "Reading the code" consistent with the source."""

import ast
import re
from pathlib import Path
from textwrap import dedent

import pytest

from dynamo.core.cluster.preference_list import Slot
from dynamo.core.encoding.codec import clock_of, encode_siblings
from dynamo.core.ids import ACTOR_BYTES
from dynamo.core.quorums.quorum import ReadQuorum
from dynamo.core.versioning.siblings import EMPTY
from dynamo.rpc.messages.replicas import CopyReply
from tests.unit.node.replicas import N2, N5, Replicas, route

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


def table_rows(first_heading):
    table = TEXT.split(f"\n| {first_heading} |")[1].split("\n\n")[0]
    rows = [[cell.strip(" `") for cell in row.split("|")[1:-1]] for row in table.splitlines()[2:]]
    assert rows
    return rows


def test_functions_named_with_a_file_are_defined_in_that_file():
    in_prose = re.findall(r"`([\w.]+)`\sin\s(\[\S+\.py\]\(\S+?\))", TEXT)
    in_table = [(name, link) for _, name, link in table_rows("To change")]
    for name, link in in_prose + in_table:
        label, path = re.fullmatch(r"\[(\S+)\]\((\S+)\)", link).groups()
        assert path.endswith(f"/{label}")
        assert source_lines(PAGE.parent / path, name)[0].split()[0] in ("def", "async")


def actor_of(node):
    return node.encode().ljust(ACTOR_BYTES)


def node_of(actor):
    return actor.decode().strip()


def format_state(state):
    entries = [
        f"{node_of(actor)}: ({counter}, [{b', '.join(values).decode()}])"
        for actor, (counter, values) in state.entries.items()
    ]
    return "{" + ", ".join(entries) + "}"


def test_worked_example_shows_the_states_and_dots_of_real_writes():
    states = [EMPTY]
    for minted_count, (value, context, shown) in enumerate(table_rows("Value")):
        seen = {actor_of(node): int(count) for node, count in re.findall(r"(\w+): (\d+)", context)}
        states.append(states[-1].write(actor_of("n2"), value.encode(), seen, minted_count))
        assert format_state(states[-1]) == shown
    dots = [
        f"`{value.decode()}` is `{node_of(dot.actor)}:{dot.counter}`"
        for dot, value in states[2].dots()
    ]
    assert f"in the second row, {' and '.join(dots)}." in TEXT


async def test_read_of_the_cart_fetches_from_n5_and_returns_the_context_shown():
    milk = EMPTY.write(actor_of("n2"), b"milk", {}, 0)
    tea = EMPTY.write(actor_of("n5"), b"tea", {}, 0)
    assert f"`{format_state(milk)}` and `{format_state(tea)}`" in TEXT

    replicas = Replicas()
    way = route((Slot(N2), Slot(N5)))
    read = replicas.read(replicas.context(N2), b"cart", way, ReadQuorum(n=3, r=2))
    read.start(0.0)
    replicas.answer(N2, CopyReply(encode_siblings(milk)))
    replicas.answer(N5, CopyReply(clock_of(encode_siblings(tea))))
    assert replicas.names() == [N5]

    replicas.answer(N5, CopyReply(encode_siblings(tea)))
    merged = await read.done
    assert [value for _, value in merged.dots()] == [b"milk", b"tea"]
    context = ", ".join(f"{node_of(actor)}: {count}" for actor, count in merged.context().items())
    assert f"with the context `{{{context}}}`" in TEXT
    resolved = merged.write(actor_of("n2"), b"milk,tea", merged.context(), 1)
    assert [value for _, value in resolved.dots()] == [b"milk,tea"]
