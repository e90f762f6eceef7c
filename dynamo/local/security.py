"""What makes a local cluster secure: certificates for its nodes, and an administrator.

data_dir/certs/        as `dynamo cert create` makes it
data_dir/admin.login   the login of `admin`; once it exists, the cluster stays secure
"""

from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from dynamo.core.users.permissions import Permission
from dynamo.credentials import CredentialOptions, write_login_file
from dynamo.errors import DynamoError, StartupError
from dynamo.local.admin_login import local_address
from dynamo.local.cluster_directory import ADMIN_LOGIN, CERTS
from dynamo.local.node_process import NodeProcess
from dynamo.settings.schema import NodeConfig
from dynamo.tls.names import CA_FILE

ADMIN: Final = "admin"

_ASK_S_MAX: Final = 10.0


def with_tls_and_logins(config: NodeConfig) -> NodeConfig:
    """The node's settings, changed to require TLS and logins."""
    certs_dir = f"../{CERTS}/{config.node_id}"
    return replace(config, certs_dir=certs_dir, peer_tls="require", logins="required")


def admin_credentials(directory: Path) -> CredentialOptions:
    """The arguments with which a client acts as `admin`."""
    return {"login_file": directory / ADMIN_LOGIN, "ca_file": directory / CERTS / CA_FILE}


def issue_certificates(directory: Path, cluster: str, configs: Sequence[NodeConfig]) -> None:
    """Make or renew the certificates of these nodes.

    Raises:
        ConfigError: the authority is damaged.
        StartupError: the files cannot be written.
    """
    from dynamo.tls.authority import (
        CertificateAuthority,  # slow to import, and most clusters have no TLS
    )

    try:
        authority = CertificateAuthority(directory / CERTS, cluster, datetime.now(UTC))
        for config in configs:
            hosts = [local_address(config).host, *authority.hosts_of(config.node_id)]
            authority.issue(config.node_id, hosts)
    except OSError as error:
        raise StartupError(f"cannot write {directory / CERTS}: {error.strerror}") from error


async def ensure_admin_login(directory: Path, node: NodeProcess) -> None:
    """Give the user `admin` a new password and a login file, unless that file exists.

    The file is also missing after a restore, since backups omit it.

    Raises:
        StartupError: the cluster refuses, or the file cannot be written.
    """
    if (directory / ADMIN_LOGIN).exists():
        return
    try:
        async with node.client(_ASK_S_MAX) as client:
            if any(user.name == ADMIN for user in await client.users.all()):
                made = await client.users.set_password(ADMIN)
            else:
                made = await client.users.add(ADMIN, permissions=Permission)
        write_login_file(directory / ADMIN_LOGIN, ADMIN, made.password or "")
    except (DynamoError, OSError) as error:
        raise StartupError(f"cannot create the user {ADMIN} for --secure: {error}") from error
