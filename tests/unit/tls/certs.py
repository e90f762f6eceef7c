"""Certificates for tests."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

from dynamo.settings.schema import NodeConfig
from dynamo.tls.authority import CertificateAuthority
from dynamo.tls.certificates import NodeCertificates


def today_s():
    """The machine's time, by which OpenSSL judges certificates. `time.time` has a fixed date."""
    return datetime.now(UTC).timestamp()


def issued(directory, node, *, cluster="books", days_ago=0, hosts=(), processes=1):
    """The folder of a node, from the authority in a directory."""
    CertificateAuthority(directory, cluster, datetime.now(UTC) - timedelta(days=days_ago)).issue(
        node, hosts, processes
    )
    return directory / node


def loaded(
    folder, node=None, *, cluster="books", wall_ms=lambda: int(today_s() * 1000), **settings
):
    config = NodeConfig(
        node_id=node or folder.name, data_dir=Path("x"), certs_dir=str(folder), **settings
    )
    return NodeCertificates(config, cluster, wall_ms)
