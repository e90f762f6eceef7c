"""`.ci/run changed` selects the tests of the changed files."""

import subprocess

import pytest

from tests.support.changes import SelectionError, find_changed_files, print_selection, select_tests

FILES = {
    "README.md": "",
    "app/disk/pages/cache.py": "",
    "tests/cluster/test_docs.py": "",
    "tests/cluster/test_full_disk.py": "from tests.support.ports import free_port",
    "tests/cluster/test_diskless.py": "",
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
        ("app/disk/pages/cache.py", ["cluster/test_full_disk.py", "unit/disk"]),
        ("app/disk/log.py", ["cluster/test_full_disk.py", "unit/disk"]),
        ("app/network/log.py", ["unit/disk/test_log.py"]),
        ("app/samples/other.py", []),
        ("README.md", ["cluster/test_docs.py"]),
        ("docs/example.py", ["cluster/test_docs.py"]),
        ("tests/unit/disk/test_log.py", ["unit/disk/test_log.py"]),
        ("tests/unit/disk/test_deleted.py", []),
        ("tests/unit/disk/samples/pages.py", ["unit/disk"]),
        ("tests/unit/README.md", []),
        ("tests/support/ports.py", ["cluster/test_full_disk.py", "unit/test_main.py"]),
    ],
)
def test_changed_file_selects_its_tests_once(root, file, expected):
    assert select_tests(root, file) == [f"tests/{path}" for path in expected]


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
    assert paths == "tests/cluster/test_full_disk.py\ntests/unit/disk\ntests/unit/test_main.py\n"
    assert "app/disk/pages/cache.py\n  -> tests/cluster/test_full_disk.py\n" in reasons
