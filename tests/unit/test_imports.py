"""Import rules that the contracts in `.importlinter` do not cover."""

import re
from graphlib import TopologicalSorter
from pathlib import Path

import grimp
import pytest

TESTS = Path(__file__).parents[1]

# Parsing every file would take seconds, and the formatter keeps import statements regular.
TEST_MODULE_IMPORT = re.compile(
    r"^ *(?:from|import) (?:tests\b|\.)[^(#\n]*(?:\([^)]*)?\btest_\w+", re.MULTILINE
)


@pytest.mark.slow
def test_no_circular_imports():
    """Imports for type checking and imports inside functions count too."""
    graph = grimp.build_graph("dynamo", cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    assert "dynamo.node.context" in imports["dynamo.node.node"]
    TopologicalSorter(imports).prepare()  # its error names the circle


def test_test_modules_are_never_imported():
    found = [
        f"{path.relative_to(TESTS)}: {statement}"
        for path in sorted(TESTS.rglob("*.py"))
        for statement in TEST_MODULE_IMPORT.findall(path.read_text(encoding="utf-8"))
    ]
    assert not found, "move the shared code to a module whose name does not start with test_"


@pytest.mark.parametrize(
    ("source", "is_forbidden"),
    [
        ("from tests.unit.test_cli import run", True),
        ("from tests.unit import (\n    helpers,\n    test_cli,\n)", True),
        ("def load():\n    import tests.unit.test_cli as cli", True),
        ("from .test_cli import run", True),
        ("from aiohttp.test_utils import TestServer", False),
        ("from tests.support import (\n    processes,\n)\ndef test_start(): ...", False),
    ],
)
def test_every_form_of_a_test_module_import_is_detected(source, is_forbidden):
    assert bool(TEST_MODULE_IMPORT.search(source)) == is_forbidden
