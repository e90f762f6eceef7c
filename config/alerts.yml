# Alert rules for Prometheus, for one cluster that is scraped as the job "dynamo".
# `critical` cannot wait; `warning` can wait for the morning.

groups:
  - name: dynamo
    rules:
      - alert: DynamoBad
        expr: max(dynamo_verdict == 2)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Requests fail, or data is at risk. `dynamo status` says what to do.

      # A restart of one of three nodes cannot wait either, but is over sooner.
      - alert: DynamoCannotWait
        expr: max(dynamo_cannot_wait) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The verdict says that it cannot wait. `dynamo status` says why, and what to do.

      - alert: DynamoNoVerdict
        expr: absent(dynamo_verdict < 3)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No node serves, or Prometheus can scrape none.

      - alert: DynamoWarning
        expr: max(dynamo_verdict < 3) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The cluster has been unwell for 15 minutes. `dynamo status` says what to do.

      - alert: DynamoNodeDown
        expr: up{job="dynamo"} == 0 or dynamo_verdict == 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not serve, or Prometheus cannot scrape it."

      - alert: DynamoNodeRestarts
        expr: changes(process_start_time_seconds{job="dynamo"}[30m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps restarting. Its log has the reason."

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
          summary: "{{ $labels.instance }} refuses keys with a TTL. Set the machines' clocks right."

      - alert: DynamoRegionBehind
        expr: dynamo_region_lag_seconds > 60 or dynamo_regions_unreachable > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Another region lacks writes of {{ $labels.instance }}. Run dynamo region status.

      - alert: DynamoRegionClocksDiffer
        expr: dynamo_region_clock_difference_seconds > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clocks of another region differ from that of {{ $labels.instance }}. Let both follow NTP.

      - alert: DynamoShareUnsettled
        expr: dynamo_region_shares_unsettled > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A share is not agreed or not filled yet. Run dynamo region status.

      - alert: DynamoHiddenWrites
        expr: sum(increase(dynamo_hidden_writes_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: A bucket without siblings hides concurrent writes. `dynamo status` names it, and the remedies.

      - alert: DynamoUnprotected
        expr: dynamo_unprotected == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Other machines reach {{ $labels.instance }} without a login or a certificate.
