"""The directory of a prepared cluster, which also holds its certificate authority.

A run writes all its files to a temporary draft directory and then moves them into place, with
signals blocked. So an error changes nothing, and after Ctrl-C the directory is unchanged or
complete.
"""

import hashlib
import json
import os
import secrets
import shutil
import signal
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import msgspec

from dynamo.commands.prepare.machine_settings import common_cluster_settings, read_machine_settings
from dynamo.commands.prepare.seeds import choose_seeds, settings_with_seeds, updated_seeds
from dynamo.commands.prepare.site import PreparedCluster, validate_deployment
from dynamo.commands.prepare.texts import (
    BALANCER_FOLDER,
    BALANCER_LOGIN_FILE,
    BALANCER_USER,
    INSTALL,
    SETTINGS_FILE,
    UNIT_FILE,
    USERS,
    render_node_files,
    render_shared_files,
    unit_with_processes,
)
from dynamo.core.users.passwords import GENERATED_BYTES, generate_password
from dynamo.errors import ConfigError
from dynamo.files.private_files import (
    DIRECTORY_MODE,
    FILE_MODE,
    require_private_key,
    write_atomically,
)
from dynamo.files.text_files import NotTextError, read_text
from dynamo.settings.schema import ClusterConfig, Seed
from dynamo.settings.toml_files import Settings, load
from dynamo.shell import shell_command
from dynamo.tls.authority import (
    BALANCER_FILE,
    LOOPBACK,
    CertificateAuthority,
    hosts_in_certificate,
)
from dynamo.tls.names import CA_FILE, CA_KEY_FILE, NODE_FILE

SITE_FILE: Final = "prepared.json"

_SCRIPT_MODE: Final = 0o700


@dataclass
class WrittenFiles:
    """What one run of `dynamo prepare` has written.

    Attributes:
        nodes: the nodes whose folders were created.
        files: the new or changed files that belong to no node, such as HAProxy's.
        edited: files left unchanged because a user edited them. Each has a FILE.new beside it.
        unmerged: edited files whose FILE.new remains from an earlier run, and is still current.
        expanded: the existing machines that received more processes.
        reduced: the existing machines that now have fewer processes.
        reseeded: the existing machines whose seeds were updated.
        outdated_seeds: by machine, the seeds that it needs, if its file could not be edited.
        existing_settings: the settings of the existing machines, as they were read.
    """

    nodes: list[str]
    files: list[str] = field(default_factory=list)
    edited: list[str] = field(default_factory=list)
    unmerged: list[str] = field(default_factory=list)
    expanded: list[str] = field(default_factory=list)
    reduced: list[str] = field(default_factory=list)
    reseeded: list[str] = field(default_factory=list)
    outdated_seeds: dict[str, list[Seed]] = field(default_factory=dict)
    existing_settings: dict[str, Settings] = field(default_factory=dict)


@contextmanager
def open_deployment(directory: Path) -> Iterator[PreparedCluster | None]:
    """Lock the directory against other runs, and yield the `PreparedCluster` that is stored in it.

    Yields None if the directory is missing or empty.
    """
    import fcntl  # imported late: `dynamo cert` imports this module on Windows too

    if not directory.exists():
        yield None
        return
    with ExitStack() as stack:
        stack.callback(os.close, descriptor := os.open(directory, os.O_RDONLY))
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ConfigError(f"another `dynamo prepare` is writing {directory}") from None
        yield _read_site(directory) if any(directory.iterdir()) else None


def dropped_nodes(directory: Path) -> set[str]:
    """The nodes that `--without` has dropped; none if `dynamo prepare` did not make `directory`."""
    if not (directory / SITE_FILE).exists():
        return set()
    site = _read_site(directory)
    return site.assigned_node_ids - site.nodes.keys()


def renew_balancer_certificate(directory: Path, authority: CertificateAuthority) -> Path | None:
    """Renew HAProxy's certificate if the deployment routes by key, and return its folder."""
    if not (directory / SITE_FILE).exists():
        return None
    site = _read_site(directory)
    if not site.route_by_key:
        return None
    authority.issue_for_balancer(site.balancers, directory / BALANCER_FOLDER)
    return directory / BALANCER_FOLDER


def _read_site(directory: Path) -> PreparedCluster:
    if not (path := directory / SITE_FILE).exists():
        raise ConfigError(
            f"{directory} exists but was not created by `dynamo prepare` ({SITE_FILE} is missing)."
            " Choose a different name, or run the command in a different directory"
        )
    try:
        with path.open("rb") as file:
            return validate_deployment(msgspec.json.decode(read_text(file), type=PreparedCluster))
    except (msgspec.DecodeError, NotTextError, ConfigError) as error:
        raise ConfigError(f"{path} is damaged ({error}); restore it from a backup") from error


def create_cluster_directory(directory: Path, site: PreparedCluster) -> WrittenFiles:
    """Make the directory of a new cluster. Raises `ConfigError` and `OSError`."""
    cluster = ClusterConfig(name=site.name, partitions=site.fixed["partitions"])
    # An existing directory is filled, not replaced: it may be a mount point, a symlink or the
    # shell's working directory.
    is_there = directory.exists()
    with _draft_directory(directory if is_there else directory.parent) as draft:
        for user in USERS:
            _write_login(draft / f"logins/{user}.login", user)
        written = _fill_draft(
            draft, directory, site, cluster, new=list(site.nodes), seeds=list(site.nodes)
        )
        written.files += _draft_balancer_secrets(draft, directory, None, site)
        if is_there:
            directory.chmod(DIRECTORY_MODE)
            names = [path.name for path in draft.iterdir() if path.name != SITE_FILE]
            _move_all([*names, SITE_FILE], draft, directory)
        else:
            draft.rename(directory)
    return written


def update_cluster_directory(
    directory: Path, before: PreparedCluster, site: PreparedCluster
) -> WrittenFiles:
    """Add new machines and processes, update the seeds, and regenerate the shared files.

    Raises like `create_cluster_directory`.
    """
    old = [node for node in site.nodes if node in before.nodes]
    new = [node for node in site.nodes if node not in before.nodes]
    if taken := [node for node in new if os.path.lexists(directory / node)]:
        raise ConfigError(
            f"cannot create the new node's directory: {directory / taken[0]} already exists; move"
            " or rename it"
        )
    if site.balancers != before.balancers:
        _require_balancers(directory, site, old)
    require_private_key(directory / CA_KEY_FILE)
    settings = read_machine_settings(directory, old)
    cluster = common_cluster_settings(directory, site, settings)
    with _draft_directory(directory) as draft:
        for name in (CA_FILE, CA_KEY_FILE):
            shutil.copy(directory / name, draft)
        # Only existing nodes are seeds, so a new node cannot found a separate cluster.
        written = _fill_draft(draft, directory, site, cluster, new=new, seeds=old)
        written.files += _draft_balancer_secrets(draft, directory, before, site)
        written.existing_settings = settings
        beside = [f"{path}.new" for path in written.edited]
        process_files = []
        for node in old:
            previous = before.process_count(node)
            if site.process_count(node) == previous:
                continue
            process_files += _draft_processes(draft, directory, site, node, previous)
            if site.process_count(node) > previous:
                written.expanded.append(node)
            else:
                written.reduced.append(node)
        seed_files = _draft_seeds(draft, directory, before, site, written)
        paths = [*written.files, *beside, *new, *process_files, *seed_files, SITE_FILE]
        _move_all(paths, draft, directory)
    return written


def _draft_seeds(
    draft: Path,
    directory: Path,
    before: PreparedCluster,
    site: PreparedCluster,
    written: WrittenFiles,
) -> list[str]:
    """Draft the settings files whose seeds are outdated, and return their paths.

    This includes the folders of dropped machines, so that installing one by mistake cannot found a
    second cluster.
    """
    settings = dict(written.existing_settings)
    for machine in sorted(site.assigned_node_ids - site.nodes.keys()):
        with suppress(ConfigError):  # the folder may have been deleted
            settings[machine] = load(directory / machine / SETTINGS_FILE)
    paths = []
    for machine, current in settings.items():
        seeds = updated_seeds(current.node.seeds, before, site)
        if seeds == list(current.node.seeds):
            continue
        path = f"{machine}/{SETTINGS_FILE}"
        content = (directory / path).read_bytes()
        encoding = json.detect_encoding(content)
        text = settings_with_seeds(content.decode(encoding), seeds)
        if text is None:
            written.outdated_seeds[machine] = seeds
            continue
        (draft / machine).mkdir(DIRECTORY_MODE, exist_ok=True)
        write_atomically(draft / path, text.encode(encoding))
        shutil.copymode(directory / path, draft / path)
        paths.append(path)
        if machine in site.nodes:
            written.reseeded.append(machine)
    return paths


def _draft_balancer_secrets(
    draft: Path, directory: Path, before: PreparedCluster | None, site: PreparedCluster
) -> list[str]:
    """Draft HAProxy's certificate and login if they are missing or outdated; return their paths."""
    if not site.route_by_key:
        return []
    paths = []
    certificates = [f"{BALANCER_FOLDER}/{name}" for name in (BALANCER_FILE, CA_FILE)]
    is_current = before is not None and before.route_by_key and before.balancers == site.balancers
    if not (is_current and all((directory / path).exists() for path in certificates)):
        authority = CertificateAuthority(draft, site.name, datetime.now(UTC))
        authority.issue_for_balancer(site.balancers, draft / BALANCER_FOLDER)
        paths += certificates
    if not (directory / BALANCER_LOGIN_FILE).exists():
        _write_login(draft / BALANCER_LOGIN_FILE, BALANCER_USER)
        paths.append(BALANCER_LOGIN_FILE)
    return paths


def _write_login(path: Path, user: str) -> None:
    password = generate_password(secrets.token_bytes(GENERATED_BYTES))
    _write(path, f"{user}:{password}\n")


def _draft_processes(
    draft: Path, directory: Path, site: PreparedCluster, node: str, previous: int
) -> list[str]:
    """Draft the files that change an existing machine's process count, and return their paths.

    The machine keeps its settings and its existing certificates.
    """
    processes = site.process_count(node)
    unit_path = f"{node}/{UNIT_FILE}"
    unit = os.fsdecode((directory / unit_path).read_bytes())
    try:
        unit = unit_with_processes(unit, processes, previous)
    except ConfigError as error:
        raise ConfigError(f"{directory / unit_path}: {error}") from error
    _write(draft / unit_path, unit)
    hosts = hosts_in_certificate(directory / node) or [site.nodes[node].host, *site.balancers]
    CertificateAuthority(draft, site.name, datetime.now(UTC)).issue(node, hosts, processes)
    paths = [unit_path]
    for number in range(2, processes + 1):
        if not (directory / node / str(number) / NODE_FILE).exists():
            paths += [f"{node}/{number}/{name}" for name in (CA_FILE, NODE_FILE)]
    return paths


def _move_all(paths: list[str], draft: Path, directory: Path) -> None:
    """Move `paths` from the draft into the directory. On an error, undo the moves."""
    with ExitStack() as undo:
        for path in paths:
            target = directory / path
            former = draft / f"{path}.former"
            if not target.parent.exists():
                target.parent.mkdir(DIRECTORY_MODE)
                undo.callback(target.parent.rmdir)
            if is_replaced := target.exists():
                shutil.copy2(target, former)
            (draft / path).replace(target)
            undo.callback(os.replace, *((former, target) if is_replaced else (target, former)))
        undo.pop_all()


def _require_balancers(directory: Path, site: PreparedCluster, nodes: list[str]) -> None:
    """Raise `ConfigError` unless each node's certificate names all load balancers.

    A client that connects through a load balancer checks the certificate against that host.
    """
    lacking = []
    for node in nodes:
        named = hosts_in_certificate(directory / node) or [site.nodes[node].host]
        if more := [host for host in site.balancers if host not in named]:
            lacking.append(
                f"{node}={','.join(host for host in named + more if host not in LOOPBACK)}"
            )
    if lacking:
        raise ConfigError(
            "adding a load balancer requires new certificates. Create them as shown below,"
            " reinstall each node's directory, and rerun this command:\n  "
            + shell_command("dynamo", "cert", "create", directory, *lacking)
        )


def _fill_draft(
    draft: Path,
    directory: Path,
    site: PreparedCluster,
    cluster: ClusterConfig,
    *,
    new: list[str],
    seeds: list[str],
) -> WrittenFiles:
    """Write the new and changed files to the draft directory."""
    written = WrittenFiles(new)
    try:
        authority = CertificateAuthority(draft, site.name, datetime.now(UTC))
    except ConfigError as error:  # name the user's files, not their copies in the draft
        raise ConfigError(str(error).replace(str(draft), str(directory))) from error
    for node in new:
        authority.issue(node, [site.nodes[node].host, *site.balancers], site.process_count(node))
        for name, text in render_node_files(site, node, cluster, choose_seeds(site, seeds)).items():
            _write(draft / node / name, text)
    digests = {}
    for path, text in render_shared_files(site, Path(os.path.realpath(directory))).items():
        digests[path] = _digest(os.fsencode(text))
        there = _digest_of_file(directory / path)
        if there and digests[path] in (there, site.digests.get(path)):
            is_offered = _digest_of_file(directory / f"{path}.new") == digests[path]
            if is_offered and there != digests[path]:
                written.unmerged.append(path)
            continue
        is_edited = there not in (None, site.digests.get(path))
        (written.edited if is_edited else written.files).append(path)
        _write(draft / f"{path}{'.new' if is_edited else ''}", text)
    record = msgspec.json.encode(msgspec.structs.replace(site, digests=digests))
    write_atomically(draft / SITE_FILE, msgspec.json.format(record) + b"\n")
    return written


def _digest_of_file(path: Path) -> str | None:
    return _digest(path.read_bytes()) if path.exists() else None


def _digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def _write(path: Path, text: str) -> None:
    path.parent.mkdir(DIRECTORY_MODE, exist_ok=True)
    write_atomically(path, os.fsencode(text), _SCRIPT_MODE if path.name == INSTALL else FILE_MODE)


@contextmanager
def _draft_directory(parent: Path) -> Iterator[Path]:
    """A temporary directory. Termination signals are blocked until it is removed."""
    with ExitStack() as stack:
        held = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP}
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, held)
        stack.callback(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
        yield Path(stack.enter_context(tempfile.TemporaryDirectory(".draft", ".", parent)))
