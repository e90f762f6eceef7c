"""The warnings that `dynamo up` and `dynamo demo` print once their nodes have started."""

from collections.abc import Collection

from dynamo.local.node_process import NodeProcess
from dynamo.settings.advice import warnings_about_settings


def list_startup_warnings(nodes: Collection[NodeProcess]) -> list[str]:
    """One line for each problem with the settings, however many nodes have it."""
    sentences: list[str] = []
    for node in nodes:
        sentences += warnings_about_settings(node.settings.cluster, node.settings.node)
    return [f"Warning: {sentence}" for sentence in dict.fromkeys(sentences)]
