"""The manual's FastAPI service works, passes its unit tests, and is understood by type checkers."""

import json
import os
import re
import shutil
import subprocess
import sys

import pytest

from tests.applications.running import ROOT, pytest_in

MANUAL = (ROOT / "docs/http/python.md").read_text()

# Each checker must report an error on exactly the lines that are marked as rejected.
USAGE = """
import json
from dataclasses import dataclass
from typing import assert_type

from orders import Order

from dynamo import JSON, TEXT, Client, Codec, Found, SyncBucketClient, SyncClient, Value
from dynamo import QuorumErorr as QuorumErorr  # rejected


@dataclass
class Line:
    price: int


async def use_async(client: Client) -> None:
    orders = client.bucket("b", codec=Order)
    assert_type((await orders.get("k")).value, Order | None)
    assert_type((await client.bucket("b").get("k")).value, Value | None)
    await orders.put("k", Line(1))  # rejected


def use_blocking(client: SyncClient) -> None:
    lines = client.bucket("b", codec=Line, resolve=lambda siblings: siblings[0])
    assert_type(lines, SyncBucketClient[Line])
    assert_type(lines.get_many(["k"]), list[Found[Line]])
    assert_type(lines.update("k", lambda old: old and Line(old.price + 1)), Line | None)
    assert_type(lines.get_or_load("k", lambda: Line(1)), Line)
    assert_type(lines.delete("k"), bool)
    assert_type(lines.counter("k").increment(), int)
    assert_type(lines.set("k").get().value, frozenset[str])
    assert_type(client.bucket("b", codec=TEXT).get("k").value, str | None)
    assert_type(client.bucket("b").get("k").value, Value | None)
    client.bucket("b", codec=JSON).put("k", [1])
    client.bucket("b", codec=Codec(json.dumps, json.loads)).put("k", [1])
    client.ensure_bucket_type("t", {"consistent": True})
    lines.put("k", Order(item="tea"))  # rejected
    lines.put_many({"k": 1})  # rejected
    lines.get("k", quorum=1)  # rejected
"""
REJECTED = {
    ("usage.py", number)
    for number, line in enumerate(USAGE.splitlines(), 1)
    if line.endswith("# rejected")
}


@pytest.fixture
def project(tmp_path):
    shutil.copy(ROOT / "docs/examples/fastapi_orders/orders.py", tmp_path)
    tests = re.search(r"as\s`test_orders.py`.*?```python\n(.*?)```", MANUAL, re.S)[1]
    (tmp_path / "test_orders.py").write_text(tests)
    (tmp_path / "usage.py").write_text(USAGE)
    return tmp_path


def check(project, *command, **variables):
    """Run a checker, and return its output with the file and line of each error."""
    done = subprocess.run(
        [sys.executable, "-m", *command, "orders.py", "usage.py"],
        cwd=project,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        timeout=280,
    )
    errors = re.findall(r"(\w+\.py):(\d+)(?::\d+ -|:) error", done.stdout)
    return done.stdout + done.stderr, {(name, int(line)) for name, line in errors}


def test_unit_tests_in_the_manual_pass(project):
    output = pytest_in(project, "-pno:cacheprovider")
    assert "2 passed" in output, output


@pytest.mark.costly(
    "applications/test_fastapi_service.py", "test_strict_pyright_rejects_only_the_wrong_lines"
)
def test_strict_mypy_rejects_only_the_wrong_lines(project):
    cache = ROOT / ".mypy_cache/applications"
    output, errors = check(project, "mypy", "--strict", f"--cache-dir={cache}")
    assert errors == REJECTED, output


def test_strict_pyright_rejects_only_the_wrong_lines(project):
    assert shutil.which("node"), "pyright requires Node.js"
    (project / "pyrightconfig.json").write_text(json.dumps({"typeCheckingMode": "strict"}))
    output, errors = check(
        project, "pyright", "--pythonpath", sys.executable, PYRIGHT_PYTHON_IGNORE_WARNINGS="1"
    )
    assert errors == REJECTED, output
