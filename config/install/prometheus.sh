#!/bin/sh
# Configures Prometheus on this machine to monitor only this cluster. Run it as root. If Prometheus
# has other jobs, add the job from prometheus.yml and copy these files manually instead.
set -eu
cd "$(dirname "$0")"

if ! [ -d /etc/prometheus ]; then
  echo "Error: Prometheus is not installed; run: apt-get install prometheus" >&2
  exit 1
fi
password=$(cut -d: -f2- ../logins/prometheus.login)
echo "$password" | install -m 640 -g prometheus /dev/stdin /etc/prometheus/dynamo-password
install -m 644 ../ca.pem /etc/prometheus/dynamo-ca.pem
install -Cv --backup=numbered -m 644 prometheus.yml dynamo-nodes.yml alerts.yml /etc/prometheus/
systemctl reload-or-restart prometheus
