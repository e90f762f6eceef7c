"""Selects the tests of a change for `.ci/run changed`, by the names of the changed files.

It imports only the standard library, because it runs before anything is installed.
"""

# ruff: noqa: T201

import argparse
import os
import re
import subprocess
import sys
from pathlib import Path, PurePosixPath

ROOT = Path(__file__).parents[2]

PROJECT_TESTS = "tests/unit/test_*.py"
"""They check the project as a whole, such as its imports and reference pages, and always run."""


class SelectionError(Exception):
    """The base of the comparison is unusable."""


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


def select_tests(root: Path, file: str) -> list[str]:
    """The test files and folders that a change to `file` selects."""
    if file.startswith("tests/"):
        selected = _find_dependent_tests(root, root / file)
    else:
        selected = _find_namesakes(root, PurePosixPath(file))
    return remove_nested([path.relative_to(root).as_posix() for path in selected if path.exists()])


def _find_namesakes(root: Path, file: PurePosixPath) -> list[Path]:
    """The test files and folders that are named after a file or after one of its folders."""
    names = {*file.parent.parts, file.stem} - {"dynamo"}
    if file.suffix == ".md":
        names.add("docs")
    tests = [test.relative_to(root / "tests") for test in root.glob("tests/**/test_*.py")]
    candidates = {path for test in tests for path in (test, *test.parents[:-1])}
    return [
        root / "tests" / path
        for path in candidates
        if any(f"_{name}_" in f"_{path.stem}_" for name in names)
    ]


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
    files = find_changed_files(root, base)
    files_by_tests: dict[tuple[str, ...], list[str]] = {}
    for file in files:
        files_by_tests.setdefault(tuple(select_tests(root, file)), []).append(file)
    print(f"Files changed since {base}: {len(files)}", file=sys.stderr)
    for tests, causes in files_by_tests.items():
        print("", *causes, sep="\n", file=sys.stderr)
        for test in tests or ["only the checks that always run"]:
            print(f"  -> {test}", file=sys.stderr)
    project_tests = [path.relative_to(root).as_posix() for path in root.glob(PROJECT_TESTS)]
    for path in remove_nested(project_tests + [test for tests in files_by_tests for test in tests]):
        print(path)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.support.changes", description=__doc__)
    parser.add_argument("--base", default="main", help="the branch or commit to compare with")
    options = parser.parse_args()
    try:
        print_selection(ROOT, options.base)
    except SelectionError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
