"""No module imports itself through others, not even for types or inside a function."""

from graphlib import TopologicalSorter

import grimp
import pytest


@pytest.mark.slow
def test_no_imports_run_in_a_circle():
    graph = grimp.build_graph("dynamo", cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    assert "dynamo.node.context" in imports["dynamo.node.node"]
    TopologicalSorter(imports).prepare()  # its error names the circle
