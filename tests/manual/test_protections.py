"""Each "cannot" in the table of docs/operate/security.md names the tests that show it."""

import re
import subprocess
import sys
from pathlib import Path

TESTS = Path(__file__).parent.parent
HTTP, RESP = "unit/http/test_logins.py", "unit/features/redis/server/test_logins.py"
TLS, TRIAL = "unit/rpc/test_tls.py", "cluster/test_security.py"

_UNPROVEN = [
    (TLS, "unauthenticated_dialler_is_rejected"),
    (TLS, "unauthenticated_listener_receives_nothing"),
]
_NO_SECRET_IN_BACKUP = (TRIAL, "secure_up_prints_working_commands_and_leaks_no_secrets")
_NO_OTHER_LOGIN = (HTTP, "forwarded_headers_and_stored_hash_do_not_authenticate")

SHOWN_BY = {
    "read, write or list without a grant": [
        (HTTP, "each_route_requires_exactly_its_declared_grants"),
        (RESP, "each_command_requires_exactly_its_declared_grants"),
    ],
    "read a password": [
        (HTTP, "remote_clients_need_tls"),
        (HTTP, "secrets_are_never_logged_or_listed"),
        ("unit/client/test_credentials.py", "invalid_credential_options_fail_before_sending"),
    ],
    "lock out a generated password": [(HTTP, "guesses_do_not_lock_out_a_generated_password")],
    "read or change traffic": [
        (TLS, "tls_encrypts_values_and_optional_tls_also_accepts_plaintext"),
        (TLS, "tampered_request_is_not_handled"),
    ],
    "pose as a node": _UNPROVEN,
    "control the terminal of someone who runs a command": [
        ("unit/commands/test_terminal.py", "commands_escape_control_characters_on_terminal")
    ],
    "read the data or a backup": [
        ("unit/commands/test_backup.py", "new_directories_and_backups_are_private")
    ],
    "log in": [_NO_SECRET_IN_BACKUP, _NO_OTHER_LOGIN],
    "join as a node": [_NO_SECRET_IN_BACKUP, *_UNPROVEN],
    "pose as another node": _UNPROVEN,
    "read or write as a node": [
        ("unit/rpc/test_handshake.py", "peer_below_lowest_level_is_refused_with_the_remedy"),
        (
            "simulation/membership/test_removal.py",
            "peers_reject_requests_from_unaware_removed_node",
        ),
    ],
    "log in without a password": [_NO_OTHER_LOGIN],
}


def test_every_documented_protection_has_tests():
    page = (TESTS.parent / "docs/operate/security.md").read_text()
    table = page.partition("| Actor | Cannot | Can |")[2].partition("\n\n")[0]
    cells = re.findall(r"^\| .*? \| (.*?) \|", table, re.MULTILINE)
    assert {claim for cell in cells for claim in cell.split("; ")} == SHOWN_BY.keys()
    assert all(SHOWN_BY.values())


def test_protection_tests_run_and_pass():
    """A test that is skipped, expected to fail or left to `--thorough` shows nothing."""
    tests = sorted({test for tests in SHOWN_BY.values() for test in tests})
    files = sorted({file for file, _ in tests})
    names = " or ".join(f"test_{name}" for _, name in tests)
    command = [sys.executable, "-m", "pytest", "-q", "-rA", "-pno:cacheprovider", "-k", names]
    done = subprocess.run([*command, *files], cwd=TESTS, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert not re.search(r"^(SKIPPED|XFAIL)", done.stdout, re.MULTILINE), done.stdout
    assert [test for test in tests if "PASSED {}::test_{}".format(*test) not in done.stdout] == []
