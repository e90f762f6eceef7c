"""What applications import from the package itself."""

import ast
import inspect
import subprocess
import sys
import typing

import pytest

import dynamo
from dynamo.client import errors
from dynamo.client.client import Client
from dynamo.core.values import Value


def test_package_exports_public_api():
    assert dynamo.Client is Client
    assert dynamo.Value is Value
    assert all(getattr(dynamo, name) for name in dynamo.__all__)


def test_type_checkers_and_the_interpreter_see_the_same_exports():
    nodes = ast.walk(ast.parse(inspect.getsource(dynamo)))
    imported = {
        name.name: node.module
        for node in nodes
        if isinstance(node, ast.ImportFrom) and node.module.startswith("dynamo.")
        for name in node.names
    }
    assert sorted(imported) == sorted(dynamo.__all__)
    assert set(imported) <= set(dir(dynamo))
    for name, module in imported.items():
        assert getattr(dynamo, name) is getattr(sys.modules[module], name)


def classes_in(annotation):
    if isinstance(annotation, type) and annotation.__module__.startswith("dynamo."):
        yield annotation
    parts = annotation if isinstance(annotation, list) else typing.get_args(annotation)
    for part in filter(None, [typing.get_origin(annotation), *parts]):
        yield from classes_in(part)


def test_every_class_in_a_public_signature_is_exported_and_every_method_documented():
    exported = [getattr(dynamo, name) for name in dynamo.__all__]
    used = errors.ClientError.__subclasses__()
    for cls in filter(inspect.isclass, exported):
        if cls.__module__.startswith("dynamo.client."):
            assert cls.__doc__
            used += [base for base in cls.__mro__ if issubclass(base, dynamo.DynamoError)]
            for name, method in inspect.getmembers(cls, inspect.isfunction):
                if not name.startswith("_"):
                    assert method.__doc__, (cls, name)
                    used += classes_in(list(method.__annotations__.values()))
    assert {cls for cls in used if cls not in exported} == set()


def test_unknown_name_raises_attribute_error():
    with pytest.raises(AttributeError, match="Klient"):
        _ = dynamo.Klient


@pytest.mark.slow
def test_import_does_not_load_aiohttp():
    script = "import dynamo, sys; sys.exit('aiohttp' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", script], check=False, timeout=60).returncode == 0


@pytest.mark.slow
def test_importing_the_clients_does_not_load_heavy_modules():
    libraries = {
        *("aiohttp.web", "click", "cryptography", "httptools", "lmdb", "lupa", "msgpack"),
        *("prometheus_client", "pydantic_core", "rich", "time_machine", "uvloop", "zstandard"),
    }
    server_code = {
        *("chaos", "dynamo.node", "dynamo.settings", "dynamo.core.encoding.codec"),
        *("dynamo.core.users.registry", "dynamo.core.versioning"),
    }
    script = "import sys; from dynamo import Client, SyncClient; print(*sys.modules)"
    loaded = set(subprocess.check_output([sys.executable, "-c", script], text=True).split())
    assert "dynamo.client.client" in loaded
    assert not loaded & (libraries | server_code)
