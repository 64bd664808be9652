# Prometheus alert rules for DynaKV. A critical alert means that requests are failing. A warning
# means that they will fail unless an operator acts.
#
# Each `runbook_url` is relative to the root of the repository. To make the links work in
# notifications, prefix them with the address at which you publish the documentation.
#
# After a change, run the unit tests: promtool test rules deploy/monitoring/alerts_test.yml

groups:
  - name: dynakv-availability
    rules:
      - alert: DynaKVClusterDown
        expr: max by (job) (up{job=~"dynakv.*"}) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus cannot scrape any node of {{ $labels.job }}."
          runbook_url: docs/operations/runbook.md#dynakvclusterdown

      # A node that is cut off from the others reports a lost quorum although the majority still
      # serves every key. The minimum selects the node that reaches the most replicas.
      - alert: DynaKVQuorumLost
        expr: min by (job, keyspace) (dynakv_shard_groups_without_quorum) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} shard groups of keyspace {{ $labels.keyspace }} have no quorum."
          runbook_url: docs/operations/runbook.md#dynakvquorumlost

      # The delay allows for the restart of a node.
      - alert: DynaKVQuorumAtRisk
        expr: max by (job, keyspace) (dynakv_shard_groups_quorum_at_risk) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} shard groups of keyspace {{ $labels.keyspace }} lose their quorum if one more node fails."
          runbook_url: docs/operations/runbook.md#dynakvquorumatrisk

      - alert: DynaKVNodeDown
        expr: up{job=~"dynakv.*"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
          runbook_url: docs/operations/runbook.md#dynakvnodedown

      - alert: DynaKVNoLeader
        expr: dynakv_raft_groups_without_leader > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} Raft groups of keyspace {{ $labels.keyspace }} have no leader on {{ $labels.instance }}."
          runbook_url: docs/operations/runbook.md#dynakvnoleader

  - name: dynakv-storage
    rules:
      # A node rejects writes when its free space falls below the reserve. The first condition ignores
      # bursts of writes on a disk that is mostly empty.
      - alert: DynaKVDiskFilling
        expr: |
          (
            dynakv_disk_free_bytes < 0.4 * dynakv_disk_size_bytes
            and predict_linear(dynakv_disk_free_bytes[6h], 24 * 3600) < dynakv_disk_reserve_bytes
          )
          or dynakv_disk_free_bytes < 2 * dynakv_disk_reserve_bytes
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full or will be full within a day."
          runbook_url: docs/operations/runbook.md#dynakvdiskfilling

      - alert: DynaKVDiskFull
        expr: dynakv_problem{kind="disk_full"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} rejects writes because its disk is full."
          runbook_url: docs/operations/runbook.md#dynakvdiskfull

      - alert: DynaKVDiskSlow
        expr: max without (kind) (dynakv_problem{kind=~"disk_stalled|disk_backlogged"}) == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The disk of {{ $labels.instance }} has stalled or cannot keep up with the writes."
          runbook_url: docs/operations/runbook.md#dynakvdiskslow

      # A node restarts after corruption, which would reset a counter. This timestamp is persistent.
      - alert: DynaKVCorruption
        expr: time() - dynakv_last_salvage_timestamp_seconds < 24 * 3600
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has salvaged a corrupt database within the last day."
          runbook_url: docs/operations/runbook.md#dynakvcorruption

  - name: dynakv-consistency
    rules:
      # An offset shows on both nodes of a pair. The rule names the node whose clock differs from the
      # clocks of most of its peers. `dynakv-admin status` uses the same threshold.
      - alert: DynaKVClockOffset
        expr: avg by (job, peer) (abs(dynakv_peer_clock_offset_seconds) > bool 0.1) > 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of node {{ $labels.peer }} is more than 100 ms off."
          runbook_url: docs/operations/runbook.md#dynakvclockoffset

      - alert: DynaKVClockOutOfSync
        expr: max without (kind) (dynakv_problem{kind=~"clock_out_of_sync|clock_behind"}) == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} rejects requests because of its clock."
          runbook_url: docs/operations/runbook.md#dynakvclockoutofsync

      # Until the first repair of a new keyspace, its age is the uptime of the node. The delay must
      # therefore be longer than `repair.interval_ms`.
      - alert: DynaKVRepairOverdue
        expr: |
          max by (job, instance, peer) (dynakv_repair_age_seconds)
            > on (job, instance) group_left () 6 * dynakv_repair_interval_seconds
          unless on (job, instance, peer) dynakv_peer_up == 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not completed a repair with node {{ $labels.peer }} for {{ $value | humanizeDuration }}."
          runbook_url: docs/operations/runbook.md#dynakvrepairoverdue

      - alert: DynaKVReplicasDiverge
        expr: dynakv_problem{kind="replicas_diverge"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Repair cannot make the replicas on {{ $labels.instance }} equal to those of its peers."
          runbook_url: docs/operations/runbook.md#dynakvreplicasdiverge

      - alert: DynaKVRecoveryStuck
        expr: dynakv_problem{kind=~"recovering|restored_alone"} == 1
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} lost data more than an hour ago and has not recovered."
          runbook_url: docs/operations/runbook.md#dynakvrecoverystuck

  - name: dynakv-security
    rules:
      - alert: DynaKVAuthenticationOff
        expr: dynakv_problem{kind="authentication_off"} == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} gives every client full access although the cluster has users."
          runbook_url: docs/operations/runbook.md#dynakvauthenticationoff

      # The limit suits a daily backup. A cluster without any backup counts from the start of its nodes.
      - alert: DynaKVBackupOverdue
        expr: |
          time() - max by (job) (dynakv_last_backup_timestamp_seconds > 0) > 26 * 3600
          or max by (job) (dynakv_uptime_seconds) > 26 * 3600
            and max by (job) (dynakv_last_backup_timestamp_seconds) == 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The cluster has had no complete backup for {{ $value | humanizeDuration }}."
          runbook_url: docs/operations/runbook.md#dynakvbackupoverdue

      - alert: DynaKVCertificate
        expr: max without (kind) (dynakv_problem{kind=~"certificate_expiring|certificate_reload_failed"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires soon or cannot be reloaded."
          runbook_url: docs/operations/runbook.md#dynakvcertificate

      - alert: DynaKVAuditLogFailing
        expr: increase(dynakv_audit_records_dropped_total{reason="failed"}[15m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log and is losing records."
          runbook_url: docs/operations/runbook.md#dynakvauditlogfailing
