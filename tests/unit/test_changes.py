"""`.ci/run changed` selects the tests of the changed files, and its table stays complete."""

import subprocess

import pytest

from tests.support.changes import (
    TABLE_HEADER,
    SelectionError,
    find_changed_files,
    find_table_errors,
    print_selection,
    read_table,
    select_tests,
)

TABLE = f"""{TABLE_HEADER}
|---|---|
| `app/*` | `unit/test_*.py` |
| `app/disk/` | `unit/disk`, `cluster/test_restart.py` |
| `app/disk/log.py`, `README.md` | `unit` |

| Another | table |
"""
FILES = {
    "CONTRIBUTING.md": TABLE,
    "README.md": "",
    "app/__init__.py": "",
    "app/disk/log.py": "",
    "app/disk/pages/cache.py": "",
    "tests/cluster/test_restart.py": "from tests.support.ports import free_port",
    "tests/support/ports.py": "",
    "tests/unit/disk/samples/pages.py": "",
    "tests/unit/disk/test_log.py": "from tests.support.ports_in_use import ports",
    "tests/unit/test_main.py": "from tests.support import (\n    clocks,\n    ports,\n)",
}


def write(root, file, text=""):
    (root / file).parent.mkdir(parents=True, exist_ok=True)
    (root / file).write_text(text)


@pytest.fixture
def root(tmp_path):
    for file, text in FILES.items():
        write(tmp_path, file, text)
    return tmp_path


@pytest.mark.parametrize(
    ("file", "expected"),
    [
        ("app/main.py", ["unit/test_main.py"]),
        ("app/disk/pages/cache.py", ["cluster/test_restart.py", "unit/disk"]),
        ("app/disk/log.py", ["cluster/test_restart.py", "unit"]),
        ("other/README.md", []),
        ("tests/unit/disk/test_log.py", ["unit/disk/test_log.py"]),
        ("tests/unit/disk/test_deleted.py", []),
        ("tests/unit/disk/samples/pages.py", ["unit/disk"]),
        ("tests/unit/README.md", []),
        ("tests/support/ports.py", ["cluster/test_restart.py", "unit/test_main.py"]),
    ],
)
def test_changed_file_selects_its_tests_once(root, file, expected):
    assert select_tests(root, read_table(root), file) == [f"tests/{path}" for path in expected]


def test_check_reports_missing_folders_and_outdated_entries(root):
    write(root, "app/disk/covered/module.py")
    assert find_table_errors(root) == []
    write(root, "app/network/module.py")
    write(root, "library/__init__.py")
    (root / "tests/cluster/test_restart.py").unlink()
    assert find_table_errors(root) == [
        "app/network/ is missing",
        "library/ is missing",
        "tests/cluster/test_restart.py does not exist",
    ]


@pytest.mark.parametrize("text", ["", TABLE.replace("`unit`", "unit")], ids=["absent", "unquoted"])
def test_unreadable_table_is_an_error(root, text):
    write(root, "CONTRIBUTING.md", text)
    with pytest.raises(SelectionError, match="table"):
        read_table(root)


@pytest.mark.slow
def test_change_includes_commits_edits_moves_and_new_files_but_not_the_base(root, capsys):
    def git(*arguments):
        settings = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
        subprocess.run(["git", *settings, *arguments], cwd=root, check=True)

    def commit(file):
        write(root, file, file)
        git("add", ".")
        git("commit", "-q", "--no-gpg-sign", "-m", file)

    git("init", "-q", "-b", "main")
    commit("app/old.py")
    git("branch", "work")
    commit("app/only_on_main.py")
    git("checkout", "-q", "work")
    commit("app/committed.py")
    git("mv", "app/old.py", "app/moved.py")
    write(root, "app/disk/pages/cache.py", "edited")
    write(root, "app/new file.py")
    uncommitted = ["app/disk/pages/cache.py", "app/moved.py", "app/new file.py", "app/old.py"]
    assert find_changed_files(root, "HEAD") == uncommitted
    assert find_changed_files(root, "main") == ["app/committed.py", *uncommitted]
    with pytest.raises(SelectionError, match="cannot compare with unknown"):
        find_changed_files(root, "unknown")

    print_selection(root, "main")
    paths, reasons = capsys.readouterr()
    assert paths == "tests/cluster/test_restart.py\ntests/unit/disk\ntests/unit/test_main.py\n"
    assert "app/disk/pages/cache.py\n  -> tests/cluster/test_restart.py\n" in reasons
