#!/bin/sh
# Installs a cron job on this machine that dumps the cluster every night. Run it as root.
set -eu
cd "$(dirname "$0")"

if ! command -v cron >/dev/null && ! command -v crond >/dev/null; then
  echo "Error: cron is not installed; run: apt-get install cron" >&2
  exit 1
fi
if ! command -v prometheus-node-exporter >/dev/null && ! command -v node_exporter >/dev/null; then
  echo "Warning: monitoring dumps requires: apt-get install prometheus-node-exporter" >&2
fi
install -d -m 700 /etc/dynamo-dump /var/backups/dynamo
install -m 600 ../logins/dump.login ../ca.pem /etc/dynamo-dump/
install -Cv --backup=numbered -m 755 nightly /etc/cron.daily/dynamo
