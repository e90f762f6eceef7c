"""Retakes the lab's table in the README, and its charts in the manual.

    python -m tests.manual.lab_results [NAME ...]

Without names, it retakes everything, which takes about 15 minutes and needs an idle machine. A run
that does not pass replaces nothing. The runs are kept in `chaos-runs/manual/`.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

from chaos.experiments.file_format import TEMPLATE

ROOT = Path(__file__).parents[2]
RUN_S_MAX = 1800

RESULTS = {
    "readme": ("run cap", None),
    "own-experiment": ("run mine.toml --simulated", "cap-map.png"),
    "after-healing": ("run after-healing --simulated", "after-healing.png"),
    "sla": ("run sla", "sla.png"),
    "cap-map": ("matrix --fault split --rounds 10", "cap-map.png"),
}
"""By the name of each result, its `dynamo chaos` command and the chart to copy from the run."""


def replace_readme_table(output: str) -> None:
    """Replace the README's output of `cap`, which omits the notes below the table."""
    result = output[output.index("✔ PASS") : output.index("Measured for")]
    shown = "".join(f"{line.rstrip()}\n" for line in result.splitlines())
    readme = ROOT / "README.md"
    old = re.compile(r"^✔ PASS What a partition costs.*?(?=^\.\.\.$)", re.M | re.S)
    text, count = old.subn(lambda _: shown, readme.read_text())
    assert count == 1, "the README must show the output of `cap` once"
    readme.write_text(text)


def retake(name: str, directory: Path) -> bool:
    """Run one command in an empty directory, and publish its result if it passes."""
    command, chart = RESULTS[name]
    (directory / "mine.toml").write_text(TEMPLATE)
    done = subprocess.run(
        [sys.executable, "-m", "chaos", *command.split(), "--seed=1", "--out=."],
        cwd=directory,
        env={**os.environ, "COLUMNS": "100", "PYTHONPATH": str(ROOT)},
        stdout=subprocess.PIPE,
        text=True,
        timeout=RUN_S_MAX,
        check=False,
    )
    sys.stdout.write(done.stdout)
    if done.returncode:
        return False
    if chart is None:
        if re.search(r"(under|not in) [\d.]+ s|not known|too busy|usual load", done.stdout):
            return False  # the machine was too busy to time the convergence
        replace_readme_table(done.stdout)
    else:
        [path] = directory.glob(f"*/charts/{chart}")
        shutil.copy(path, ROOT / f"docs/images/{name}.png")
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(RESULTS))
    names = parser.parse_args().names or list(RESULTS)
    if unknown := set(names) - RESULTS.keys():
        parser.error(f"unknown name {unknown.pop()!r}; choose from {', '.join(RESULTS)}")
    failed = []
    for name in names:
        directory = ROOT / "chaos-runs/manual" / f"{time.strftime('%Y%m%d-%H%M%S')}-{name}"
        directory.mkdir(parents=True)
        if not retake(name, directory):
            failed.append(name)
    if failed:
        sys.exit(f"Not replaced, because their runs failed or were imprecise: {' '.join(failed)}")


if __name__ == "__main__":
    main()
