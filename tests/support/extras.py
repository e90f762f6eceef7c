"""Explains failures in an environment that has the `test-core` extra but lacks `test`."""

import re
import tomllib
from contextlib import contextmanager
from importlib import metadata

from tests.support.selection import TESTS


def missing_test_packages():
    project = tomllib.loads((TESTS.parent / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    missing = []
    for requirement in extras["test"] + extras["chaos"] + extras["redis"]:
        name = re.match(r"[\w.-]+", requirement)[0]
        if not any(metadata.distributions(name=name)):
            missing.append(name)
    return missing


def installation_hint():
    # The product must not be imported before the isolation plugin is configured.
    from dynamo.process.installation import install_command_for_extra

    command = install_command_for_extra("test")
    return f"Tests outside the default run may need the test extra. Install it with: {command}"


@contextmanager
def needs_test_extra():
    """Add the hint to a failed import in a `conftest.py`, after which pytest prints no summary."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise ModuleNotFoundError(f"{error}. {installation_hint()}", name=error.name) from None
