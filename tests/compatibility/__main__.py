"""Checks that client programs behave as they did with earlier releases.

Exits with 1 if corrections.py does not explain a difference, or lists one that does not occur.
"""

import argparse
import subprocess
import sys
from pathlib import Path

from tests.compatibility.comparison import (
    find_differences,
    find_stale,
    find_unexplained,
    without_round,
)
from tests.compatibility.corrections import CORRECTIONS
from tests.compatibility.recording import NODES, git, record
from tests.support.processes import free_base_port
from tests.support.releases import RELEASES

OLDEST = "0.6.0"


def commit(name):
    try:
        return git("rev-parse", "--quiet", "--verify", f"{name}^{{commit}}")
    except subprocess.CalledProcessError:
        raise argparse.ArgumentTypeError(f"{name!r} is not a commit of this repository") from None


def print_first_rounds(differences):
    first = {}
    for difference in differences:
        first.setdefault((without_round(difference.step), difference.release), difference)
    for (step, release), difference in sorted(first.items()):
        print(f"DIFFERS from {release}: {step}")
        for label, outcome in (("before", difference.before), ("after", difference.after)):
            warning = " (with a warning)" if outcome.has_warned else ""
            print(f"  {label:6}  {outcome.result}{warning}")


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.compatibility", description=__doc__)
    parser.add_argument("--candidate", type=commit, help="a commit; by default, the working tree")
    parser.add_argument("--seed", type=int, default=0, help="determines the programs' inputs")
    parser.add_argument("--cache", type=Path, help="a directory that keeps the outcomes of commits")
    parser.add_argument("--base-port", type=int, help=f"the first of {2 * NODES} ports to use")
    options = parser.parse_args()
    base_port = options.base_port or free_base_port(2 * NODES)

    def run(name, revision):
        outcomes = record(revision, options.seed, base_port, options.cache)
        print(f"{name}: {len(outcomes)} outcomes", file=sys.stderr)
        return outcomes

    versions = list(RELEASES)
    earlier = {v: run(v, RELEASES[v].commit) for v in versions[versions.index(OLDEST) :]}
    differences = find_differences(earlier, run("candidate", options.candidate))
    unexplained = find_unexplained(differences, CORRECTIONS)
    stale = find_stale(differences, CORRECTIONS)
    print_first_rounds(unexplained)
    for release, step in stale:
        print(f"STALE correction of {release}: {step}")
    print(
        f"Seed {options.seed}: {len(differences)} differences, {len(unexplained)} unexplained;"
        f" {len(stale)} stale corrections"
    )
    return 1 if unexplained or stale else 0


if __name__ == "__main__":
    sys.exit(main())
