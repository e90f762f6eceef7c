"""Why the lab could not do its work; each text says what to do about it.

    LabError
    |-- ServerMissing    there is no Toxiproxy and none could be had, or the proxy server has died
    |-- MeshError        a change of the network was refused, or did not come about
    |-- ClusterError     the cluster under test does not start, or is lost
    |   `-- NodeLost     a node that was killed does not come back
    |-- PowerError       the power of a node cannot be cut on this machine, or was not
    |-- RecordingError   what a run left behind cannot be read
    `-- SettingError     what was asked of the lab makes no sense

Only `NodeLost` is a failure of the store. A run that ends with any other of these has no verdict.
"""


class LabError(Exception):
    """The base class of the lab's errors."""


class ServerMissing(LabError):
    """No proxy server; the text says how to get one."""


class MeshError(LabError):
    """The proxies between the nodes failed, or did not reach the requested state."""


class ClusterError(LabError):
    """The cluster under test does not start, or cannot be asked."""


class NodeLost(ClusterError):
    """A node does not come back, which is a failure of the store."""


class PowerError(LabError):
    """The power of a node cannot be cut; the text says what is missing."""


class RecordingError(LabError):
    """A run's files are missing or broken."""


class SettingError(LabError):
    """An option or name that the lab does not know."""
