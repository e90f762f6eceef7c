#!/bin/sh
# For /etc/cron.daily: dumps the cluster to one file, and keeps two weeks of dumps.
set -eu
export DYNAMO_NODES=https://10.0.0.1:8098,https://10.0.0.2:8098,https://10.0.0.3:8098
export DYNAMO_LOGIN_FILE=/etc/dynamo-dump/dump.login DYNAMO_CA_FILE=/etc/dynamo-dump/ca.pem
dumps=/var/backups/dynamo
metrics=/var/lib/prometheus/node-exporter

# Remove the partial files of killed runs. A running dump keeps modifying its file.
find "$dumps" -name '*.dump.partial' -mmin +60 -delete

# A failure never deletes a verified dump. Only the latest dump that failed verification is kept.
dump="$dumps/$(date +%F-%H%M%S).dump"
status=0
output=$(/opt/dynamo/bin/dynamo dump --verify "$dump" --detailed-exit-code 2>&1) || status=$?

# Cron mails any output, so drop the progress and summary lines. Warnings and errors remain.
printf '%s\n' "$output" | sed -e '/^dumping: /d' -e '/^dumped /d' -e '/^$/d' >&2

# Read the file back before it replaces older dumps. With a count of 0, GNU dd drops the file from
# the page cache, so that it is read from the disk.
if [ "$status" = 0 ] || [ "$status" = 3 ]; then
  dd if="$dump" iflag=nocache count=0 2>/dev/null || true
  if ! output=$(/opt/dynamo/bin/dynamo restore --check "$dump" 2>&1); then
    printf '%s\n' "$output" | sed -e '/^checking: /d' >&2
    status=1
  fi
fi

case "$status" in
0)
  find "$dumps" -name '*.dump' -mtime +14 -delete
  ;;
3)
  # A node was absent. The dump may lack writes, so it never replaces a complete one.
  mv -v "$dump" "${dump%.dump}.incomplete.dump"
  find "$dumps" -name '*.incomplete.dump' -mtime +14 -delete
  ;;
*)
  rm -fv "$dump.partial"
  if [ -e "$dump" ]; then
    mv -v "$dump" "$dumps/failed-verification.dump"
  fi
  exit "$status"
  ;;
esac

# The node exporter's textfile collector publishes this for the DynamoDumpOverdue alert.
umask 022
mkdir -p "$metrics"
cat >"$metrics/dynamo-dump.new" <<END
# HELP dynamo_dump_last_success_timestamp_seconds Unix time of the last verified dump.
# TYPE dynamo_dump_last_success_timestamp_seconds gauge
dynamo_dump_last_success_timestamp_seconds $(date +%s)
END
mv "$metrics/dynamo-dump.new" "$metrics/dynamo-dump.prom"
