"""The optional packages that only the lab needs (the distribution's `chaos` extra)."""

from importlib.util import find_spec
from typing import Final

EXTRA_MODULES: Final = {
    "jinja2": "jinja2",
    "matplotlib": "matplotlib",
    "numpy": "numpy",
    "redis": "redis",
}
"""The import name of each package in the extra."""


def missing_packages() -> list[str]:
    """The packages of the extra `chaos` that are not installed."""
    return [package for package, module in EXTRA_MODULES.items() if find_spec(module) is None]


def has_redis() -> bool:
    """Whether redis-py is installed, which the lab's Redis clients need."""
    return "redis" not in missing_packages()
