# Unit tests of the alert rules: promtool test rules deploy/monitoring/alerts_test.yml
#
# Each series has one sample per minute. Most tests include a similar series that must not fire.

rule_files:
  - alerts.yml

evaluation_interval: 1m

tests:
  - name: One node stops, and later the other one
    interval: 1m
    input_series:
      - series: up{job="dynakv", instance="a"}
        values: 0x20
      - series: up{job="dynakv", instance="b"}
        values: 1x9 0x10
      - series: up{job="other", instance="c"}
        values: 0x20
    alert_rule_test:
      - { alertname: DynaKVNodeDown, eval_time: 4m, exp_alerts: [] }
      - alertname: DynaKVNodeDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: dynakv, instance: a }
            exp_annotations:
              summary: Prometheus cannot scrape a.
              runbook_url: docs/operations/runbook.md#dynakvnodedown
      - { alertname: DynaKVClusterDown, eval_time: 10m, exp_alerts: [] }
      - alertname: DynaKVClusterDown
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: critical, job: dynakv }
            exp_annotations:
              summary: Prometheus cannot scrape any node of dynakv.
              runbook_url: docs/operations/runbook.md#dynakvclusterdown

  - name: One node is cut off, and later the others lose their quorum too
    interval: 1m
    input_series:
      - series: dynakv_shard_groups_without_quorum{job="dynakv", instance="a", keyspace="default"}
        values: 256x20
      - series: dynakv_shard_groups_without_quorum{job="dynakv", instance="b", keyspace="default"}
        values: 0x9 256x10
      - series: dynakv_shard_groups_quorum_at_risk{job="dynakv", instance="a", keyspace="default"}
        values: 0x20
      - series: dynakv_shard_groups_quorum_at_risk{job="dynakv", instance="b", keyspace="default"}
        values: 256x9 0x10
      - series: dynakv_shard_groups_without_quorum{job="dynakv-other", instance="c", keyspace="default"}
        values: 0x20
    alert_rule_test:
      - { alertname: DynaKVQuorumAtRisk, eval_time: 4m, exp_alerts: [] }
      - alertname: DynaKVQuorumAtRisk
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: dynakv, keyspace: default }
            exp_annotations:
              summary: 256 shard groups of keyspace default lose their quorum if one more node fails.
              runbook_url: docs/operations/runbook.md#dynakvquorumatrisk
      - { alertname: DynaKVQuorumLost, eval_time: 9m, exp_alerts: [] }
      - alertname: DynaKVQuorumLost
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: critical, job: dynakv, keyspace: default }
            exp_annotations:
              summary: 256 shard groups of keyspace default have no quorum.
              runbook_url: docs/operations/runbook.md#dynakvquorumlost
      - { alertname: DynaKVQuorumAtRisk, eval_time: 11m, exp_alerts: [] }

  - name: A short election does not fire, but a lasting lack of a leader does
    interval: 1m
    input_series:
      - series: dynakv_raft_groups_without_leader{job="dynakv", instance="a", keyspace="locks"}
        values: 0 5 0 5 5
      - series: dynakv_raft_groups_without_leader{job="dynakv", instance="b", keyspace="locks"}
        values: 0x4
    alert_rule_test:
      - { alertname: DynaKVNoLeader, eval_time: 1m, exp_alerts: [] }
      - alertname: DynaKVNoLeader
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: critical, job: dynakv, instance: a, keyspace: locks }
            exp_annotations:
              summary: 5 Raft groups of keyspace locks have no leader on a.
              runbook_url: docs/operations/runbook.md#dynakvnoleader

  - name: Disk a fills quickly, b is nearly full, c fills slowly and d is mostly empty
    interval: 1m
    input_series:
      - series: dynakv_disk_free_bytes{job="dynakv", instance="a"}
        values: 3500-5x40
      - series: dynakv_disk_size_bytes{job="dynakv", instance="a"}
        values: 10000x40
      - series: dynakv_disk_reserve_bytes{job="dynakv", instance="a"}
        values: 500x40
      - series: dynakv_disk_free_bytes{job="dynakv", instance="b"}
        values: 900x40
      - series: dynakv_disk_size_bytes{job="dynakv", instance="b"}
        values: 10000x40
      - series: dynakv_disk_reserve_bytes{job="dynakv", instance="b"}
        values: 500x40
      - series: dynakv_disk_free_bytes{job="dynakv", instance="c"}
        values: 3500-1x40
      - series: dynakv_disk_size_bytes{job="dynakv", instance="c"}
        values: 10000x40
      - series: dynakv_disk_reserve_bytes{job="dynakv", instance="c"}
        values: 500x40
      - series: dynakv_disk_free_bytes{job="dynakv", instance="d"}
        values: 9000-50x40
      - series: dynakv_disk_size_bytes{job="dynakv", instance="d"}
        values: 10000x40
      - series: dynakv_disk_reserve_bytes{job="dynakv", instance="d"}
        values: 500x40
    alert_rule_test:
      - { alertname: DynaKVDiskFilling, eval_time: 29m, exp_alerts: [] }
      - alertname: DynaKVDiskFilling
        eval_time: 35m
        exp_alerts:
          - exp_labels: { severity: warning, job: dynakv, instance: a }
            exp_annotations:
              summary: The disk of a is nearly full or will be full within a day.
              runbook_url: docs/operations/runbook.md#dynakvdiskfilling
          - exp_labels: { severity: warning, job: dynakv, instance: b }
            exp_annotations:
              summary: The disk of b is nearly full or will be full within a day.
              runbook_url: docs/operations/runbook.md#dynakvdiskfilling

  - name: Each problem of a node fires its own alert
    interval: 1m
    input_series:
      - series: dynakv_problem{job="dynakv", instance="a", kind="disk_full"}
        values: 1x60
      - series: dynakv_problem{job="dynakv", instance="b", kind="disk_stalled"}
        values: 1x60
      - series: dynakv_problem{job="dynakv", instance="c", kind="disk_backlogged"}
        values: 1x60
      - series: dynakv_problem{job="dynakv", instance="d", kind="clock_out_of_sync"}
        values: 1x60
      - series: dynakv_problem{job="dynakv", instance="e", kind="clock_behind"}
        values: 1x60
      - series: dynakv_problem{job="dynakv", instance="f", kind="replicas_diverge"}
        values: 1x60
      - series: dynakv_problem{job="dynakv", instance="g", kind="recovering"}
        values: 1x60
      - series: dynakv_problem{job="dynakv", instance="h", kind="restored_alone"}
        values: 1x60
      - series: dynakv_problem{job="dynakv", instance="i", kind="shutting_down"}
        values: 1x60
      - series: dynakv_problem{job="dynakv", instance="healthy", kind="disk_full"}
        values: 0x60
      - series: dynakv_problem{job="dynakv", instance="healthy", kind="disk_stalled"}
        values: 0x60
      - series: dynakv_problem{job="dynakv", instance="healthy", kind="clock_behind"}
        values: 0x60
      - series: dynakv_problem{job="dynakv", instance="healthy", kind="replicas_diverge"}
        values: 0x60
      - series: dynakv_problem{job="dynakv", instance="healthy", kind="recovering"}
        values: 0x60
    alert_rule_test:
      - alertname: DynaKVDiskFull
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: critical, job: dynakv, instance: a, kind: disk_full }
            exp_annotations:
              summary: a rejects writes because its disk is full.
              runbook_url: docs/operations/runbook.md#dynakvdiskfull
      - { alertname: DynaKVDiskSlow, eval_time: 1m, exp_alerts: [] }
      - alertname: DynaKVDiskSlow
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, job: dynakv, instance: b }
            exp_annotations:
              summary: The disk of b has stalled or cannot keep up with the writes.
              runbook_url: docs/operations/runbook.md#dynakvdiskslow
          - exp_labels: { severity: critical, job: dynakv, instance: c }
            exp_annotations:
              summary: The disk of c has stalled or cannot keep up with the writes.
              runbook_url: docs/operations/runbook.md#dynakvdiskslow
      - { alertname: DynaKVClockOutOfSync, eval_time: 1m, exp_alerts: [] }
      - alertname: DynaKVClockOutOfSync
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: critical, job: dynakv, instance: d }
            exp_annotations:
              summary: d rejects requests because of its clock.
              runbook_url: docs/operations/runbook.md#dynakvclockoutofsync
          - exp_labels: { severity: critical, job: dynakv, instance: e }
            exp_annotations:
              summary: e rejects requests because of its clock.
              runbook_url: docs/operations/runbook.md#dynakvclockoutofsync
      - alertname: DynaKVReplicasDiverge
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: dynakv, instance: f, kind: replicas_diverge }
            exp_annotations:
              summary: Repair cannot make the replicas on f equal to those of its peers.
              runbook_url: docs/operations/runbook.md#dynakvreplicasdiverge
      - { alertname: DynaKVRecoveryStuck, eval_time: 59m, exp_alerts: [] }
      - alertname: DynaKVRecoveryStuck
        eval_time: 1h
        exp_alerts:
          - exp_labels: { severity: warning, job: dynakv, instance: g, kind: recovering }
            exp_annotations:
              summary: g lost data more than an hour ago and has not recovered.
              runbook_url: docs/operations/runbook.md#dynakvrecoverystuck
          - exp_labels: { severity: warning, job: dynakv, instance: h, kind: restored_alone }
            exp_annotations:
              summary: h lost data more than an hour ago and has not recovered.
              runbook_url: docs/operations/runbook.md#dynakvrecoverystuck

  - name: Node a fails to write audit records, and b only suppresses a flood
    interval: 1m
    input_series:
      - series: dynakv_audit_records_dropped_total{job="dynakv", instance="a", reason="failed"}
        values: 0x5 3x30
      - series: dynakv_audit_records_dropped_total{job="dynakv", instance="b", reason="suppressed"}
        values: 0+100x35
    alert_rule_test:
      - alertname: DynaKVAuditLogFailing
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: dynakv, instance: a, reason: failed }
            exp_annotations:
              summary: a cannot write its audit log and is losing records.
              runbook_url: docs/operations/runbook.md#dynakvauditlogfailing
      - { alertname: DynaKVAuditLogFailing, eval_time: 30m, exp_alerts: [] }

  - name: Node a was salvaged 23 hours and 58 minutes before the start, and b long before
    interval: 1m
    input_series:
      - series: dynakv_last_salvage_timestamp_seconds{job="dynakv", instance="a"}
        values: -86280+0x5
      - series: dynakv_last_salvage_timestamp_seconds{job="dynakv", instance="b"}
        values: -1000000000+0x5
    alert_rule_test:
      - alertname: DynaKVCorruption
        eval_time: 1m
        exp_alerts:
          - exp_labels: { severity: warning, job: dynakv, instance: a }
            exp_annotations:
              summary: a has salvaged a corrupt database within the last day.
              runbook_url: docs/operations/runbook.md#dynakvcorruption
      - { alertname: DynaKVCorruption, eval_time: 3m, exp_alerts: [] }

  - name: Authentication is off on a
    interval: 1m
    input_series:
      - series: dynakv_problem{job="dynakv", instance="a", kind="authentication_off"}
        values: 1+0x10
    alert_rule_test:
      - alertname: DynaKVAuthenticationOff
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, job: dynakv, instance: a, kind: authentication_off }
            exp_annotations:
              summary: a gives every client full access although the cluster has users.
              runbook_url: docs/operations/runbook.md#dynakvauthenticationoff

  - name: The certificate of a expires soon, and the files of b are inconsistent for a moment
    interval: 1m
    input_series:
      - series: dynakv_problem{job="dynakv", instance="a", kind="certificate_expiring"}
        values: 1+0x10
      - series: dynakv_problem{job="dynakv", instance="b", kind="certificate_reload_failed"}
        values: 0 0 0 0 0 1 1 0
    alert_rule_test:
      - alertname: DynaKVCertificate
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: warning, job: dynakv, instance: a }
            exp_annotations:
              summary: The certificate of a expires soon or cannot be reloaded.
              runbook_url: docs/operations/runbook.md#dynakvcertificate

  - name: Only the node with the wrong clock is named
    interval: 1m
    input_series:
      - series: dynakv_peer_clock_offset_seconds{job="dynakv", instance="a", peer="n2"}
        values: 0.02+0x5
      - series: dynakv_peer_clock_offset_seconds{job="dynakv", instance="a", peer="n3"}
        values: -0.3+0x5
      - series: dynakv_peer_clock_offset_seconds{job="dynakv", instance="b", peer="n1"}
        values: -0.02+0x5
      - series: dynakv_peer_clock_offset_seconds{job="dynakv", instance="b", peer="n3"}
        values: -0.32+0x5
      - series: dynakv_peer_clock_offset_seconds{job="dynakv", instance="c", peer="n1"}
        values: 0.3+0x5
      - series: dynakv_peer_clock_offset_seconds{job="dynakv", instance="c", peer="n2"}
        values: 0.32+0x5
    alert_rule_test:
      - { alertname: DynaKVClockOffset, eval_time: 4m, exp_alerts: [] }
      - alertname: DynaKVClockOffset
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: warning, job: dynakv, peer: n3 }
            exp_annotations:
              summary: The clock of node n3 is more than 100 ms off.
              runbook_url: docs/operations/runbook.md#dynakvclockoffset

  - name: Repair with n2 is overdue, n3 has a new keyspace and n4 is down
    interval: 1m
    input_series:
      - series: dynakv_repair_interval_seconds{job="dynakv", instance="a"}
        values: 600x100
      - series: dynakv_repair_age_seconds{job="dynakv", instance="a", peer="n2", keyspace="default"}
        values: 0+60x100
      - series: dynakv_repair_age_seconds{job="dynakv", instance="a", peer="n3", keyspace="default"}
        values: 300x100
      - series: dynakv_repair_age_seconds{job="dynakv", instance="a", peer="n3", keyspace="new"}
        values: _x80 90000+60x9 0+60x10
      - series: dynakv_repair_age_seconds{job="dynakv", instance="a", peer="n4", keyspace="default"}
        values: 0+60x100
      - series: dynakv_peer_up{job="dynakv", instance="a", peer="n2"}
        values: 1x100
      - series: dynakv_peer_up{job="dynakv", instance="a", peer="n3"}
        values: 1x100
      - series: dynakv_peer_up{job="dynakv", instance="a", peer="n4"}
        values: 0x100
    alert_rule_test:
      - { alertname: DynaKVRepairOverdue, eval_time: 89m, exp_alerts: [] }
      - alertname: DynaKVRepairOverdue
        eval_time: 91m
        exp_alerts:
          - exp_labels: { severity: warning, job: dynakv, peer: n2, instance: a }
            exp_annotations:
              summary: a has not completed a repair with node n2 for 1h 31m 0s.
              runbook_url: docs/operations/runbook.md#dynakvrepairoverdue

  - name: One backup is old, one is recent, and an old and a new cluster have none
    interval: 5m
    input_series:
      - series: dynakv_last_backup_timestamp_seconds{job="old", instance="a"}
        values: 3600x340
      - series: dynakv_last_backup_timestamp_seconds{job="recent", instance="b"}
        values: 3600x340
      - series: dynakv_last_backup_timestamp_seconds{job="recent", instance="c"}
        values: 3600x299 90000x40
      - series: dynakv_uptime_seconds{job="recent", instance="c"}
        values: 0+300x340
      - series: dynakv_last_backup_timestamp_seconds{job="never", instance="d"}
        values: 0x340
      - series: dynakv_uptime_seconds{job="never", instance="d"}
        values: 0+300x340
      - series: dynakv_last_backup_timestamp_seconds{job="new", instance="e"}
        values: _x300 0x40
      - series: dynakv_uptime_seconds{job="new", instance="e"}
        values: _x300 0+300x40
    alert_rule_test:
      - { alertname: DynaKVBackupOverdue, eval_time: 26h, exp_alerts: [] }
      - alertname: DynaKVBackupOverdue
        eval_time: 28h
        exp_alerts:
          - exp_labels: { severity: warning, job: old }
            exp_annotations:
              summary: The cluster has had no complete backup for 1d 3h 0m 0s.
              runbook_url: docs/operations/runbook.md#dynakvbackupoverdue
          - exp_labels: { severity: warning, job: never }
            exp_annotations:
              summary: The cluster has had no complete backup for 1d 4h 0m 0s.
              runbook_url: docs/operations/runbook.md#dynakvbackupoverdue
