# For `promtool test rules`. ALERTS has the alerts that fire, so each case also shows which do not.

rule_files: [../../config/alerts.yml]

tests:
  - name: a rolling restart wakes nobody
    interval: 1m
    input_series:
      - {series: 'dynamo_verdict{instance="a"}', values: 0 3 0 1 1 0x60}
      - {series: 'dynamo_cannot_wait{instance="a"}', values: 0 _ 0 1 1 0x60}
      - {series: 'up{job="dynamo",instance="b"}', values: 1 1 1 0 0 1x60}
      - {series: 'process_start_time_seconds{job="dynamo",instance="b"}', values: 1x4 2x60}
      - {series: 'dynamo_store_free_bytes{instance="a"}', values: 1000000000-1000x65}
      - {series: 'dynamo_unprotected{instance="a"}', values: 0x65}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[2h])', eval_time: 65m, exp_samples: []}

  - name: a node without a verdict hides no bad one
    interval: 1m
    input_series:
      - {series: 'dynamo_verdict{instance="a"}', values: 2x20}
      - {series: 'dynamo_verdict{instance="b"}', values: 3x20}
    promql_expr_test:
      - expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="DynamoBad"}', value: 1}]
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="DynamoBad"}', value: 1}
          - {labels: '{alertname="DynamoWarning"}', value: 1}
          - {labels: '{alertname="DynamoNodeDown",instance="b"}', value: 1}

  - name: a warning that cannot wait is critical
    interval: 1m
    input_series:
      - {series: 'dynamo_verdict{instance="a"}', values: 1x10}
      - {series: 'dynamo_cannot_wait{instance="a"}', values: 1x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="DynamoCannotWait"}', value: 1}]

  - name: silence of all nodes is critical
    interval: 1m
    input_series:
      - {series: 'dynamo_verdict{instance="a"}', values: 0 stale}
      - {series: 'up{job="dynamo",instance="a"}', values: 1 0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="DynamoNoVerdict"}', value: 1}
          - {labels: '{alertname="DynamoNodeDown",instance="a"}', value: 1}

  - name: troubles that the verdict does not have
    interval: 1m
    input_series:
      - {series: 'dynamo_verdict{instance="a"}', values: 0x90}
      - {series: 'process_start_time_seconds{job="dynamo",instance="a"}', values: 0+60x90}
      - {series: 'dynamo_store_free_bytes{instance="b"}', values: 1000000-1000x90}
      - {series: 'dynamo_unprotected{instance="c"}', values: 1x90}
      - {series: 'dynamo_clock_in_doubt{instance="d"}', values: 1x90}
      - {series: 'dynamo_region_clock_difference_seconds{instance="e"}', values: 2x90}
      - {series: 'dynamo_region_clock_difference_seconds{instance="f"}', values: 0.5x90}
      - {series: 'dynamo_hidden_writes_total{instance="g"}', values: 0x60 1x30}
      - {series: 'dynamo_saturated{instance="h"}', values: 1x87 0 1 1}
      - {series: 'dynamo_saturated{instance="i"}', values: 0x87 1 1 1}
      - {series: 'dynamo_slow_links_full{instance="j"}', values: 1x87 0 1 1}
      - {series: 'dynamo_slow_links_full{instance="k"}', values: 0x80 1x9}
      - {series: 'dynamo_hint_targets_stalled{instance="l"}', values: 1x87 0 1 1}
      - {series: 'dynamo_hint_targets_stalled{instance="m"}', values: 0x85 1x4}
    promql_expr_test:
      - expr: *firing
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="DynamoNodeRestarts",instance="a"}', value: 1}
          - {labels: '{alertname="DynamoFillsUp",instance="b"}', value: 1}
          - {labels: '{alertname="DynamoUnprotected",instance="c"}', value: 1}
          - {labels: '{alertname="DynamoClockInDoubt",instance="d"}', value: 1}
          - {labels: '{alertname="DynamoRegionClocksDiffer",instance="e"}', value: 1}
          - {labels: '{alertname="DynamoHiddenWrites"}', value: 1}
          - {labels: '{alertname="DynamoSaturated",instance="h"}', value: 1}
          - {labels: '{alertname="DynamoSlowLink",instance="j"}', value: 1}
          - {labels: '{alertname="DynamoHandoffStalled",instance="l"}', value: 1}

  - name: a dump is overdue after two days, until the next one succeeds
    interval: 5m
    input_series:
      - {series: 'up{job="dynamo-dump"}', values: 1x620}
      - {series: dynamo_dump_last_success_timestamp_seconds, values: 0x599 180000x20}
    promql_expr_test:
      - expr: &overdue count(ALERTS{alertname="DynamoDumpOverdue",alertstate="firing"})
        eval_time: 47h
        exp_samples: []
      - {expr: *overdue, eval_time: 49h, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: *overdue, eval_time: 51h, exp_samples: []}

  - name: a dump is overdue if none was ever recorded
    interval: 1m
    input_series:
      - {series: 'up{job="dynamo-dump"}', values: 0x20}
    promql_expr_test:
      - {expr: *overdue, eval_time: 20m, exp_samples: [{labels: '{}', value: 1}]}
