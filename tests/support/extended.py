"""Finds the tests that can behave differently under `--thorough`.

That option changes `tests.search`, the Hypothesis profile and the seed of the `random` module. A
test is affected if it refers to one of them, directly or through the top-level names of modules in
`tests/`. The analysis reads the source and ignores local scopes, so it may include too many tests.
"""

import ast
from collections import defaultdict

_ANY_NAME = "*"
"""Refers to every name in a module."""

_MODULE_BODY = "<module>"
"""Stands for the statements that can affect every name in their module."""


class ThoroughDependencies:
    """A graph of references between top-level names, each identified as `(module, name)`."""

    def __init__(self, root):
        self._root = root
        self._modules = {}
        self._unaffected = set()

    def affects_test(self, path, name, fixtures):
        """Whether `--thorough` can change the test function or class `name`, or its fixtures."""
        parts = path.relative_to(self._root).with_suffix("").parts
        module = ".".join(parts)
        # The top-level conftest.py implements the option, and has no fixtures.
        conftests = [".".join([*parts[:depth], "conftest"]) for depth in range(2, len(parts))]
        pending = [(owner, used) for owner in [module, *conftests] for used in [name, *fixtures]]
        visited = set()
        while pending:
            reference = pending.pop()
            if reference in visited or reference in self._unaffected:
                continue
            if _is_changed_by_thorough(*reference):
                return True
            visited.add(reference)
            pending.extend(self._references_from(*reference))
        self._unaffected |= visited
        return False

    def _references_from(self, module, name):
        names = self._load(module)
        if name == _ANY_NAME:
            return set().union(*names.values())
        if not names:  # a package, in which `name` may be a module
            return {(f"{module}.{name}", _ANY_NAME)}
        return names.get(name, set()) | names.get(_MODULE_BODY, set())

    def _load(self, module):
        if module not in self._modules:
            path = self._root / f"{module.replace('.', '/')}.py"
            source = path.read_bytes() if module.startswith("tests.") and path.exists() else b""
            self._modules[module] = _references_by_name(module, ast.parse(source))
        return self._modules[module]


def _is_changed_by_thorough(module, name):
    if module == "tests.search":
        return name != "GARBAGE_OBJECTS_MIN"
    if module == "random":
        return name.islower()  # the functions share one generator, but each `Random` has its own
    return module.partition(".")[0] == "hypothesis"


def _is_client_on_virtual_time(module, imported):
    """The client draws retry delays from `random`. On real time, they vary whatever the seed is."""
    is_virtual = module.startswith(("tests.unit.", "tests.simulation."))
    return is_virtual and (imported == "dynamo" or imported.startswith("dynamo.client"))


def _references_by_name(module, tree):
    references = defaultdict(set)
    for statement in tree.body:
        used = set()
        for node in ast.walk(statement):
            match node:
                case ast.Name(id=name) | ast.arg(arg=name):
                    used.add((module, name))
                case ast.Attribute(value=ast.Name(id="random"), attr=name):
                    used.add(("random", name))
                case ast.Call(func=ast.Attribute(attr="getfixturevalue")):
                    used.add((module, _ANY_NAME))
                case ast.Import():
                    for alias in node.names:
                        bound = alias.asname or alias.name.partition(".")[0]
                        references[bound].add((alias.name, _ANY_NAME))
                case ast.ImportFrom():
                    for alias in node.names:
                        references[alias.asname or alias.name].add((node.module, alias.name))
                        if _is_client_on_virtual_time(module, node.module):
                            references[alias.asname or alias.name].add(("random", "uniform"))
        for name in _names_defined_by(statement):
            is_hook = name == "pytestmark" or name.startswith("pytest_")
            references[_MODULE_BODY if is_hook else name] |= used
    return references


def _names_defined_by(statement):
    match statement:
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            return [statement.name]
        case ast.Assign(targets=[target]) | ast.AnnAssign(target=target):
            return [node.id for node in ast.walk(target) if isinstance(node, ast.Name)]
    return [_MODULE_BODY]
