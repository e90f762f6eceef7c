"""Checks that client programs and commands behave as they did with earlier releases.

Exits with 1 if corrections.py does not explain a difference, or lists one that does not occur.
"""

import argparse
import functools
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
from tests.compatibility.recording import NODES, SUITES, record
from tests.compatibility.versions import git, read_sample
from tests.support.processes import free_base_port
from tests.support.releases import RELEASES

OLDEST = "0.6.0"
VERSIONS = list(RELEASES)[list(RELEASES).index(OLDEST) :]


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
        print(f"  round   {difference.step.partition(' #')[2]}")
        for label, outcome in (("before", difference.before), ("after", difference.after)):
            warning = " (with a warning)" if outcome.has_warned else ""
            print(f"  {label:6}  {outcome.result}{warning}")


def record_pair(run, suite, release, candidate, seed):
    """The outcomes of a suite with a release and with the candidate.

    Commands must behave alike whether an operator keeps the release's sample or adopts the new one.
    """
    if suite != "commands":
        return run(suite, release, seed), run(suite, candidate, seed)
    before = {}
    after = {}
    for name, origin in (("the release's sample", release), ("the candidate's sample", candidate)):
        before |= in_round(name, run(suite, release, read_sample(release)))
        after |= in_round(name, run(suite, candidate, read_sample(origin)))
    return before, after


def in_round(name, outcomes):
    return {f"{step} #{name}": outcome for step, outcome in outcomes.items()}


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.compatibility", description=__doc__)
    parser.add_argument("--candidate", type=commit, help="a commit; by default, the working tree")
    parser.add_argument("--seed", type=int, default=0, help="determines the programs' inputs")
    parser.add_argument("--cache", type=Path, help="a directory that keeps the outcomes of commits")
    parser.add_argument("--base-port", type=int, help=f"the first of {2 * NODES} ports to use")
    parser.add_argument("--suite", choices=SUITES, action="append", help="by default, all of them")
    parser.add_argument(
        "--release", choices=VERSIONS, action="append", help="by default, all of them"
    )
    options = parser.parse_args()
    base_port = options.base_port or free_base_port(2 * NODES)

    @functools.cache
    def run(suite, revision, given):
        outcomes = record(suite, revision, given, base_port, options.cache)
        print(
            f"{suite} of {revision or 'the working tree'}: {len(outcomes)} outcomes",
            file=sys.stderr,
        )
        return outcomes

    versions = options.release or VERSIONS
    differences = []
    steps = set()
    for suite in options.suite or SUITES:
        for version in versions:
            release = commit(RELEASES[version].commit)
            before, after = record_pair(run, suite, release, options.candidate, options.seed)
            differences += find_differences({version: before}, after)
            steps.update(map(without_round, before))
    unexplained = find_unexplained(differences, CORRECTIONS)
    stale = find_stale(differences, CORRECTIONS)
    stale = [(release, step) for release, step in stale if release in versions]
    if options.suite:
        stale = [(release, step) for release, step in stale if step in steps]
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
