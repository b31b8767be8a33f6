# Unit tests of the rules that combine several series: promtool test rules alerts_test.yaml
rule_files: [alerts.yaml]

tests:
  - name: only the nodes past a threshold raise alerts
    interval: 1m
    input_series:
      - {series: 'cambium_disk_free_bytes{job="cambium",instance="n1"}', values: 10x20}
      - {series: 'cambium_disk_total_bytes{job="cambium",instance="n1"}', values: 100x20}
      - {series: 'cambium_disk_free_bytes{job="cambium",instance="n2"}', values: 50x20}
      - {series: 'cambium_disk_total_bytes{job="cambium",instance="n2"}', values: 100x20}
      - {series: 'cambium_clock_max_offset_seconds{job="cambium",instance="n1"}', values: 0.5x20}
      - {series: 'cambium_clock_offset_seconds{job="cambium",instance="n1",peer="n2"}', values: -0.3x20}
      - {series: 'cambium_clock_offset_seconds{job="cambium",instance="n1",peer="n3"}', values: 0.3x20}
      - {series: 'cambium_clock_offset_uncertainty_seconds{job="cambium",instance="n1",peer="n2"}', values: 0.01x20}
      - {series: 'cambium_clock_offset_uncertainty_seconds{job="cambium",instance="n1",peer="n3"}', values: 0.2x20}
      - {series: 'cambium_operation_duration_seconds_count{job="cambium",instance="n1",outcome="ok"}', values: 0+1000x20}
      - {series: 'cambium_operation_duration_seconds_count{job="cambium",instance="n1",outcome="failed"}', values: 0+1x20}
      - {series: 'cambium_operation_duration_seconds_count{job="cambium",instance="n2",outcome="ok"}', values: 0+1000x20}
      - {series: 'cambium_operation_duration_seconds_count{job="cambium",instance="n2",outcome="unknown"}', values: 0+50x20}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - labels: ALERTS{alertname="CambiumDiskLow",alertstate="firing",severity="warning",job="cambium",instance="n1"}
            value: 1
          - labels: ALERTS{alertname="CambiumClockOffset",alertstate="firing",severity="warning",job="cambium",instance="n1",peer="n2"}
            value: 1
          - labels: ALERTS{alertname="CambiumOperationsFailing",alertstate="firing",severity="critical",job="cambium",instance="n2"}
            value: 1

  - name: a problem of the cluster raises one alert, and a restart raises none
    interval: 1m
    input_series:
      - {series: 'cambium_members{job="cambium",instance="n1",state="down"}', values: 0 1 0 0 1x10}
      - {series: 'cambium_members{job="cambium",instance="n2",state="down"}', values: 0 1 0 0 1x10}
      - {series: 'cambium_ring_epoch{job="cambium",instance="n1"}', values: 7x14}
      - {series: 'cambium_ring_epoch{job="cambium-test",instance="t1"}', values: 3x14}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - labels: ALERTS{alertname="CambiumNodeDown",alertstate="firing",severity="warning",job="cambium"}
            value: 1
