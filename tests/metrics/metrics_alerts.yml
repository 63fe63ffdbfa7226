# For `promtool test rules`: a healthy cluster raises no alert, and each alert is raised by what it is about.
rule_files: [../../packaging/prometheus/lockd.rules.yml]
evaluation_interval: 30s

tests:
  - name: a healthy cluster
    interval: 30s
    input_series:
      - {series: 'up{job="lockd", instance="db1"}', values: '1x120'}
      - {series: 'lockd_ready{job="lockd", instance="db1"}', values: '1x120'}
      - {series: 'lockd_problems{job="lockd", instance="db1", kind="diverged"}', values: '0x120'}
      - {series: 'lockd_problems{job="lockd", instance="db1", kind="rolled_back"}', values: '0x118 1 0'}
      - {series: 'lockd_raft_leader_id{job="lockd", instance="db1"}', values: '1x120'}
      - {series: 'lockd_raft_term{job="lockd", instance="db1"}', values: '3x60 4x60'}
      - {series: 'lockd_raft_peer_lag_entries{job="lockd", instance="db1", peer="2"}', values: '1x120'}
      - {series: 'lockd_calls_total{job="lockd", instance="db1", method="Lock", outcome="GRANTED"}', values: '0+300x120'}
      - {series: 'lockd_calls_total{job="lockd", instance="db1", method="Lock", outcome="NO_LEADER"}', values: '0x120'}
      - {series: 'lockd_call_duration_seconds_bucket{job="lockd", instance="db1", method="Lock", le="0.01"}', values: '0+300x120'}
      - {series: 'lockd_call_duration_seconds_bucket{job="lockd", instance="db1", method="Lock", le="+Inf"}', values: '0+300x120'}
      # It has a hard disk that stalls once, and its peer is on another continent.
      - {series: 'lockd_store_sync_seconds{job="lockd", instance="db1"}', values: '0.04x60 2 0.04x58'}
      - {series: 'lockd_raft_peer_round_trip_seconds{job="lockd", instance="db1", peer="2"}', values: '0.3x120'}
      - {series: 'lockd_lock_events_total{job="lockd", instance="db1", event="granted"}', values: '0+300x120'}
      - {series: 'lockd_lock_events_total{job="lockd", instance="db1", event="expired"}', values: '0+1x120'}
      - {series: 'lockd_certificate_expiry_timestamp_seconds{job="lockd", instance="db1"}', values: '7776000x120'}
      - {series: 'process_open_fds{job="lockd", instance="db1"}', values: '30x120'}
      - {series: 'process_max_fds{job="lockd", instance="db1"}', values: '20000x120'}
      - {series: 'lockd_state_size_bytes{job="lockd", instance="db1"}', values: '100x120'}
      - {series: 'lockd_state_size_max_bytes{job="lockd", instance="db1"}', values: '1000x120'}
      - {series: 'lockd_quota_used{job="lockd", instance="db1", prefix="ci/", identity="", counted="holds"}', values: '5x120'}
      - {series: 'lockd_quota_max{job="lockd", instance="db1", prefix="ci/", identity="", counted="holds"}', values: '10x120'}
      - {series: 'lockd_quota_used{job="lockd", instance="db1", prefix="old/", identity="", counted="holds"}', values: '1x120'}
      - {series: 'lockd_quota_max{job="lockd", instance="db1", prefix="old/", identity="", counted="holds"}', values: '0x120'}
      - {series: 'lockd_periodic_job_overdue_seconds{job="lockd", instance="db1", name="cron/backup"}', values: '0x120'}
      - {series: 'lockd_periodic_job_overdue_seconds{job="lockd", instance="db2", name="cron/backup"}', values: '0+30x120'}
      - {series: 'lockd_periodic_job_failed{job="lockd", instance="db1", name="cron/backup"}', values: '0x120'}
      - {series: 'lockd_run_records{job="lockd", instance="db1"}', values: '5x120'}
      - {series: 'lockd_run_records_max{job="lockd", instance="db1"}', values: '10x120'}
      - {series: 'lockd_run_records_size_bytes{job="lockd", instance="db1"}', values: '50x120'}
      - {series: 'lockd_log_lines_dropped_total{job="lockd", instance="db1", kind="audit"}', values: '0x120'}
    promql_expr_test:
      - {expr: 'count(ALERTS)', eval_time: 1h, exp_samples: []}

  - name: a failed job is reported at once and until it succeeds, whatever a node that is cut off says
    interval: 30s
    input_series:
      - {series: 'lockd_ready{job="lockd", instance="db1"}', values: '1x60'}
      - {series: 'lockd_ready{job="lockd", instance="db2"}', values: '0x60'}
      - {series: 'lockd_periodic_job_failed{job="lockd", instance="db1", name="weekly"}', values: '0x19 1x19 0x20'}
      - {series: 'lockd_periodic_job_failed{job="lockd", instance="db2", name="weekly"}', values: '0x60'}
      - {series: 'lockd_periodic_job_failed{job="lockd", instance="db1", name="repaired"}', values: '0x60'}
      - {series: 'lockd_periodic_job_failed{job="lockd", instance="db2", name="repaired"}', values: '1x60'}
    promql_expr_test:
      - {expr: &failed 'count by (name) (ALERTS{alertname="LockdPeriodicJobFailed", alertstate="firing"})', eval_time: 9m30s, exp_samples: []}
      - {expr: *failed, eval_time: 10m, exp_samples: [{labels: '{name="weekly"}', value: 1}]}
      - {expr: *failed, eval_time: 20m, exp_samples: []}

  - name: an overdue job is reported after five minutes, although the clock stands still on a node that is cut off
    interval: 30s
    input_series:
      - {series: 'lockd_ready{job="lockd", instance="db1"}', values: '1x60'}
      - {series: 'lockd_ready{job="lockd", instance="db2"}', values: '0x60'}
      - {series: 'lockd_periodic_job_overdue_seconds{job="lockd", instance="db1", name="daily"}', values: '0x19 30+30x40'}
      - {series: 'lockd_periodic_job_overdue_seconds{job="lockd", instance="db2", name="daily"}', values: '0x60'}
    promql_expr_test:
      - {expr: &overdue 'count by (name) (ALERTS{alertname="LockdPeriodicJobOverdue", alertstate="firing"})', eval_time: 14m30s, exp_samples: []}
      - {expr: *overdue, eval_time: 15m, exp_samples: [{labels: '{name="daily"}', value: 1}]}

  - name: everything goes wrong at once
    interval: 30s
    input_series:
      - {series: 'up{job="lockd", instance="db1"}', values: '0x120'}
      - {series: 'lockd_ready{job="lockd", instance="db2"}', values: '0x120'}
      - {series: 'lockd_raft_leader_id{job="lockd", instance="db2"}', values: '1x110 0x9'}
      - {series: 'lockd_ready{job="lockd", instance="db3"}', values: '1x120'}
      - {series: 'lockd_capacity_used{job="lockd", instance="db2", resource="streams"}', values: '9x120'}
      - {series: 'lockd_capacity_max{job="lockd", instance="db2", resource="streams"}', values: '10x120'}
      - {series: 'lockd_capacity_used{job="lockd", instance="db2", resource="manifest_bytes"}', values: '9x120'}
      - {series: 'lockd_capacity_max{job="lockd", instance="db2", resource="manifest_bytes"}', values: '10x120'}
      - {series: 'lockd_client_certificate_expiry_timestamp_seconds{job="lockd", instance="db2", client="jobs"}', values: '86400x120'}
      - {series: 'lockd_problems{job="lockd", instance="db2", kind="diverged"}', values: '1x120'}
      - {series: 'lockd_problems{job="lockd", instance="db2", kind="foreign_node"}', values: '1x120'}
      - {series: 'lockd_raft_term{job="lockd", instance="db2"}', values: '0+1x120'}
      - {series: 'lockd_raft_peer_lag_entries{job="lockd", instance="db2", peer="1"}', values: '5000x120'}
      - {series: 'lockd_calls_total{job="lockd", instance="db2", method="Lock", outcome="GRANTED"}', values: '0+300x120'}
      - {series: 'lockd_calls_total{job="lockd", instance="db2", method="Lock", outcome="NO_LEADER"}', values: '0+30x120'}
      - {series: 'lockd_redis_refusals_total{job="lockd", instance="db2", cause="unsupported"}', values: '0x60 1x59'}
      - {series: 'lockd_limit_refusals_total{job="lockd", instance="db2", limit="waits_per_caller_max"}', values: '0+30x120'}
      - {series: 'lockd_call_duration_seconds_bucket{job="lockd", instance="db2", method="Lock", le="0.5"}', values: '0x120'}
      - {series: 'lockd_call_duration_seconds_bucket{job="lockd", instance="db2", method="Lock", le="1.0"}', values: '0+300x120'}
      - {series: 'lockd_call_duration_seconds_bucket{job="lockd", instance="db2", method="Lock", le="+Inf"}', values: '0+300x120'}
      - {series: 'lockd_store_sync_seconds{job="lockd", instance="db2"}', values: '1x120'}
      - {series: 'lockd_raft_peer_round_trip_seconds{job="lockd", instance="db2", peer="1"}', values: '1x120'}
      - {series: 'lockd_lock_events_total{job="lockd", instance="db3", event="granted"}', values: '0+10x120'}
      - {series: 'lockd_lock_events_total{job="lockd", instance="db3", event="expired"}', values: '0+5x120'}
      - {series: 'lockd_certificate_expiry_timestamp_seconds{job="lockd", instance="db2"}', values: '86400x120'}
      - {series: 'process_open_fds{job="lockd", instance="db2"}', values: '19000x120'}
      - {series: 'process_max_fds{job="lockd", instance="db2"}', values: '20000x120'}
      - {series: 'lockd_state_size_bytes{job="lockd", instance="db2"}', values: '900x120'}
      - {series: 'lockd_state_size_max_bytes{job="lockd", instance="db2"}', values: '1000x120'}
      - {series: 'lockd_quota_used{job="lockd", instance="db2", prefix="", identity="ann", counted="sessions"}', values: '10x120'}
      - {series: 'lockd_quota_max{job="lockd", instance="db2", prefix="", identity="ann", counted="sessions"}', values: '10x120'}
      - {series: 'lockd_periodic_job_overdue_seconds{job="lockd", instance="db3", name="cron/backup"}', values: '0+30x120'}
      - {series: 'lockd_periodic_job_failed{job="lockd", instance="db3", name="cron/backup"}', values: '1x120'}
      - {series: 'lockd_run_records_size_bytes{job="lockd", instance="db2"}', values: '450x120'}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="LockdCallsFail"}', value: 1}
          - {labels: '{alertname="LockdCertificateExpires"}', value: 1}
          - {labels: '{alertname="LockdClientCertificateExpires"}', value: 1}
          - {labels: '{alertname="LockdNodeNearlyFull"}', value: 1}
          - {labels: '{alertname="LockdRestartDue"}', value: 1}
          - {labels: '{alertname="LockdFilesRunOut"}', value: 1}
          - {labels: '{alertname="LockdLeasesExpire"}', value: 1}
          - {labels: '{alertname="LockdLimitReached"}', value: 1}
          - {labels: '{alertname="LockdManyElections"}', value: 1}
          - {labels: '{alertname="LockdNoLeader"}', value: 1}
          - {labels: '{alertname="LockdNodeDown"}', value: 1}
          - {labels: '{alertname="LockdNotReady"}', value: 1}
          - {labels: '{alertname="LockdPeerLags"}', value: 1}
          - {labels: '{alertname="LockdPeriodicJobFailed"}', value: 1}
          - {labels: '{alertname="LockdPeriodicJobOverdue"}', value: 1}
          - {labels: '{alertname="LockdQuotaNearlyUsed"}', value: 1}
          - {labels: '{alertname="LockdRedisCommandsRefused"}', value: 1}
          - {labels: '{alertname="LockdReplicasDiverged"}', value: 1}
          - {labels: '{alertname="LockdRunRecordsNearlyFull"}', value: 1}
          - {labels: '{alertname="LockdSlowCalls"}', value: 1}
          - {labels: '{alertname="LockdSlowDisk"}', value: 1}
          - {labels: '{alertname="LockdSlowLink"}', value: 1}
          - {labels: '{alertname="LockdClusterSlow"}', value: 1}
          - {labels: '{alertname="LockdStateFull"}', value: 1}
          - {labels: '{alertname="LockdWrongNode"}', value: 1}

  - name: one slow disk raises a ticket, a second one a page, and both end with the recovery
    interval: 30s
    input_series:
      - {series: 'up{job="lockd", instance="db1"}', values: '1x12'}
      - {series: 'lockd_store_sync_seconds{job="lockd", instance="db1"}', values: '0.002x12'}
      - {series: 'lockd_store_sync_seconds{job="lockd", instance="db2"}', values: '1x7 0.002x4'}
      - {series: 'lockd_store_sync_seconds{job="lockd", instance="db3"}', values: '0.002x3 1x3 0.002x4'}
    promql_expr_test:
      - expr: &slow 'count by (alertname, cause, instance, peer) (ALERTS{alertstate="firing"})'
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="LockdSlowDisk", instance="db2"}', value: 1}
      - expr: *slow
        eval_time: 2m30s
        exp_samples:
          - {labels: '{alertname="LockdSlowDisk", instance="db2"}', value: 1}
          - {labels: '{alertname="LockdSlowDisk", instance="db3"}', value: 1}
          - {labels: '{alertname="LockdClusterSlow", cause="disks"}', value: 1}
      - {expr: *slow, eval_time: 4m, exp_samples: []}

  - name: slow links raise a page only while the leader has no fast one
    interval: 30s
    input_series:
      - {series: 'up{job="lockd", instance="db1"}', values: '1x12'}
      - {series: 'lockd_raft_role{job="lockd", instance="db1", role="leader"}', values: '1x12'}
      - {series: 'lockd_raft_role{job="lockd", instance="db2", role="leader"}', values: '0x12'}
      - {series: 'lockd_raft_peer_connected{job="lockd", instance="db1", peer="2"}', values: '1x12'}
      - {series: 'lockd_raft_peer_connected{job="lockd", instance="db1", peer="3"}', values: '1x12'}
      - {series: 'lockd_raft_peer_connected{job="lockd", instance="db2", peer="1"}', values: '1x12'}
      - {series: 'lockd_raft_peer_round_trip_seconds{job="lockd", instance="db1", peer="2"}', values: '1x7 0.002x4'}
      - {series: 'lockd_raft_peer_round_trip_seconds{job="lockd", instance="db1", peer="3"}', values: '0.002x3 1x3 0.002x4'}
      - {series: 'lockd_raft_peer_round_trip_seconds{job="lockd", instance="db2", peer="1"}', values: '1x7 0.002x4'}
    promql_expr_test:
      - expr: *slow
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="LockdSlowLink", instance="db1", peer="2"}', value: 1}
          - {labels: '{alertname="LockdSlowLink", instance="db2", peer="1"}', value: 1}
      - expr: *slow
        eval_time: 2m30s
        exp_samples:
          - {labels: '{alertname="LockdSlowLink", instance="db1", peer="2"}', value: 1}
          - {labels: '{alertname="LockdSlowLink", instance="db1", peer="3"}', value: 1}
          - {labels: '{alertname="LockdSlowLink", instance="db2", peer="1"}', value: 1}
          - {labels: '{alertname="LockdClusterSlow", cause="links"}', value: 1}
      - {expr: *slow, eval_time: 4m, exp_samples: []}

  - name: the leader is not scraped
    interval: 30s
    input_series:
      - {series: 'up{job="lockd", instance="db2"}', values: '1x120'}
      - {series: 'lockd_raft_leader_id{job="lockd", instance="db2"}', values: '1x120'}
      - {series: 'lockd_raft_role{job="lockd", instance="db2", role="leader"}', values: '0x120'}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 1h, exp_samples: []}

  - name: a restore raises the term
    interval: 30s
    input_series:
      - {series: 'up{job="lockd", instance="db2"}', values: '1x120'}
      - {series: 'lockd_raft_term{job="lockd", instance="db2"}', values: '3x60 8589934593x60'}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 1h, exp_samples: []}

  - name: for a moment, only an empty node is scraped
    interval: 30s
    input_series:
      - {series: 'up{job="lockd", instance="db2"}', values: '1x120'}
      - {series: 'lockd_raft_term{job="lockd", instance="db2"}', values: '50x60 0 50x60'}
      - {series: 'lockd_raft_leader_id{job="lockd", instance="db2"}', values: '1x60 0 1x60'}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 1h, exp_samples: []}

  - name: a few calls fail in each of two elections on a quiet cluster
    interval: 30s
    input_series:
      - {series: 'up{job="lockd", instance="db2"}', values: '1x120'}
      - {series: 'lockd_calls_total{job="lockd", instance="db2", outcome="GRANTED"}', values: '0+3x120'}
      - {series: 'lockd_calls_total{job="lockd", instance="db2", outcome="NO_LEADER"}', values: '0x60 2x5 4x60'}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 1h, exp_samples: []}

  - name: calls fail in a burst every third minute
    interval: 1m
    input_series:
      - {series: 'lockd_calls_total{job="lockd", instance="db2", outcome="GRANTED"}', values: '0+20x17'}
      - {series: 'lockd_calls_total{job="lockd", instance="db2", outcome="NO_LEADER"}', values: '0x2 30x2 60x2 90x2 120x2 150x2'}
    promql_expr_test:
      - expr: 'count(ALERTS{alertname="LockdCallsFail", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{labels: '{}', value: 1}]

  - name: a node that catches up counts old expiries
    interval: 30s
    input_series:
      - {series: 'up{job="lockd", instance="db2"}', values: '1x120'}
      - {series: 'lockd_ready{job="lockd", instance="db1"}', values: '1x120'}
      - {series: 'lockd_lock_events_total{job="lockd", instance="db1", event="expired"}', values: '500x120'}
      - {series: 'lockd_lock_events_total{job="lockd", instance="db1", event="granted"}', values: '500x120'}
      - {series: 'lockd_ready{job="lockd", instance="db2"}', values: '1x120'}
      - {series: 'lockd_lock_events_total{job="lockd", instance="db2", event="expired"}', values: '0x60 500x60'}
      - {series: 'lockd_lock_events_total{job="lockd", instance="db2", event="granted"}', values: '0x60 500x60'}
    promql_expr_test:
      - {expr: 'max_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 1h, exp_samples: []}

  - name: three elections are not too many
    interval: 30s
    input_series:
      - {series: 'lockd_raft_term{job="lockd", instance="db1"}', values: '3x60 4 5 6x60'}
    promql_expr_test:
      - expr: 'count(max_over_time(ALERTS{alertname="LockdManyElections"}[1h]))'
        eval_time: 1h
        exp_samples: []

  - name: four elections without a restart are too many
    interval: 30s
    input_series:
      - {series: 'lockd_raft_term{job="lockd", instance="db1"}', values: '3x60 4 5 6 7x60'}
      - {series: 'process_start_time_seconds{job="lockd", instance="db1"}', values: '0x120'}
    promql_expr_test:
      - expr: 'count(max_over_time(ALERTS{alertname="LockdManyElections"}[1h]))'
        eval_time: 1h
        exp_samples: [{labels: '{}', value: 1}]

  - name: a rolling restart of five nodes, after which the preferred leader returns
    interval: 30s
    input_series:
      - {series: 'lockd_raft_term{job="lockd", instance="db1"}', values: '3x60 4 5 6 7 8 9x60'}
      - {series: 'process_start_time_seconds{job="lockd", instance="db1"}', values: '0x61 1830x60'}
      - {series: 'process_start_time_seconds{job="lockd", instance="db2"}', values: '0x62 1860x60'}
      - {series: 'process_start_time_seconds{job="lockd", instance="db3"}', values: '0x63 1890x60'}
      - {series: 'process_start_time_seconds{job="lockd", instance="db4"}', values: '0x64 1920x60'}
      - {series: 'process_start_time_seconds{job="lockd", instance="db5"}', values: '0x65 1950x60'}
    promql_expr_test:
      - expr: 'count(max_over_time(ALERTS{alertname="LockdManyElections"}[1h]))'
        eval_time: 1h
        exp_samples: []

  - name: an upgrade, a rollback and another upgrade, after which one node is stopped
    interval: 30s
    input_series:
      - {series: 'lockd_raft_term{job="lockd", instance="db1"}', values: '3x60 4+1x9 13x60'}
      - {series: 'process_start_time_seconds{job="lockd", instance="db1"}', values: '0x60 1830x2 1920x2 2010x60'}
      - {series: 'process_start_time_seconds{job="lockd", instance="db2"}', values: '0x61 1860x2 1950x2 2040x60'}
      - {series: 'process_start_time_seconds{job="lockd", instance="db3"}', values: '0x62 1890x2 1980x2 2070 stale'}
    promql_expr_test:
      - expr: 'count(max_over_time(ALERTS{alertname="LockdManyElections"}[1h]))'
        eval_time: 1h
        exp_samples: []

  - name: a pod returns twice with another address
    interval: 30s
    input_series:
      - {series: 'lockd_raft_term{job="lockd", instance="db1"}', values: '3x60 4+1x5 9x60'}
      - {series: 'process_start_time_seconds{job="lockd", instance="pod1"}', values: '0x60 stale'}
      - {series: 'process_start_time_seconds{job="lockd", instance="pod2"}', values: '_x61 1830x2 stale'}
      - {series: 'process_start_time_seconds{job="lockd", instance="pod3"}', values: '_x64 1920x60'}
    promql_expr_test:
      - expr: 'count(max_over_time(ALERTS{alertname="LockdManyElections"}[1h]))'
        eval_time: 1h
        exp_samples: []

  - name: a leader that keeps crashing
    interval: 30s
    input_series:
      - {series: 'lockd_raft_term{job="lockd", instance="db1"}', values: '3x60 4+1x60'}
      - {series: 'process_start_time_seconds{job="lockd", instance="db1"}', values: '0x60 1830+30x60'}
    promql_expr_test:
      - expr: 'count(max_over_time(ALERTS{alertname="LockdManyElections"}[1h]))'
        eval_time: 1h
        exp_samples: [{labels: '{}', value: 1}]

  - name: a new node catches up with the term
    interval: 30s
    input_series:
      - {series: 'lockd_raft_term{job="lockd", instance="db1"}', values: '50x120'}
      - {series: 'lockd_raft_term{job="lockd", instance="db2"}', values: '_x60 0 50x60'}
    promql_expr_test:
      - expr: 'count(max_over_time(ALERTS{alertname="LockdManyElections"}[1h]))'
        eval_time: 1h
        exp_samples: []

  - name: the targets of one cluster disappear
    interval: 30s
    input_series:
      - {series: 'up{job="lockd", instance="db1"}', values: '1x120'}
      - {series: 'up{job="lockd-test", instance="db1"}', values: '1x60 stale'}
    promql_expr_test:
      - expr: 'count by (job) (ALERTS{alertname="LockdNoTargets", alertstate="firing"})'
        eval_time: 30m
        exp_samples: []
      - expr: 'count by (job) (ALERTS{alertname="LockdNoTargets", alertstate="firing"})'
        eval_time: 40m
        exp_samples: [{labels: '{job="lockd-test"}', value: 1}]

  - name: there has never been a target
    interval: 30s
    input_series:
      - {series: 'up{job="other", instance="db1"}', values: '1x120'}
    promql_expr_test:
      - expr: 'count by (job) (ALERTS{alertname="LockdNoTargets", alertstate="firing"})'
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]

  - name: one dropped audit line is reported, but other lines and a restart are not
    interval: 30s
    input_series:
      - {series: 'lockd_log_lines_dropped_total{job="lockd", instance="db1", kind="audit"}', values: '0x19 1x59 0x40'}
      - {series: 'lockd_log_lines_dropped_total{job="lockd", instance="db2", kind="other"}', values: '0+100x120'}
    promql_expr_test:
      - {expr: &dropped 'count by (instance) (ALERTS{alertname="LockdAuditLinesDropped", alertstate="firing"})', eval_time: 9m30s, exp_samples: []}
      - {expr: *dropped, eval_time: 10m, exp_samples: [{labels: '{instance="db1"}', value: 1}]}
      - {expr: *dropped, eval_time: 30m, exp_samples: []}
      - {expr: *dropped, eval_time: 45m, exp_samples: []}

  - name: the advice for diverged nodes discards no state
    interval: 30s
    input_series:
      - {series: 'lockd_problems{job="lockd", instance="db1", kind="diverged"}', values: '1x2'}
    alert_rule_test:
      - alertname: LockdReplicasDiverged
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: lockd, severity: page}
            exp_annotations:
              summary: The nodes of lockd have different state after the same log entry
              runbook: docs/alerts.md#lockdreplicasdiverged
              description: >-
                They may disagree about who holds a lock. Run lockd doctor, which names the node to repair or, if the
                nodes cannot decide, gives the command with which you choose. Do not empty a data directory before that.
