#!/bin/sh
# Sets up this machine as a load balancer. Run it as root. This directory contains no secrets.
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
haproxy -c -f haproxy.cfg
install -Cv --backup=numbered -m 644 haproxy.cfg /etc/haproxy/
systemctl reload-or-restart haproxy
