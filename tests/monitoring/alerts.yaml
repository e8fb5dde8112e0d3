# `promtool test rules` cases for the chart's alerts; tests/chart.sh runs them on the rendered rules.
# Each case has series that must fire and series that must not.
rule_files: [rules.yaml]
tests:
  - name: "BallastVolumeOffline: a volume that is being restored has no target"
    interval: 1m
    input_series:
      - {series: 'ballast_volume_phase{volume="a", pvc="data", pvc_namespace="shop", pod="x", phase="Offline"}', values: '1+0x90'}
      - {series: 'ballast_volume_phase{volume="a", pvc="data", pvc_namespace="shop", pod="y", phase="Offline"}', values: '1+0x90'}
      - {series: 'ballast_volume_phase{volume="b", pvc="logs", pvc_namespace="shop", phase="Offline"}', values: '1+0x90'}
      - {series: 'ballast_volume_restoring{volume="b", pvc="logs", pvc_namespace="shop"}', values: '1+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastVolumeOffline", alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{volume="a", pvc="data", pvc_namespace="shop", severity="critical"}', value: 1}
    alert_rule_test:
      - eval_time: 3m
        alertname: BallastVolumeOffline
        exp_alerts:
          - exp_labels: {volume: a, pvc: data, pvc_namespace: shop, severity: critical}
            exp_annotations:
              summary: Volume a (PVC shop/data) is offline.
              runbook_url: https://docs.example.com/runbook#a-volume-is-offline
  - name: "BallastVolumeOffline: a standby and a running revert are silent, until they lack a replica or last long"
    interval: 1m
    input_series:
      - {series: 'ballast_volume_phase{volume="a", phase="Offline"}', values: '1+0x90'}
      - {series: 'ballast_volume_cause{volume="a", cause="RevertAbandoned"}', values: '1+0x90'}
      - {series: 'ballast_volume_phase{volume="b", phase="Offline"}', values: '1+0x90'}
      - {series: 'ballast_volume_cause{volume="b", cause="Reverting"}', values: '1+0x90'}
      - {series: 'ballast_volume_phase{volume="c", phase="Offline"}', values: '1+0x90'}
      - {series: 'ballast_volume_cause{volume="c", cause="Standby"}', values: '1+0x90'}
      - {series: 'ballast_volume_phase{volume="d", phase="Offline"}', values: '1+0x90'}
      - {series: 'ballast_volume_cause{volume="d", cause="Standby"}', values: '1+0x90'}
      - {series: 'ballast_volume_cause{volume="d", cause="ReplicasMissing"}', values: '1+0x90'}
    promql_expr_test:
      - expr: sum by (volume) (ALERTS{alertname="BallastVolumeOffline", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{volume="a"}', value: 1}
      - expr: sum by (volume) (ALERTS{alertname="BallastVolumeNotReady", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{volume="b"}', value: 1}
      - expr: sum by (volume) (ALERTS{alertname="BallastVolumeDegraded", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{volume="d"}', value: 1}
  - name: "BallastVolumeDegraded: a short repair is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_volume_phase{volume="a", pvc="data", pvc_namespace="shop", phase="Degraded"}', values: '1+0x90'}
      - {series: 'ballast_volume_phase{volume="b", pvc="logs", pvc_namespace="shop", phase="Degraded"}', values: '0+0x5 1+0x10'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastVolumeDegraded", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{volume="a", pvc="data", pvc_namespace="shop", severity="warning"}', value: 1}
  - name: "BallastVolumeNotReady: a healthy volume is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_volume_phase{volume="a", pvc="data", pvc_namespace="shop", phase="Invalid"}', values: '1+0x90'}
      - {series: 'ballast_volume_phase{volume="a", pvc="data", pvc_namespace="shop", phase="Init"}', values: '0+0x90'}
      - {series: 'ballast_volume_phase{volume="b", pvc="logs", pvc_namespace="shop", phase="Healthy"}', values: '1+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastVolumeNotReady", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{volume="a", pvc="data", pvc_namespace="shop", severity="warning"}', value: 1}
  - name: "BallastVolumeIOBlocked: it also fires for a volume that no operator reports"
    interval: 1m
    input_series:
      - {series: 'ballast_volume_info{volume="a", pvc="data", pvc_namespace="shop"}', values: '1+0x90'}
      - {series: 'ballast_volume_state{volume="a", state="waiting"}', values: '1+0x90'}
      - {series: 'ballast_volume_state{volume="b", state="opening"}', values: '1+0x90'}
      - {series: 'ballast_volume_state{volume="c", state="waiting"}', values: '0+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastVolumeIOBlocked", alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{volume="a", pvc="data", pvc_namespace="shop", severity="critical"}', value: 1}
          - {labels: '{volume="b", severity="critical"}', value: 1}
  - name: "BallastVolumeSlow: fast and idle volumes are silent"
    interval: 1m
    input_series:
      - {series: 'ballast_volume_info{volume="a", pvc="data", pvc_namespace="shop"}', values: '1+0x90'}
      - {series: 'ballast_volume_io_seconds_bucket{volume="a", kind="write", stage="total", le="0.262144"}', values: '0+90x90'}
      - {series: 'ballast_volume_io_seconds_bucket{volume="a", kind="write", stage="total", le="1.048576"}', values: '0+100x90'}
      - {series: 'ballast_volume_io_seconds_bucket{volume="a", kind="write", stage="total", le="+Inf"}', values: '0+100x90'}
      - {series: 'ballast_volume_io_seconds_bucket{volume="b", kind="write", stage="total", le="0.262144"}', values: '0+100x90'}
      - {series: 'ballast_volume_io_seconds_bucket{volume="b", kind="write", stage="total", le="1.048576"}', values: '0+100x90'}
      - {series: 'ballast_volume_io_seconds_bucket{volume="b", kind="write", stage="total", le="+Inf"}', values: '0+100x90'}
      - {series: 'ballast_volume_io_seconds_bucket{volume="c", kind="write", stage="total", le="0.262144"}', values: '0+0x90'}
      - {series: 'ballast_volume_io_seconds_bucket{volume="c", kind="write", stage="total", le="1.048576"}', values: '0+0x90'}
      - {series: 'ballast_volume_io_seconds_bucket{volume="c", kind="write", stage="total", le="+Inf"}', values: '0+0x90'}
      - {series: 'ballast_volume_state{volume="b", state="online"}', values: '1+0x90'}
      - {series: 'ballast_volume_state{volume="c", state="online"}', values: '1+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastVolumeSlow", alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{volume="a", pvc="data", pvc_namespace="shop", severity="warning"}', value: 1}
  - name: "BallastReplicaLagging: a rebuild is not lag"
    interval: 1m
    input_series:
      - {series: 'ballast_volume_info{volume="a", pvc="data", pvc_namespace="shop"}', values: '1+0x90'}
      - {series: 'ballast_replica_lag_seconds{replica="a", volume="a"}', values: '90+0x90'}
      - {series: 'ballast_replica_lag_seconds{replica="b", volume="a"}', values: '900+0x90'}
      - {series: 'ballast_replica_state{volume="a", replica="a", state="catching_up"}', values: '1+0x90'}
      - {series: 'ballast_replica_state{volume="a", replica="b", state="catching_up"}', values: '0+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastReplicaLagging", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{volume="a", pvc="data", pvc_namespace="shop", replica="a", severity="warning"}', value: 1}
  - name: "BallastRebuildStalled: retries do not reset it, and one error is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_volume_info{volume="a", pvc="data", pvc_namespace="shop"}', values: '1+0x90'}
      - {series: 'ballast_replica_state{volume="a", replica="2", state="stalled"}', values: '1 1 1 1 0 1 1 1 1 1 1 1'}
      - {series: 'ballast_replica_state{volume="a", replica="3", state="stalled"}', values: '1 0+0x20'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastRebuildStalled", alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{volume="a", pvc="data", pvc_namespace="shop", replica="2", severity="warning"}', value: 1}
  - name: "BallastReplicaFailed: a running replica is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_volume_info{volume="a", pvc="data", pvc_namespace="shop"}', values: '1+0x90'}
      - {series: 'ballast_replica_failed{pool="a", volume="a"}', values: '1+0x90'}
      - {series: 'ballast_replica_failed{pool="b", volume="a"}', values: '0+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastReplicaFailed", alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{volume="a", pvc="data", pvc_namespace="shop", pool="a", severity="warning"}', value: 1}
  - name: "BallastPoolOffline: a restart is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_pool_phase{pool="a", node="n", phase="Offline"}', values: '1+0x90'}
      - {series: 'ballast_pool_phase{pool="b", node="n", phase="Offline"}', values: '0+0x3 1+0x3'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastPoolOffline", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{pool="a", node="n", severity="warning"}', value: 1}
  - name: "BallastPoolRestarting: one restart is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_start_time_seconds{component="pool", pod="a"}', values: '1 1 100 100 200 200'}
      - {series: 'ballast_start_time_seconds{component="pool", pod="b"}', values: '1 1 100 100 100 100'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastPoolRestarting", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{pod="a", severity="warning"}', value: 1}
  - name: "BallastPoolNearlyFull: a full pool has its own alert"
    interval: 1m
    input_series:
      - {series: 'ballast_pool_nearly_full{pool="a"}', values: '1+0x90'}
      - {series: 'ballast_pool_nearly_full{pool="b"}', values: '1+0x90'}
      - {series: 'ballast_pool_full{pool="a"}', values: '0+0x90'}
      - {series: 'ballast_pool_full{pool="b"}', values: '1+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastPoolNearlyFull", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{pool="a", severity="warning"}', value: 1}
  - name: "BallastPoolFull: a pool with free space is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_pool_full{pool="a"}', values: '1+0x90'}
      - {series: 'ballast_pool_full{pool="b"}', values: '0+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastPoolFull", alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{pool="a", severity="critical"}', value: 1}
  - name: "BallastDeviceUnhealthy: a healthy device is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_device_healthy{device="a", pool="p"}', values: '0+0x90'}
      - {series: 'ballast_device_healthy{device="b", pool="p"}', values: '1+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastDeviceUnhealthy", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{pool="p", device="a", severity="warning"}', value: 1}
  - name: "BallastDiskFailing: other causes are silent"
    interval: 1m
    input_series:
      - {series: 'ballast_block_device_cause{node="n", block_device="a", cause="Failing"}', values: '1+0x90'}
      - {series: 'ballast_block_device_cause{node="n", block_device="b", cause="ThresholdReached"}', values: '1+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastDiskFailing", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{node="n", block_device="a", severity="warning"}', value: 1}
  - name: "BallastDeviceErrors: old errors and restarts are silent"
    interval: 1m
    input_series:
      - {series: 'ballast_device_bad_blocks_total{device="a", pool="p"}', values: '0+0x5 3+0x20'}
      - {series: 'ballast_device_bad_blocks_total{device="b", pool="p"}', values: '7+0x5 0+0x20'}
      - {series: 'ballast_mirror_leg_errors_total{pool="p", device="c", leg="x"}', values: '0+0x5 1+0x20'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastDeviceErrors", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{pool="p", device="a", severity="warning"}', value: 1}
          - {labels: '{pool="p", device="c", severity="warning"}', value: 1}
  - name: "BallastPoolSlow: a short spell is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_pool_slow{pool="a"}', values: '1+0x9'}
      - {series: 'ballast_pool_slow{pool="b"}', values: '0+0x4 1+0x4'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastPoolSlow", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{pool="a", severity="warning"}', value: 1}
  - name: "BallastLinkSlow: a short spell is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_link_slow{pool="a", peer_pool_id="x"}', values: '1+0x9'}
      - {series: 'ballast_link_slow{pool="b", peer_pool_id="x"}', values: '_x5 1+0x4'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastLinkSlow", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{pool="a", peer_pool_id="x", severity="warning"}', value: 1}
  - name: "BallastReplicaRecovering: a quick repair is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_replica_recovering{pool="a", volume="v"}', values: '1+0x12'}
      - {series: 'ballast_replica_recovering{pool="b", volume="v"}', values: '1 1 0+0x10'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastReplicaRecovering", alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{pool="a", volume="v", severity="warning"}', value: 1}
  - name: "BallastReplicaForked: only the forked replica is named"
    interval: 1m
    input_series:
      - {series: 'ballast_replica_forked{pool="a", volume="v"}', values: '1+0x5'}
      - {series: 'ballast_replica_forked{pool="b", volume="v"}', values: '0+0x5'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastReplicaForked", alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{pool="a", volume="v", severity="critical"}', value: 1}
  - name: "BallastBlocksLost: a repair clears it"
    interval: 1m
    input_series:
      - {series: 'ballast_replica_lost_blocks{pool="a", volume="v"}', values: '2+0x5'}
      - {series: 'ballast_replica_lost_blocks{pool="a", volume="w"}', values: '2 0+0x4'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastBlocksLost", alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{volume="v", severity="critical"}', value: 1}
  - name: "BallastReplicasDiffer: agreement is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_volume_differing_replicas{pool="a", volume="v"}', values: '1+0x5'}
      - {series: 'ballast_volume_differing_replicas{pool="a", volume="w"}', values: '0+0x5'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastReplicasDiffer", alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{volume="v", severity="critical"}', value: 1}
  - name: "BallastScrubFoundDataLoss: a clean scrub is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_scrub_last_unrepaired_blocks{pool="a"}', values: '2+0x9'}
      - {series: 'ballast_scrub_last_unrepaired_blocks{pool="b"}', values: '0+0x9'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastScrubFoundDataLoss", alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{pool="a", severity="critical"}', value: 1}
  - name: "BallastScrubOverdue: two weeks are normal"
    interval: 1m
    input_series:
      - {series: 'ballast_scrub_last_timestamp_seconds{pool="a"}', values: '-3110400+0x90'}
      - {series: 'ballast_scrub_last_timestamp_seconds{pool="b"}', values: '-1209600+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastScrubOverdue", alertstate="firing"})
        eval_time: 61m
        exp_samples:
          - {labels: '{pool="a", severity="info"}', value: 1}
  - name: "BallastBackupFailed: a later success clears it"
    interval: 1m
    input_series:
      - {series: 'ballast_backup_last_failed{pvc="data", pvc_namespace="shop", location="s3"}', values: '1+0x90'}
      - {series: 'ballast_backup_last_failed{pvc="logs", pvc_namespace="shop", location="s3"}', values: '1+0x3 0+0x9'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastBackupFailed", alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{pvc="data", pvc_namespace="shop", location="s3", severity="warning"}', value: 1}
  - name: "BallastBackupOverdue: recent, manual and deleted PVCs' backups are silent"
    interval: 1m
    input_series:
      - {series: 'ballast_backup_age_seconds{pvc="data", pvc_namespace="shop", location="s3"}', values: '100000+0x90'}
      - {series: 'ballast_backup_age_seconds{pvc="recent", pvc_namespace="shop", location="s3"}', values: '90000+0x90'}
      - {series: 'ballast_backup_age_seconds{pvc="manual", pvc_namespace="shop", location="s3"}', values: '100000+0x90'}
      - {series: 'ballast_backup_age_seconds{pvc="deleted", pvc_namespace="shop", location="s3"}', values: '100000+0x90'}
      - {series: 'ballast_backup_scheduled{pvc="data", pvc_namespace="shop", location="s3"}', values: '1+0x90'}
      - {series: 'ballast_backup_scheduled{pvc="recent", pvc_namespace="shop", location="s3"}', values: '1+0x90'}
      - {series: 'ballast_backup_scheduled{pvc="manual", pvc_namespace="shop", location="s3"}', values: '0+0x90'}
      - {series: 'ballast_backup_scheduled{pvc="deleted", pvc_namespace="shop", location="s3"}', values: '1+0x90'}
      - {series: 'ballast_volume_info{volume="data", pvc="data", pvc_namespace="shop"}', values: '1+0x90'}
      - {series: 'ballast_volume_info{volume="recent", pvc="recent", pvc_namespace="shop"}', values: '1+0x90'}
      - {series: 'ballast_volume_info{volume="manual", pvc="manual", pvc_namespace="shop"}', values: '1+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastBackupOverdue", alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - {labels: '{pvc="data", pvc_namespace="shop", location="s3", severity="warning"}', value: 1}
  - name: "BallastBackupUnfinished: a backup may take hours"
    interval: 1m
    input_series:
      - {series: 'ballast_backup_unfinished_seconds{pvc="data", pvc_namespace="shop", location="s3"}', values: '50000+0x9'}
      - {series: 'ballast_backup_unfinished_seconds{pvc="logs", pvc_namespace="shop", location="s3"}', values: '20000+0x9'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastBackupUnfinished", alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{pvc="data", pvc_namespace="shop", location="s3", severity="warning"}', value: 1}
  - name: "BallastBackupVerificationFailed: an intact backup is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_backup_last_verification_failed{pvc="data", pvc_namespace="shop", location="s3"}', values: '1+0x9'}
      - {series: 'ballast_backup_last_verification_failed{pvc="logs", pvc_namespace="shop", location="s3"}', values: '0+0x9'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastBackupVerificationFailed", alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{pvc="data", pvc_namespace="shop", location="s3", severity="warning"}', value: 1}
  - name: "BallastBackupDamaged: a location without known damage is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_backup_location_damaged_backups{location="a"}', values: '2+0x9'}
      - {series: 'ballast_backup_location_damaged_backups{location="b"}', values: '0+0x9'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastBackupDamaged", alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{location="a", severity="warning"}', value: 1}
  - name: "BallastScheduleNotRunning: a schedule that is not due is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_schedule_next_timestamp_seconds{schedule="a", pvc_namespace="shop"}', values: '30+0x90'}
      - {series: 'ballast_schedule_next_timestamp_seconds{schedule="b", pvc_namespace="shop"}', values: '9000+0x90'}
      - {series: 'ballast_schedule_phase{schedule="c", pvc_namespace="shop", phase="Invalid"}', values: '1+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastScheduleNotRunning", alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - {labels: '{schedule="a", pvc_namespace="shop", severity="warning"}', value: 1}
          - {labels: '{schedule="c", pvc_namespace="shop", severity="warning"}', value: 1}
  - name: "BallastBackupLocationUnavailable: an available location is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_backup_location_available{location="a"}', values: '0+0x90'}
      - {series: 'ballast_backup_location_available{location="b"}', values: '1+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastBackupLocationUnavailable", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{location="a", severity="warning"}', value: 1}
  - name: "BallastRestoreFailed: other restores are silent"
    interval: 1m
    input_series:
      - {series: 'ballast_restore_phase{restore="a", pvc="data", pvc_namespace="shop", phase="Failed"}', values: '1+0x90'}
      - {series: 'ballast_restore_phase{restore="b", pvc="data", pvc_namespace="shop", phase="Failed"}', values: '0+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastRestoreFailed", alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{restore="a", pvc="data", pvc_namespace="shop", severity="warning"}', value: 1}
  - name: "BallastContinuousBackupStalled: the longest interval is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_schedule_continuous_lag_seconds{schedule="a", pvc_namespace="shop"}', values: '0+60x30'}
      - {series: 'ballast_schedule_continuous_lag_seconds{schedule="b", pvc_namespace="shop"}', values: '360+0x30'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastContinuousBackupStalled", alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - {labels: '{schedule="a", pvc_namespace="shop", severity="warning"}', value: 1}
  - name: "BallastStandbyLagging: each standby has its own limit"
    interval: 1m
    input_series:
      - {series: 'ballast_standby_lag_seconds{standby="a", pvc_namespace="shop"}', values: '0+60x30'}
      - {series: 'ballast_standby_lag_seconds{standby="b", pvc_namespace="shop"}', values: '0+60x30'}
      - {series: 'ballast_standby_max_lag_seconds{standby="a", pvc_namespace="shop"}', values: '300+0x30'}
      - {series: 'ballast_standby_max_lag_seconds{standby="b", pvc_namespace="shop"}', values: '93600+0x30'}
      - {series: 'ballast_standby_phase{standby="c", pvc_namespace="shop", phase="Failed"}', values: '1+0x30'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastStandbyLagging", alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - {labels: '{standby="a", pvc_namespace="shop", severity="warning"}', value: 1}
          - {labels: '{standby="c", pvc_namespace="shop", severity="warning"}', value: 1}
  - name: "BallastOperatorMissing: a standby is not enough"
    interval: 1m
    input_series:
      - {series: 'ballast_leader{job="ballast-operator", pod="a"}', values: '1+0x9 stale'}
      - {series: 'ballast_leader{job="ballast-operator", pod="b"}', values: '0+0x90'}
      - {series: 'ballast_leader{job="ballast-provisioner"}', values: '1+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastOperatorMissing", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{severity="critical"}', value: 1}
    alert_rule_test:
      - {eval_time: 9m, alertname: BallastOperatorMissing, exp_alerts: []}
  - name: "BallastComponentDown: other jobs are ignored"
    interval: 1m
    input_series:
      - {series: 'up{pod="a", job="ballast-pool"}', values: '0+0x90'}
      - {series: 'up{pod="b", job="ballast-pool"}', values: '1+0x90'}
      - {series: 'up{job="other", pod="c"}', values: '0+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastComponentDown", alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{job="ballast-pool", pod="a", severity="warning"}', value: 1}
  - name: "BallastWatchFailing: a short outage is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_watch_errors_total{kind="a"}', values: '0+2x90'}
      - {series: 'ballast_watch_errors_total{kind="b"}', values: '0 3+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastWatchFailing", alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{kind="a", severity="warning"}', value: 1}
  - name: "BallastCSICallsFailing: a few retries are silent"
    interval: 1m
    input_series:
      - {series: 'ballast_csi_calls_total{method="a", job="j", pod="p", code="Internal"}', values: '0+1x90'}
      - {series: 'ballast_csi_calls_total{method="b", job="j", pod="p", code="Internal"}', values: '0 1 2+0x90'}
      - {series: 'ballast_csi_calls_total{method="c", job="j", pod="p", code="Ok"}', values: '0+1x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastCSICallsFailing", alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{job="j", pod="p", method="a", severity="warning"}', value: 1}
  - name: "BallastHistoryFrozen: an election does not restart the wait"
    interval: 1m
    input_series:
      - {series: 'ballast_volume_info{volume="a", pvc="data", pvc_namespace="shop"}', values: '1+0x130'}
      - {series: 'ballast_volume_info{volume="b", pvc="logs", pvc_namespace="shop"}', values: '1+0x130'}
      - {series: 'ballast_rewind_frozen{volume="a", pool="p"}', values: '1+0x59 stale'}
      - {series: 'ballast_rewind_frozen{volume="a", pool="q"}', values: '_x61 1+0x70'}
      - {series: 'ballast_rewind_frozen{volume="b", pool="p"}', values: '0+0x60 1+0x70'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastHistoryFrozen", alertstate="firing"})
        eval_time: 121m
        exp_samples:
          - {labels: '{volume="a", pvc="data", pvc_namespace="shop", severity="warning"}', value: 1}
  - name: "BallastVolumeWiped: it fires while the second is kept"
    interval: 1m
    input_series:
      - {series: 'ballast_volume_info{volume="a", pvc="data", pvc_namespace="shop"}', values: '1+0x30'}
      - {series: 'ballast_volume_info{volume="b", pvc="logs", pvc_namespace="shop"}', values: '1+0x30'}
      - {series: 'ballast_rewind_wipe_timestamp_seconds{volume="a"}', values: '90+0x30'}
      - {series: 'ballast_rewind_wipe_timestamp_seconds{volume="b"}', values: '90+0x3'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastVolumeWiped", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{volume="a", pvc="data", pvc_namespace="shop", severity="warning"}', value: 1}
  - name: "BallastHistoryPaused: a short pause is silent"
    interval: 1m
    input_series:
      - {series: 'ballast_volume_info{volume="a", pvc="data", pvc_namespace="shop"}', values: '1+0x130'}
      - {series: 'ballast_volume_info{volume="b", pvc="logs", pvc_namespace="shop"}', values: '1+0x130'}
      - {series: 'ballast_rewind_paused{volume="a"}', values: '1+0x90'}
      - {series: 'ballast_rewind_paused{volume="b"}', values: '0+0x10 1+0x10'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastHistoryPaused", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{volume="a", pvc="data", pvc_namespace="shop", severity="warning"}', value: 1}
  - name: "BallastHistoryShortened: a window that refills soon does not alert"
    interval: 1m
    input_series:
      - {series: 'ballast_volume_info{volume="a", pvc="data", pvc_namespace="shop"}', values: '1+0x30'}
      - {series: 'ballast_volume_info{volume="b", pvc="logs", pvc_namespace="shop"}', values: '1+0x30'}
      - {series: 'ballast_rewind_shortened{volume="a"}', values: '1+0x30'}
      - {series: 'ballast_rewind_shortened{volume="b"}', values: '1+0x3 0+0x20'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastHistoryShortened", alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{volume="a", pvc="data", pvc_namespace="shop", severity="warning"}', value: 1}
  - name: "BallastNetworkFallback: a rollout does not alert"
    interval: 1m
    input_series:
      - {series: 'ballast_pool_cause{pool="p", node="a", cause="StoragePeerUnreachable"}', values: '1+0x90'}
      - {series: 'ballast_pool_cause{pool="q", node="b", cause="StorageNetworkPending"}', values: '1+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastNetworkFallback", alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{node="a", severity="warning"}', value: 1}
  - name: "BallastClockWrong: a node with two pools alerts once"
    interval: 1m
    input_series:
      - {series: 'ballast_pool_cause{pool="p", node="a", cause="ClockWrong"}', values: '1+0x90'}
      - {series: 'ballast_pool_cause{pool="q", node="a", cause="ClockWrong"}', values: '1+0x90'}
      - {series: 'ballast_pool_cause{pool="r", node="b", cause="Filling"}', values: '1+0x90'}
    promql_expr_test:
      - expr: sum without (alertname, alertstate) (ALERTS{alertname="BallastClockWrong", alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{node="a", severity="warning"}', value: 1}
