"""`python -m chaos`."""

import sys

from chaos.host.packages import missing

if __name__ == "__main__":
    if names := missing():
        sys.stderr.write(
            f"Error: the lab needs packages that are not installed: {', '.join(names)}."
            " In the directory of the source: pip install -e '.[chaos]'\n"
        )
        raise SystemExit(2)

    from chaos.cli import main

    main(prog_name="python -m chaos")
