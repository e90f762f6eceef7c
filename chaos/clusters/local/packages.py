"""The optional packages that only the lab needs (the distribution's `chaos` extra)."""

from importlib.util import find_spec
from typing import Final

from chaos.errors import SettingError
from dynamo.process.installation import install_command_for_extra

EXTRA_MODULES: Final = {
    "matplotlib": "matplotlib",
    "numpy": "numpy",
    "redis": "redis",
}
"""The import name of each package in the extra."""

CHART_PACKAGES: Final = ("matplotlib", "numpy")


def missing_packages() -> list[str]:
    """The packages of the extra `chaos` that are not installed."""
    return [package for package, module in EXTRA_MODULES.items() if find_spec(module) is None]


def has_redis() -> bool:
    """Whether redis-py is installed, which the lab's Redis clients need."""
    return "redis" not in missing_packages()


def can_draw_charts() -> bool:
    """Whether the packages that draw the reports' charts are installed."""
    return set(CHART_PACKAGES).isdisjoint(missing_packages())


def require_packages(feature: str, *packages: str) -> None:
    """Raise `SettingError`, with the installation command, if one of the packages is missing."""
    if missing := [package for package in missing_packages() if package in packages]:
        raise SettingError(
            f"{feature} needs packages that are not installed ({', '.join(missing)}):"
            f" {install_command_for_extra('chaos')}"
        )
