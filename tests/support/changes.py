"""Selects the tests of a change for `.ci/run changed`, using the table in CONTRIBUTING.md.

It imports only the standard library, because it runs before anything is installed.
"""

# ruff: noqa: T201

import argparse
import os
import re
import subprocess
import sys
from pathlib import Path, PurePosixPath
from typing import NamedTuple

ROOT = Path(__file__).parents[2]
TABLE_HEADER = "| Source | Tests in `tests/` |"


class SelectionError(Exception):
    """The table or the base of the comparison is unusable."""


class Row(NamedTuple):
    sources: list[str]
    tests: list[str]


def read_table(root: Path) -> list[Row]:
    _, header, rest = (root / "CONTRIBUTING.md").read_text("utf-8").partition(TABLE_HEADER)
    if not header:
        raise SelectionError(f"CONTRIBUTING.md has no table that starts with {TABLE_HEADER}")
    rows = []
    for line in rest.partition("\n\n")[0].splitlines()[2:]:
        cells = [re.findall(r"`([^`]+)`", cell) for cell in line.strip("| ").split("|")]
        if len(cells) != 2 or not all(cells):
            raise SelectionError(f"expected sources and tests in this row of the table: {line}")
        rows.append(Row(*cells))
    return rows


def matches(file: str, source: str) -> bool:
    """A source that ends with a slash includes its subfolders, whereas `*` stays in one folder."""
    if source.endswith("/"):
        return file.startswith(source)
    return PurePosixPath("/", file).match(f"/{source}")


def find_table_errors(root: Path) -> list[str]:
    """The source folders that the table omits, and the entries that no longer exist."""
    rows = read_table(root)
    sources = [source for row in rows for source in row.sources]
    patterns = sources + [f"tests/{test}" for row in rows for test in row.tests]
    errors = {f"{pattern} does not exist" for pattern in patterns if not any(root.glob(pattern))}
    for package in root.glob("*/__init__.py"):
        for module in package.parent.rglob("*.py"):
            file = module.relative_to(root)
            if not any(matches(file.as_posix(), source) for source in sources):
                errors.add(f"{file.parent.as_posix()}/ is missing")
    return sorted(errors)


def find_changed_files(root: Path, base: str) -> list[str]:
    """The files that have changed since the branch left `base`, whether committed or not."""

    def git(*arguments: str) -> str:
        result = subprocess.run(["git", *arguments], cwd=root, capture_output=True)
        if result.returncode != 0:
            reason = os.fsdecode(result.stderr).strip() or "there is no common ancestor"
            raise SelectionError(f"cannot compare with {base} ({reason}); choose another --base")
        return os.fsdecode(result.stdout)

    ancestor = git("merge-base", "--end-of-options", base, "HEAD").strip()
    tracked = git("diff", "--name-only", "--no-renames", "-z", ancestor, "--")
    untracked = git("ls-files", "--others", "--exclude-standard", "-z")
    return sorted(set((tracked + untracked).split("\0")) - {""})


def select_tests(root: Path, rows: list[Row], file: str) -> list[str]:
    """The test files and folders that a change to `file` selects."""
    selected = []
    for row in rows:
        if any(matches(file, source) for source in row.sources):
            for pattern in row.tests:
                selected += root.glob(f"tests/{pattern}")
    if matches(file, "tests/"):
        selected += _find_dependent_tests(root, root / file)
    return remove_nested([path.relative_to(root).as_posix() for path in selected if path.exists()])


def _find_dependent_tests(root: Path, path: Path) -> list[Path]:
    """A test selects itself, and a helper selects its folder and the tests that import it."""
    if path.match("test_*.py"):
        return [path]
    if path.suffix == ".md":
        return []
    tests = list(root.glob("tests/**/test_*.py"))
    folders = {folder for test in tests for folder in test.parents}
    nearest = next(folder for folder in path.parents if folder in folders)
    dependent = [] if nearest == root / "tests" else [nearest]
    if path.suffix == ".py":
        package = re.escape(".".join(path.parent.relative_to(root).parts))
        name = re.escape(path.stem)
        statement = re.compile(rf"(from|import) {package}(\.| import (\([^)]*|.*)\b){name}\b")
        dependent += [test for test in tests if statement.search(test.read_text("utf-8"))]
    return dependent


def remove_nested(paths: list[str]) -> list[str]:
    """Drop duplicates, and paths inside other paths, so that no test is selected twice."""
    folders = tuple(f"{path}/" for path in paths)
    return sorted({path for path in paths if not path.startswith(folders)})


def print_selection(root: Path, base: str) -> None:
    """Print the paths to standard output, and the reasons to standard error."""
    rows = read_table(root)
    files = find_changed_files(root, base)
    files_by_tests: dict[tuple[str, ...], list[str]] = {}
    for file in files:
        files_by_tests.setdefault(tuple(select_tests(root, rows, file)), []).append(file)
    print(f"Files changed since {base}: {len(files)}", file=sys.stderr)
    for tests, causes in files_by_tests.items():
        print("", *causes, sep="\n", file=sys.stderr)
        for test in tests or ["only the static checks and the README's tests"]:
            print(f"  -> {test}", file=sys.stderr)
    for path in remove_nested([test for tests in files_by_tests for test in tests]):
        print(path)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.support.changes", description=__doc__)
    parser.add_argument("--base", default="main", help="the branch or commit to compare with")
    parser.add_argument("--check", action="store_true", help="only check that the table is current")
    options = parser.parse_args()
    try:
        if not options.check:
            print_selection(ROOT, options.base)
        elif errors := find_table_errors(ROOT):
            heading = 'Update the table under "Check a change" in CONTRIBUTING.md:'
            sys.exit("\n  ".join([heading, *errors]))
    except SelectionError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
