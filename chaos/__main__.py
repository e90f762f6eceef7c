"""Starts the lab, as `dynamo chaos` or `python -m chaos`."""

import sys
from collections.abc import Sequence

from chaos.host.packages import missing


def run(arguments: Sequence[str], *, prog_name: str) -> None:
    """Run a command of the lab and exit, or say which packages it lacks."""
    if names := missing():
        sys.stderr.write(
            f"Error: the lab needs packages that are not installed: {', '.join(names)}."
            " In the directory of the source: pip install -e '.[chaos]', or the same extra with"
            " `pipx install --force` or `uv tool install`\n"
        )
        raise SystemExit(2)

    from chaos.cli import main

    main(arguments, prog_name=prog_name)


if __name__ == "__main__":
    run(sys.argv[1:], prog_name="python -m chaos")
