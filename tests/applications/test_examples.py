"""The examples of the search, in the README, the manual and `docs/examples`."""

import re
import shlex
import subprocess
import sys

import pytest

from tests.applications.running import ROOT, pytest_in
from tests.search import sized

MANUAL = (ROOT / "docs/learn/your-tests.md").read_text()
AMPLE = "--dynamo-budget=9000"
"""So that a slow machine leaves nothing out."""

SEEDS = sized(1, thorough=5)


def search_example(directory, *arguments, faults, plugins=()):
    """Search with the fault kinds that expose the example's bugs, or with all kinds if thorough."""
    if sized(True, thorough=False):
        plugins = [*plugins, "tests.applications.short_search"]
    options = ["-pno:cacheprovider", AMPLE]
    return pytest_in(directory, *arguments, *options, plugins=plugins, SEARCHED_FAULTS=faults)


@pytest.mark.costly("applications/test_examples.py", "test_manual_example_fails_and_its_fix_passes")
def test_shop_example_bugs_replay_in_another_process(tmp_path):
    options = ["-o", f"cache_dir={tmp_path}", AMPLE]
    output = pytest_in(ROOT, "docs/examples", "-k", "mistaken", *options, PYTHONHASHSEED="1")
    assert "3 failed" in output, output
    assert output.count("This run replays exactly") == 3

    command = shlex.split(re.findall(r"^    pytest (.*)", output, re.M)[0])
    replayed = pytest_in(ROOT, *command, *options, PYTHONHASHSEED="2")
    assert "1 failed" in replayed
    assert "The trace matches the original run." in replayed

    missed = pytest_in(ROOT, command[0], "--dynamo-replay=0: kill n1 at 999 for 1s", *options)
    assert "the replay passed; its faults affected 0 requests" in missed

    again = pytest_in(ROOT, command[0], *options)
    assert "as in the previous pytest session" in again


@pytest.mark.costly("applications/test_examples.py", "test_manual_example_fails_and_its_fix_passes")
def test_fixed_shop_example_passes():
    seeds = sized(2, thorough=100)
    options = ["-k", "fixed", f"--dynamo-seeds={seeds}"]
    output = search_example(ROOT, "docs/examples", *options, faults="split lose-replies")
    assert output.count("every single fault") == output.count(f"{seeds} seeds passed") == 3, output


@pytest.mark.timeout(1800)
@pytest.mark.costly("applications/test_examples.py", "test_manual_example_fails_and_its_fix_passes")
def test_complete_shop_passes_the_fault_search_and_recovers_from_crashes():
    selection = sized("not (declined or one_owner or every_change or tabs)", thorough="not tabs")
    arguments = ["docs/examples/fastapi_shop", "-k", selection, f"--dynamo-seeds={SEEDS}"]
    output = search_example(ROOT, *arguments, faults="lose-replies")
    assert re.search(rf"^{sized(12, thorough=15)} passed", output, re.M), output
    assert output.count("every single fault") == sized(1, thorough=4), output


@pytest.mark.thorough
@pytest.mark.timeout(3600)
def test_complete_shop_passes_the_fault_search_with_simultaneous_checkouts():
    options = ["-k", "tabs", f"--dynamo-seeds={SEEDS}", "-pno:cacheprovider", AMPLE]
    output = pytest_in(ROOT, "docs/examples/fastapi_shop", *options)
    assert re.search(r"^1 passed", output, re.M), output
    assert "every single fault" in output, output


def test_manual_example_fails_and_its_fix_passes(tmp_path):
    test, fix, *_ = re.findall(r"```python\n(.*?)```", MANUAL, re.S)
    (tmp_path / "test_cart.py").write_text(test)
    fixed = re.sub(r"async def add\(.*\n(    .*\n)+", fix, test)
    (tmp_path / "test_fixed.py").write_text(fixed)
    output = search_example(tmp_path, f"--dynamo-seeds={SEEDS}", faults="split")
    assert "1 failed, 1 passed" in output, output
    assert re.findall(r"async with dynamo_cluster.*", MANUAL)[0] in output


def test_manual_shows_the_toxiproxy_python_test_unchanged():
    _docstring, code = (ROOT / "tests/chaos/test_plain_toxiproxy.py").read_text().split("\n\n", 1)
    code = code.replace("pytestmark = pytest.mark.core\n\n", "")
    assert code in re.findall(r"```python\n(.*?)```", MANUAL, re.S)


def test_fault_search_fails_readme_example_with_a_network_partition(tmp_path):
    [test] = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), re.S)
    (tmp_path / "test_cart.py").write_text(test)
    output = pytest_in(tmp_path, AMPLE)
    assert re.search(r"--dynamo-replay='0: split", output), output


@pytest.mark.parametrize(
    ("folder", "fault"), [("flask_coupons", "split"), ("django_prices", "lose-request")]
)
@pytest.mark.costly("applications/test_examples.py", "test_manual_example_fails_and_its_fix_passes")
def test_framework_example_fails_until_fixed(folder, fault):
    arguments = [f"docs/examples/{folder}", f"--dynamo-seeds={SEEDS}", "-rA"]
    output = search_example(ROOT, *arguments, faults=fault, plugins=["pytest_django.plugin"])
    assert re.search(r"FAILED .*\[mistaken\]", output), output
    assert re.search(r"\[fixed\]: every single fault", output), output
    assert f"--dynamo-replay='0: {fault}" in output


@pytest.mark.parametrize(("variant", "status"), [("mistaken", 1), ("fixed", 0)])
@pytest.mark.costly(
    "applications/test_search_command.py", "test_exit_status_of_check_command_determines_result"
)
def test_javascript_example_fails_until_fixed(variant, status):
    [line] = re.findall(r"^dynamo chaos search .*", MANUAL, re.M)
    words = shlex.split(line.replace("mistaken", variant))
    options = [f"--pairs={sized(1, thorough=5)}", f"--seeds={SEEDS}", "--budget=9000"]
    if variant == "fixed":
        options += sized(["--fault=lose-replies"], thorough=[])
    done = subprocess.run(
        [sys.executable, "-m", *words[:3], *options, *words[3:]],
        cwd=ROOT / "docs/examples/javascript_orders",
        capture_output=True,
        text=True,
    )
    assert done.returncode == status, done.stdout + done.stderr
    assert ("every single fault", "lose-replies n1 at 1")[status] in done.stdout
