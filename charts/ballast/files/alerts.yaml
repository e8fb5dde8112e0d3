# Prometheus rules for Ballast. The chart wraps them in a PrometheusRule; the file also works as it is.
# Every alert needs a case in tests/monitoring/alerts.yaml.
groups:
  - name: ballast-volumes
    rules:
      # One series for each volume. It has no PVC labels while no operator reports the volume.
      - record: ballast:volume_pvc:info
        expr: |
          group by (volume, pvc, pvc_namespace) (ballast_volume_info)
          or on (volume) group by (volume) (ballast_volume_state or ballast_replica_failed)
      - alert: BallastVolumeOffline
        expr: |
          max by (volume, pvc, pvc_namespace) (ballast_volume_phase{phase="Offline"}) == 1
          unless on (volume) ballast_volume_restoring == 1
          unless on (volume) ballast_volume_cause{cause=~"Reverting|Standby"} == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Volume {{ $labels.volume }} (PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }}) is offline.
          runbook_url: docs/runbook.md#a-volume-is-offline
      - alert: BallastVolumeDegraded
        expr: |
          max by (volume, pvc, pvc_namespace) (ballast_volume_phase{phase="Degraded"}) == 1
          or max by (volume, pvc, pvc_namespace) (ballast_volume_cause{cause=~"ReplicasMissing|WitnessMissing|BlocksLost"}) == 1
          and on (volume) ballast_volume_cause{cause="Standby"} == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Volume {{ $labels.volume }} (PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }}) has reduced redundancy.
          runbook_url: docs/runbook.md#a-volume-is-degraded
      - alert: BallastVolumeNotReady
        expr: |
          max by (volume, pvc, pvc_namespace) (ballast_volume_phase{phase=~"Init|Unknown|Invalid"}) == 1
          unless on (volume) ballast_volume_restoring == 1
          or max by (volume, pvc, pvc_namespace) (ballast_volume_cause{cause="Reverting"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Volume {{ $labels.volume }} (PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }}) is not created yet, invalid, being reverted, or in an unknown state.
          runbook_url: docs/runbook.md#kubernetes-events-and-conditions
      - alert: BallastVolumeIOBlocked
        expr: |
          (max by (volume) (ballast_volume_state{state=~"opening|waiting"}) == 1)
          * on (volume) group_left (pvc, pvc_namespace) ballast:volume_pvc:info
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: I/O on volume {{ $labels.volume }} (PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }}) waits for a leader.
          runbook_url: docs/runbook.md#a-volume-is-offline
      - alert: BallastVolumeSlow
        expr: |
          (histogram_quantile(0.99, sum by (le, volume)
            (rate(ballast_volume_io_seconds_bucket{kind="write", stage="total"}[5m]))) > 0.5)
          * on (volume) group_left (pvc, pvc_namespace) ballast:volume_pvc:info
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: One write in a hundred to volume {{ $labels.volume }} (PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }}) takes over 0.5 s.
          runbook_url: docs/runbook.md#io-is-slow
      - alert: BallastReplicaLagging
        expr: |
          (max by (volume, replica) (ballast_replica_lag_seconds) > 60
            and on (volume, replica) ballast_replica_state{state="catching_up"} == 1)
          * on (volume) group_left (pvc, pvc_namespace) ballast:volume_pvc:info
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Replica {{ $labels.replica }} of volume {{ $labels.volume }} (PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }}) is over a minute behind.
          runbook_url: docs/runbook.md#a-volume-is-degraded
      - alert: BallastRebuildStalled
        expr: |
          (max by (volume, replica) (max_over_time(ballast_replica_state{state="stalled"}[2m])) == 1)
          * on (volume) group_left (pvc, pvc_namespace) ballast:volume_pvc:info
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The rebuild of replica {{ $labels.replica }} of volume {{ $labels.volume }} (PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }}) keeps failing.
          runbook_url: docs/runbook.md#a-rebuild-is-stalled
      - alert: BallastReplicaFailed
        expr: |
          (max by (volume, pool) (ballast_replica_failed) == 1)
          * on (volume) group_left (pvc, pvc_namespace) ballast:volume_pvc:info
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The replica of volume {{ $labels.volume }} (PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }}) in pool {{ $labels.pool }} has failed.
          runbook_url: docs/runbook.md#a-replica-has-failed
      - alert: BallastVolumeWiped
        expr: |
          (max by (volume) (max_over_time(ballast_rewind_wipe_timestamp_seconds[2m])) > bool 0)
          * on (volume) group_left (pvc, pvc_namespace) ballast:volume_pvc:info
        labels: {severity: warning}
        annotations:
          summary: Most data of volume {{ $labels.volume }} (PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }}) was overwritten or discarded within a minute.
          runbook_url: docs/runbook.md#a-volume-was-wiped
      - alert: BallastHistoryFrozen
        expr: |
          (max by (volume) (max_over_time(ballast_rewind_frozen[2m])) == 1)
          * on (volume) group_left (pvc, pvc_namespace) ballast:volume_pvc:info
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: The rewind history of volume {{ $labels.volume }} (PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }}) is still frozen.
          runbook_url: docs/runbook.md#history-is-frozen
      - alert: BallastHistoryPaused
        expr: |
          (max by (volume) (ballast_rewind_paused) == 1)
          * on (volume) group_left (pvc, pvc_namespace) ballast:volume_pvc:info
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: No rewind history is recorded for volume {{ $labels.volume }} (PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }}).
          runbook_url: docs/runbook.md#history-is-not-recorded
      - alert: BallastHistoryShortened
        expr: |
          (max by (volume) (ballast_rewind_shortened) == 1)
          * on (volume) group_left (pvc, pvc_namespace) ballast:volume_pvc:info
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The rewind window of volume {{ $labels.volume }} (PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }}) is shorter than its setting.
          runbook_url: docs/runbook.md#history-is-shortened
  - name: ballast-pools
    rules:
      - alert: BallastPoolOffline
        expr: |
          max by (pool, node) (ballast_pool_phase{phase=~"Offline|Unknown|Error"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Pool {{ $labels.pool }} on {{ $labels.node }} is not serving.
          runbook_url: docs/runbook.md#a-pool-does-not-start
      - alert: BallastPoolRestarting
        expr: |
          max by (pod) (changes(ballast_start_time_seconds{component="pool"}[1h])) >= 2
        labels: {severity: warning}
        annotations:
          summary: The pool in pod {{ $labels.pod }} has restarted repeatedly in the last hour.
          runbook_url: docs/runbook.md#a-pool-is-faulted
      - alert: BallastPoolNearlyFull
        expr: |
          max by (pool) (ballast_pool_nearly_full) == 1 unless on (pool) ballast_pool_full == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Pool {{ $labels.pool }} will soon refuse new writes.
          runbook_url: docs/runbook.md#a-pool-is-full
      - alert: BallastPoolFull
        expr: |
          max by (pool) (ballast_pool_full) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Pool {{ $labels.pool }} refuses new writes.
          runbook_url: docs/runbook.md#a-pool-is-full
      - alert: BallastPoolSlow
        expr: |
          max by (pool) (ballast_pool_slow) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disks of pool {{ $labels.pool }} are much slower than those of its peers.
          runbook_url: docs/runbook.md#a-pool-or-link-is-slow
      - alert: BallastClockWrong
        expr: |
          max by (node) (ballast_pool_cause{cause="ClockWrong"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clock of node {{ $labels.node }} differs from those of its peers.
          runbook_url: docs/runbook.md#a-clock-is-wrong
      - alert: BallastNetworkFallback
        expr: |
          max by (node) (ballast_pool_cause{cause=~"NoStorageAddress|StoragePeerUnreachable"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Node {{ $labels.node }} replicates outside the storage network.
          runbook_url: docs/runbook.md#the-storage-network-is-not-used
      - alert: BallastLinkSlow
        expr: |
          max by (pool, peer_pool_id) (ballast_link_slow) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The link from pool {{ $labels.pool }} to the pool with id {{ $labels.peer_pool_id }} is slow or drops large packets.
          runbook_url: docs/runbook.md#a-pool-or-link-is-slow
      - alert: BallastReplicaRecovering
        expr: |
          max by (pool, volume) (ballast_replica_recovering) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The replica of {{ $labels.volume }} in pool {{ $labels.pool }} may have lost writes, and is not repaired yet.
          runbook_url: docs/runbook.md#a-replica-is-recovering
      - alert: BallastReplicaForked
        expr: |
          max by (pool, volume) (ballast_replica_forked) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The replica of {{ $labels.volume }} in pool {{ $labels.pool }} may have writes that the volume has lost.
          runbook_url: docs/runbook.md#a-replica-is-forked
      - alert: BallastBlocksLost
        expr: |
          max by (volume) (ballast_replica_lost_blocks) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Volume {{ $labels.volume }} has blocks that cannot be read or repaired.
          runbook_url: docs/runbook.md#a-block-is-corrupt
      - alert: BallastReplicasDiffer
        expr: |
          max by (volume) (ballast_volume_differing_replicas) > 0
        labels: {severity: critical}
        annotations:
          summary: The replicas of volume {{ $labels.volume }} differ.
          runbook_url: docs/runbook.md#replicas-differ
      - alert: BallastDeviceUnhealthy
        expr: |
          min by (pool, device) (ballast_device_healthy) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Device {{ $labels.device }} of pool {{ $labels.pool }} is unhealthy.
          runbook_url: docs/runbook.md#a-device-is-unhealthy
      - alert: BallastDiskFailing
        expr: |
          max by (node, block_device) (ballast_block_device_cause{cause="Failing"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Disk {{ $labels.block_device }} on node {{ $labels.node }} predicts its own failure.
          runbook_url: docs/runbook.md#a-device-is-unhealthy
      - alert: BallastDeviceErrors
        expr: |
          sum by (pool, device) (increase(ballast_device_bad_blocks_total[1h])) > 0
          or sum by (pool, device) (increase(ballast_mirror_leg_errors_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: Device {{ $labels.device }} of pool {{ $labels.pool }} had corrupt or unreadable blocks in the last hour.
          runbook_url: docs/runbook.md#a-block-is-corrupt
      - alert: BallastScrubFoundDataLoss
        expr: |
          max by (pool) (ballast_scrub_last_unrepaired_blocks) > 0
        labels: {severity: critical}
        annotations:
          summary: The last scrub of pool {{ $labels.pool }} could not repair every corrupt block.
          runbook_url: docs/runbook.md#a-block-is-corrupt
      - alert: BallastScrubOverdue
        expr: |
          time() - max by (pool) (ballast_scrub_last_timestamp_seconds) > 35 * 86400
        for: 60m
        labels: {severity: info}
        annotations:
          summary: Pool {{ $labels.pool }} has not finished a scrub for five weeks.
          runbook_url: docs/runbook.md#scrub
  - name: ballast-backups
    rules:
      # 26 hours. The chart replaces it with metrics.rules.backupMaxAgeHours.
      - record: ballast:backup_max_age:seconds
        expr: vector(93600)
      - alert: BallastBackupFailed
        expr: |
          max by (pvc, pvc_namespace, location) (ballast_backup_last_failed) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The last backup of PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }} to {{ $labels.location }} failed.
          runbook_url: docs/runbook.md#a-backup-has-failed
      - alert: BallastBackupOverdue
        expr: |
          max by (pvc, pvc_namespace, location) (ballast_backup_age_seconds) > scalar(ballast:backup_max_age:seconds)
          and on (pvc, pvc_namespace, location) ballast_backup_scheduled == 1
          and on (pvc, pvc_namespace) ballast_volume_info
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The newest backup of PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }} in {{ $labels.location }} is too old.
          runbook_url: docs/runbook.md#a-backup-is-overdue
      - alert: BallastBackupUnfinished
        expr: |
          max by (pvc, pvc_namespace, location) (ballast_backup_unfinished_seconds) > 12 * 3600
        labels: {severity: warning}
        annotations:
          summary: A backup of PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }} to {{ $labels.location }} has not finished in 12 hours.
          runbook_url: docs/runbook.md#a-backup-is-overdue
      - alert: BallastBackupVerificationFailed
        expr: |
          max by (pvc, pvc_namespace, location) (ballast_backup_last_verification_failed) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A backup of PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }} in {{ $labels.location }} failed its verification.
          runbook_url: docs/runbook.md#a-backup-is-damaged
      - alert: BallastBackupDamaged
        expr: |
          max by (location) (ballast_backup_location_damaged_backups) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Backups in location {{ $labels.location }} are damaged.
          runbook_url: docs/runbook.md#a-backup-is-damaged
      - alert: BallastScheduleNotRunning
        expr: |
          max by (schedule, pvc_namespace) (ballast_schedule_phase{phase="Invalid"}) == 1
          or time() - max by (schedule, pvc_namespace) (ballast_schedule_next_timestamp_seconds) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: VolumeSchedule {{ $labels.pvc_namespace }}/{{ $labels.schedule }} is invalid or has missed its time.
          runbook_url: docs/runbook.md#a-backup-is-overdue
      - alert: BallastBackupLocationUnavailable
        expr: |
          min by (location) (ballast_backup_location_available) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Backup location {{ $labels.location }} is unavailable.
          runbook_url: docs/runbook.md#a-backup-has-failed
      - alert: BallastRestoreFailed
        expr: |
          max by (restore, pvc, pvc_namespace) (ballast_restore_phase{phase="Failed"}) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: VolumeRestore {{ $labels.restore }} into PVC {{ $labels.pvc_namespace }}/{{ $labels.pvc }} failed.
          runbook_url: docs/runbook.md#a-restore-has-failed
      - alert: BallastContinuousBackupStalled
        expr: |
          max by (schedule, pvc_namespace) (ballast_schedule_continuous_lag_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The continuous backup of VolumeSchedule {{ $labels.pvc_namespace }}/{{ $labels.schedule }} is over 10 minutes behind.
          runbook_url: docs/runbook.md#a-standby-lags
      - alert: BallastStandbyLagging
        expr: |
          max by (standby, pvc_namespace) (ballast_standby_lag_seconds > ballast_standby_max_lag_seconds)
          or max by (standby, pvc_namespace) (ballast_standby_phase{phase="Failed"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: VolumeStandby {{ $labels.pvc_namespace }}/{{ $labels.standby }} is too far behind its source, or has failed.
          runbook_url: docs/runbook.md#a-standby-lags
  - name: ballast-components
    rules:
      - alert: BallastOperatorMissing
        expr: |
          absent(ballast_leader{job="ballast-operator"} == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No Ballast operator is active. Volumes are not repaired, and health and backup alerts cannot fire.
          runbook_url: docs/runbook.md#a-component-is-down
      - alert: BallastComponentDown
        expr: |
          max by (job, pod) (up{job=~"ballast-.+"}) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.job }} pod {{ $labels.pod }}.
          runbook_url: docs/runbook.md#a-component-is-down
      - alert: BallastWatchFailing
        expr: |
          sum by (kind) (increase(ballast_watch_errors_total[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The operator cannot watch {{ $labels.kind }} objects, so their alerts cannot fire.
          runbook_url: docs/runbook.md#a-watch-fails
      - alert: BallastCSICallsFailing
        expr: |
          sum by (job, pod, method) (increase(ballast_csi_calls_total{code!="Ok"}[10m])) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.method }} keeps failing in {{ $labels.pod }}."
          runbook_url: docs/runbook.md#csi-calls-fail
