"""Errors that prevent the lab from doing its work. Each message suggests a remedy.

    LabError
    |-- ServerMissing    Toxiproxy is missing and could not be installed, or the proxy server died
    |-- MeshError        a network change was rejected, or did not take effect
    |-- ClusterError     the cluster under test failed to start, or was lost
    |   |-- SlowStart    the nodes were running, but did not become ready in time
    |   `-- NodeLost     a killed node failed to restart
    |-- PowerError       a simulated power failure is unsupported on this machine, or did not happen
    |-- RecordingError   the files of a run cannot be read
    `-- SettingError     an option or argument is invalid

Only `NodeLost` indicates a failure of the store. A run that ends with any other of these errors
neither passes nor fails.
"""


class LabError(Exception):
    """The base class of the lab's errors."""


class ServerMissing(LabError):
    """No proxy server is available. The message explains how to get one."""


class MeshError(LabError):
    """The proxies between the nodes failed, or did not reach the requested state."""


class ClusterError(LabError):
    """The cluster under test failed to start, or cannot be queried."""


class SlowStart(ClusterError):
    """The cluster under test did not become ready in time, as can happen on a busy machine."""


class NodeLost(ClusterError):
    """A node failed to restart. This counts as a failure of the store."""


class PowerError(LabError):
    """A power failure cannot be simulated for a node. The message names what is missing."""


class RecordingError(LabError):
    """A run's files are missing or corrupt."""


class SettingError(LabError):
    """An option or name is invalid or unknown."""
