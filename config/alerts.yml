# Prometheus alerting rules for one cluster, scraped as the job "dynamo".
# `critical` alerts need immediate attention; `warning` alerts can wait until the morning.

groups:
  - name: dynamo
    rules:
      - alert: DynamoBad
        expr: max(dynamo_verdict == 2)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Requests are failing or data is at risk. Run `dynamo status` for the remedy.

      # Restarting one of three nodes also sets this status, but for less time than this alert
      # waits.
      - alert: DynamoCannotWait
        expr: max(dynamo_cannot_wait) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The cluster needs immediate attention. Run `dynamo status` for the cause and remedy.

      - alert: DynamoNoVerdict
        expr: absent(dynamo_verdict < 3)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: All nodes are down, or Prometheus cannot scrape any of them.

      - alert: DynamoWarning
        expr: max(dynamo_verdict < 3) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The cluster has been unhealthy for 15 minutes. Run `dynamo status` for the remedy.

      - alert: DynamoNodeDown
        expr: up{job="dynamo"} == 0 or dynamo_verdict == 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not serving requests, or Prometheus cannot scrape it."

      - alert: DynamoNodeRestarts
        expr: changes(process_start_time_seconds{job="dynamo"}[30m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps restarting. Check its log for the cause."

      - alert: DynamoFillsUp
        expr: predict_linear(dynamo_store_free_bytes[6h], 2 * 86400) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will be full within two days. Add space or nodes."

      # Also fires if no dump was ever recorded, but only if the job "dynamo-dump" is configured.
      - alert: DynamoDumpOverdue
        expr: >-
          count(up{job="dynamo-dump"}) unless on ()
          time() - max_over_time(dynamo_dump_last_success_timestamp_seconds[2d]) < 2 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: No successful dump was recorded in two days. Run /etc/cron.daily/dynamo, and check the node exporter.

      - alert: DynamoClockInDoubt
        expr: dynamo_clock_in_doubt == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is rejecting keys with a TTL. Synchronize the machines' clocks."

      - alert: DynamoRegionBehind
        expr: dynamo_region_lag_seconds > 60 or dynamo_regions_unreachable > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Another region is missing writes from {{ $labels.instance }}. Run dynamo region status.

      - alert: DynamoRegionClocksDiffer
        expr: dynamo_region_clock_difference_seconds > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Clock skew between {{ $labels.instance }} and another region. Synchronize both with NTP.

      - alert: DynamoShareUnsettled
        expr: dynamo_region_shares_unsettled > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Regions disagree about a replicated bucket, or its initial sync is incomplete. Run dynamo region status.

      - alert: DynamoSaturated
        expr: avg_over_time(dynamo_saturated[5m]) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Event loop lag stays high or requests keep queueing on {{ $labels.instance }}, which has little spare capacity. Run `dynamo status` for the remedy, and `dynamo top` for the workloads that are waiting.

      - alert: DynamoSlowLink
        expr: avg_over_time(dynamo_slow_links_full[5m]) > 0.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A slow link is limiting repair on {{ $labels.instance }}. Run `dynamo status` for the link, its speed and the time left.

      # A value that blocks a link makes its target seem unreachable at times, which resets the gauge.
      - alert: DynamoHandoffStalled
        expr: max_over_time(dynamo_hint_targets_stalled[2m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot deliver its hints to a node that is up. Run `dynamo hints` for the cause and remedy."

      - alert: DynamoHiddenWrites
        expr: sum(increase(dynamo_hidden_writes_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: A bucket without siblings is hiding concurrent writes. Run `dynamo status` for the bucket and the remedies.

      - alert: DynamoUnprotected
        expr: dynamo_unprotected == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Other machines can reach {{ $labels.instance }} without a password or a certificate.
