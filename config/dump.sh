#!/bin/sh
# For /etc/cron.daily: dumps the cluster to one file, and keeps two weeks of dumps.
set -eu
export DYNAMO_NODES=https://10.0.0.1:8098,https://10.0.0.2:8098,https://10.0.0.3:8098
export DYNAMO_LOGIN_FILE=/etc/dynamo-dump/dump.login DYNAMO_CA_FILE=/etc/dynamo-dump/ca.pem
dumps=/var/backups/dynamo
metrics=/var/lib/prometheus/node-exporter

# If the dump or its verification fails, the script stops here and deletes nothing.
/opt/dynamo/bin/dynamo dump --verify "$dumps/$(date +%F-%H%M%S).dump"
find "$dumps" \( -name '*.dump' -o -name '*.dump.partial' \) -mtime +14 -delete

# The node exporter's textfile collector publishes this for the DynamoDumpOverdue alert.
umask 022
mkdir -p "$metrics"
cat >"$metrics/dynamo-dump.new" <<END
# HELP dynamo_dump_last_success_timestamp_seconds Unix time of the last verified dump.
# TYPE dynamo_dump_last_success_timestamp_seconds gauge
dynamo_dump_last_success_timestamp_seconds $(date +%s)
END
mv "$metrics/dynamo-dump.new" "$metrics/dynamo-dump.prom"
