"""The warnings that `dynamo up` and `dynamo demo` print once their nodes have started."""

from collections.abc import Collection
from pathlib import Path

from dynamo.files.private_files import is_readable_by_others
from dynamo.local.cluster_directory import DATA
from dynamo.local.node_process import NodeProcess
from dynamo.settings.advice import warnings_about_settings
from dynamo.shell import shell_command
from dynamo.storage.disk.directory import ENGINE


def list_startup_warnings(data_dir: Path, nodes: Collection[NodeProcess]) -> list[str]:
    """One line for each problem with the settings or permissions, however many nodes have it."""
    sentences: list[str] = []
    for node in nodes:
        sentences += warnings_about_settings(node.settings.cluster, node.settings.node)
    if any(is_readable_by_others(data_dir / node.node_id / DATA / ENGINE) for node in nodes):
        remedy = shell_command("chmod", "700", data_dir)
        sentences.append(f"the data is readable by all local users; run {remedy}")
    return [f"Warning: {sentence}" for sentence in dict.fromkeys(sentences)]
