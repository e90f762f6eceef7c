#!/bin/sh
# Installs and starts the node in this directory on this machine. Run it as root. A running node is
# not restarted: it reloads its certificates, but not its settings. Files with which the node would
# not start are not installed.
set -eu
cd "$(dirname "$0")"

if ! [ -x /opt/dynamo/bin/dynamo ]; then
  echo "Error: /opt/dynamo/bin/dynamo not found; install it on this machine first." >&2
  exit 1
fi
/opt/dynamo/bin/python - <<'END'
import ipaddress, socket, sys
from contextlib import suppress
from pathlib import Path
from dynamo.errors import ConfigError
from dynamo.settings import load
from dynamo.tls.chains import chain_of, public_keys_of, read_certificates

def read(folder, name):
    try:
        return read_certificates(Path(folder, name))
    except (OSError, ValueError):
        return []

def authorities(folder):
    return public_keys_of(read(folder, "ca.pem"))

def rejects(folder, other):
    shown = read(other, "node.pem")
    return shown and len(chain_of([shown[0], *read(folder, "ca.pem")])) == 1

try:
    node = load(Path("node.toml")).node
    host = node.rpc_host
    found = socket.getaddrinfo(host, 0)
    family, *_, address = found[0]
    socket.socket(family).bind(address)
except ConfigError as error:
    sys.exit(f"Error: {error}")
except OSError:
    sys.exit(f"Error: this directory is for {host}, which is not an address of this machine.")
if host != address[0] and all(ipaddress.ip_address(it[-1][0]).is_loopback for it in found):
    sys.exit(
        f"Error: {host} resolves to {address[0]} here, which other machines cannot reach. Map it to"
        " this machine's address in /etc/hosts."
    )
installed = Path("/etc/dynamo/node.toml")
old, new = authorities("/etc/dynamo"), authorities(".")
is_ca_changed = installed.exists() and old != new
if is_ca_changed and old & new and (rejects("/etc/dynamo", ".") or rejects(".", "/etc/dynamo")):
    sys.exit(
        "Error: this machine has missed a step of `dynamo cert rotate`. Install that step first, or"
        " stop the node, rename /etc/dynamo and run this script again."
    )
if is_ca_changed and not old & new:
    sys.exit(
        "Error: the node in /etc/dynamo was prepared in another directory. To replace it, stop"
        " it and rename /etc/dynamo; for a new cluster, also empty /var/lib/dynamo."
    )
with suppress(ConfigError):  # invalid settings are about to be replaced
    if (other := load(installed).node.node_id) != node.node_id:
        sys.exit(
            f"Error: this directory is for {node.node_id}, but node {other} is installed here. If"
            f" {other} has left the cluster, rename /etc/dynamo and empty /var/lib/dynamo."
        )
END

id dynamo >/dev/null 2>&1 || useradd --system --user-group --shell /usr/sbin/nologin dynamo
install -d -m 750 -g dynamo /etc/dynamo

install_certificates() {
  for file in *.pem */*.pem; do # including those for `dynamo serve --processes`
    if [ -f "$file" ]; then install -CD -m 640 -g dynamo "$file" "$1/$file"; fi
  done
}

candidate=$(mktemp -d /run/dynamo-install.XXXXXX)
trap 'rm -rf "$candidate"' EXIT
cp -a /etc/dynamo/. "$candidate"
install_certificates "$candidate"
install -m 644 node.toml dynamo.service "$candidate"
sh ./check /opt/dynamo/bin/dynamo "$candidate" || if [ $? = 1 ]; then
  echo "Error: the node would not start with these files, so they were not installed." >&2
  exit 1
fi

install_certificates /etc/dynamo
install -Cv --backup=numbered -m 644 node.toml /etc/dynamo/
install -Cv --backup=numbered -m 644 dynamo.service /etc/systemd/system/
systemctl daemon-reload
systemctl reset-failed dynamo 2>/dev/null || true
systemctl enable --now dynamo
