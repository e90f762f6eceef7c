#!/bin/sh
# Sets up this machine as a load balancer that routes by key. Run it as root. This directory
# contains a private key and a password.
set -eu
cd "$(dirname "$0")"

if ! [ -d /etc/haproxy ]; then
  echo "Error: HAProxy is not installed; run: apt-get install haproxy" >&2
  exit 1
fi
if [ -e haproxy.cfg.new ]; then
  echo "Error: merge $PWD/haproxy.cfg.new into haproxy.cfg, and delete it." >&2
  exit 1
fi
# Check the new files here, so that a mistake leaves the installed ones intact.
draft=$(mktemp)
trap 'rm -f "$draft"' EXIT
sed 's|/etc/haproxy/dynamo/|./|g' haproxy.cfg >"$draft"
haproxy -c -f "$draft"
install -d -m 700 /etc/haproxy/dynamo
install -C -m 600 balancer.pem ca.pem haproxy.login route-by-key.lua /etc/haproxy/dynamo/
install -Cv --backup=numbered -m 644 haproxy.cfg /etc/haproxy/
systemctl reload-or-restart haproxy
