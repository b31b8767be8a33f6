# Prometheus alert rules. A critical alert means that requests fail or that data is at risk.
# Adjust the thresholds to your workload. alerts_test.yaml has the unit tests.
groups:
  - name: cambium
    rules:
      - alert: CambiumQuorumLost
        expr: max by (job) (cambium_ranges_without_quorum_ratio) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Some keys have too few live replicas for a quorum."
          runbook: docs/operating/runbook.md#lost-etcd-quorum
      - alert: CambiumRangesLost
        expr: cambium_problems{kind="ranges_lost"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot rebuild some ranges, because no replica has their data."
          runbook: docs/operating/runbook.md#lost-etcd-quorum
      - alert: CambiumClusterConflict
        expr: cambium_problems{kind="cluster_conflict"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found a node that two clusters claim."
          runbook: docs/operating/runbook.md#replaced-disk
      - alert: CambiumCorruption
        expr: cambium_problems{kind="corruption"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has found a damaged file."
          runbook: docs/operating/runbook.md#corrupt-file
      - alert: CambiumDiskFull
        expr: cambium_problems{kind="disk_full"} > 0
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."
          runbook: docs/operating/runbook.md#full-disk
      - alert: CambiumStoreFailing
        expr: cambium_problems{kind="store_failing"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its store."
          runbook: docs/operating/runbook.md#replaced-disk
      - alert: CambiumClockSkewed
        expr: cambium_clock_skewed == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} coordinates no requests, because its clock is wrong."
          runbook: docs/operating/runbook.md#wrong-clock
      - alert: CambiumOperationsFailing
        expr: |
          sum by (job, instance) (rate(cambium_operation_duration_seconds_count{outcome=~"failed|unknown"}[5m]))
          / sum by (job, instance) (rate(cambium_operation_duration_seconds_count[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "More than 1% of the operations at {{ $labels.instance }} fail. Run kvctl doctor."
          runbook: docs/operating/runbook.md
      - alert: CambiumNodeUnreachable
        expr: up{job=~"cambium.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook: docs/operating/runbook.md#dead-node
      - alert: CambiumNodeDown
        expr: max by (job) (cambium_members{state="down"}) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The cluster reports a node as down."
          runbook: docs/operating/runbook.md#dead-node
      - alert: CambiumNodeNotReady
        expr: cambium_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready. Run kvctl doctor."
          runbook: docs/operating/runbook.md
      - alert: CambiumMetadataUnavailable
        expr: cambium_metadata_reachable == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reach etcd."
          runbook: docs/operating/runbook.md#lost-etcd-quorum
      # Healing is often faster than a scrape, so CambiumCorruption may not fire.
      - alert: CambiumCorruptionFound
        expr: increase(cambium_corruptions_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found corrupt data in the last hour. Check its disk."
          runbook: docs/operating/runbook.md#corrupt-file
      - alert: CambiumRestoreUnfinished
        expr: max by (job) (cambium_problems{kind="restore_unfinished"}) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The cluster rejects all requests until kvctl backup restore has succeeded."
          runbook: docs/operating/runbook.md#restore
      - alert: CambiumDiskLow
        expr: cambium_disk_free_bytes / cambium_disk_total_bytes < 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Less than 20% of the disk of {{ $labels.instance }} is free."
          runbook: docs/operating/runbook.md#full-disk
      - alert: CambiumWriteStalls
        expr: sum by (job, instance) (rate(cambium_engine_write_stall_seconds_total[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} delays writes, because its flushes or compactions lag."
          runbook: docs/operating/deploy.md#tuning
      - alert: CambiumStoreSlow
        expr: cambium_problems{kind="store_slow"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Writes to the disk of {{ $labels.instance }} are slow."
          runbook: docs/operating/runbook.md#slow-disk-or-broken-link
      - alert: CambiumOverloaded
        expr: |
          sum by (job, instance) (rate(cambium_operation_duration_seconds_count{outcome="overloaded"}[5m])) > 0
          or rate(cambium_peer_requests_rejected_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects requests, because it is overloaded."
          runbook: docs/operating/runbook.md#overload
      - alert: CambiumSlowOperations
        expr: |
          histogram_quantile(0.99, sum by (job, instance, operation, le)
            (rate(cambium_operation_duration_seconds_bucket{operation=~"get|reserve|put"}[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The 99th percentile of {{ $labels.operation }} at {{ $labels.instance }} exceeds 250 ms."
          runbook: docs/operating/deploy.md#tuning
      - alert: CambiumHintsOld
        expr: cambium_hints_oldest_age_seconds > 3600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.target }} has not accepted writes for an hour."
          runbook: docs/operating/runbook.md#dead-node
      - alert: CambiumHintsRejected
        expr: increase(cambium_hints_rejected_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The hint backlog for {{ $labels.target }} has reached its limit."
          runbook: docs/operating/runbook.md#dead-node
      - alert: CambiumRepairBacklog
        expr: cambium_dirty_slots > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot finish a repair. Run kvctl repair and read its errors."
          runbook: docs/operating/runbook.md
      - alert: CambiumRepairOverdue
        expr: cambium_problems{kind="repair_overdue"} > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has missed its full repair. Run kvctl repair --all."
          runbook: docs/operating/runbook.md
      - alert: CambiumChangeBlocked
        expr: max by (job) (cambium_problems{kind="change_blocked"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A topology change is not advancing. Run kvctl doctor."
          runbook: docs/operating/runbook.md#dead-node
      - alert: CambiumEpochsDiffer
        expr: max by (job) (cambium_ring_epoch) != min by (job) (cambium_ring_epoch)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A node is not receiving topology updates. Check its network."
          runbook: docs/operating/deploy.md#network
      - alert: CambiumIncompatibleVersion
        expr: max by (job) (cambium_problems{kind="incompatible_version"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A node runs a release that does not support the cluster's version."
          runbook: docs/operating/runbook.md#upgrade
      - alert: CambiumClockOffset
        expr: |
          abs(cambium_clock_offset_seconds) - cambium_clock_offset_uncertainty_seconds
          > on (job, instance) group_left cambium_clock_max_offset_seconds / 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clocks of {{ $labels.instance }} and {{ $labels.peer }} differ."
          runbook: docs/operating/runbook.md#wrong-clock
      - alert: CambiumBackupOld
        expr: min by (job) (cambium_backup_age_seconds) > 2 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The cluster has no backup from the last two days."
          runbook: docs/operating/runbook.md#restore
      - alert: CambiumCertificateExpiring
        expr: cambium_problems{kind=~"certificate_expiring|certificate_expired"} > 0
        labels: {severity: warning}
        annotations:
          summary: "The certificate or a CA of {{ $labels.instance }} must be renewed. Run kvctl doctor."
          runbook: docs/operating/security.md#renew-certificates
