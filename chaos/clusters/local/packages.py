"""The packages that the lab needs and the store does not: the extra `chaos` of the distribution."""

from importlib.util import find_spec
from typing import Final

EXTRA_MODULES: Final = {
    "jinja2": "jinja2",
    "matplotlib": "matplotlib",
    "numpy": "numpy",
    "redis": "redis",
}
"""For each package of the extra, the name under which it is imported."""


def missing_packages() -> list[str]:
    """The packages of the extra `chaos` that are not installed."""
    return [package for package, module in EXTRA_MODULES.items() if find_spec(module) is None]


def has_redis() -> bool:
    """Whether redis-py is installed, which the lab's Redis clients need."""
    return "redis" not in missing_packages()
