"""Runs a module of the lab in a child process."""

from pathlib import Path
from typing import Final

from dynamo.process.installation import dynamo_command

_LAUNCHER: Final = (
    "import runpy, sys; sys.path.insert(0, sys.argv.pop(1)); import chaos; del sys.path[0];"
    " runpy.run_module(sys.argv.pop(1), run_name='__main__', alter_sys=True)"
)


def module_command(module: str) -> tuple[str, ...]:
    """The command that runs a module of the lab, like `python -m`.

    It finds the lab even if the user's project has its own package `chaos` on PYTHONPATH.
    """
    return (*dynamo_command()[:-2], "-c", _LAUNCHER, str(Path(__file__).parents[3]), module)
