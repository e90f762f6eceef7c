"""The packages that the lab needs and the store does not: the extra `chaos` of the distribution."""

from importlib.util import find_spec
from typing import Final

EXTRA_MODULES: Final = {
    "jinja2": "jinja2",
    "matplotlib": "matplotlib",
    "numpy": "numpy",
    "redis": "redis",
}
"""Package, and what is imported of it."""


def missing_packages() -> list[str]:
    """Which of them are not installed."""
    return [package for package, module in EXTRA_MODULES.items() if find_spec(module) is None]


def has_redis() -> bool:
    """Whether redis-py is installed, which the lab's Redis clients need."""
    return "redis" not in missing_packages()
