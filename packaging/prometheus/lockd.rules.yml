# Prometheus alert rules; see docs/operations/monitoring.md. Each cluster needs its own job, with a name that starts with "lockd".
# The severity is page (act now) or ticket (act this week). The runbook is the alert's section in lockd's manual, which
# the Debian package installs in /usr/share/doc/lockd.
groups:
  - name: lockd
    rules:
      - alert: LockdNoLeader
        # The followers know their leader, even if Prometheus does not scrape it.
        expr: max by (job) (lockd_raft_leader_id) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "The scraped nodes of {{ $labels.job }} have no leader, and cannot grant, renew or release locks"
          runbook: docs/alerts.md#lockdnoleader
          description: >-
            The cluster elects a leader as soon as a quorum of nodes can reach each other. Start the nodes that are
            down, and check /readyz on the others. The cluster keeps all locks, but clients consider a lock lost when
            its TTL passes. After a restore, lockd grace shows how long the cluster will wait, and how to end the wait.

      - alert: LockdNodeDown
        expr: up{job=~"lockd.*"} == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          runbook: docs/alerts.md#lockdnodedown
          description: >-
            If the node is down, the cluster tolerates one failure fewer, and the end of the node's log shows why it
            stopped. If it is running, or was moved or removed, check Prometheus's targets and credentials.

      - alert: LockdNoTargets
        expr: >-
          (group by (job) (max_over_time(up{job=~"lockd.*"}[1d])) unless group by (job) (up{job=~"lockd.*"}))
          or on () absent(up{job=~"lockd.*"})
        for: 5m
        labels: {severity: page}
        annotations:
          summary: 'Prometheus has no targets for {{ or $labels.job "lockd" }}, so its other alerts cannot fire'
          runbook: docs/alerts.md#lockdnotargets
          description: >-
            The nodes were deleted, or service discovery no longer finds them. Check the targets in Prometheus, and that
            the job's name starts with "lockd". If you have retired one of several clusters, silence this for a day.

      - alert: LockdNotReady
        expr: lockd_ready == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is running but should get no requests"
          runbook: docs/alerts.md#lockdnotready
          description: >-
            Find the failing check at {{ $labels.instance }}/readyz, over HTTPS if the cluster has TLS. If it is
            "leader", check the other nodes, the network and the certificates, or after a restore lockd grace. If it is
            "disk", the node's disk hangs, or is far slower than those of the others. If it is "certificate", the
            node's certificate has expired.

      - alert: LockdReplicasDiverged
        expr: max by (job) (lockd_problems{kind="diverged"}) > 0
        labels: {severity: page}
        annotations:
          summary: "The nodes of {{ $labels.job }} have different state after the same log entry"
          runbook: docs/alerts.md#lockdreplicasdiverged
          description: >-
            They may disagree about who holds a lock. Run lockd doctor, which names the node to repair or, if the nodes
            cannot decide, gives the command with which you choose. Do not empty a data directory before that.

      - alert: LockdWrongNode
        expr: max by (job, kind) (lockd_problems{kind!="diverged"}) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "A node of {{ $labels.job }} is ignored by the others: {{ $labels.kind }}"
          runbook: docs/alerts.md#lockdwrongnode
          description: >-
            A node is running on another cluster's data directory or on an old copy of its own, or two processes use the
            same node ID. The cluster may tolerate one failure fewer. Run lockd doctor for instructions.

      - alert: LockdAuditLinesDropped
        expr: increase(lockd_log_lines_dropped_total{kind="audit"}[15m]) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is losing lines of its audit log"
          runbook: docs/alerts.md#lockdauditlinesdropped
          description: >-
            Nothing is reading the process's standard error, or the log's disk is full. Repair the log collector. Do not
            restart the process, which would also lose the lines that wait in its memory.

      - alert: LockdCallsFail
        # A failure counts for five minutes, so two brief elections cannot add up to ten.
        expr: >-
          sum by (job) (rate(lockd_calls_total{outcome=~"NO_LEADER|NO_ANSWER|OUTCOME_UNKNOWN|INTERNAL"}[5m]))
          / sum by (job) (rate(lockd_calls_total[5m])) > 0.01
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls to {{ $labels.job }} are failing"
          runbook: docs/alerts.md#lockdcallsfail
          description: >-
            NO_LEADER and OUTCOME_UNKNOWN mean that the nodes cannot reach each other in time. Check for slow disks and
            overloaded CPUs. INTERNAL is a bug in lockd, and the node's log has the traceback.

      - alert: LockdClusterSlow
        # No fast quorum is left if half of the disks are slow, or most of the leader's links.
        expr: >-
          label_replace(
            min by (job) (lockd_store_sync_seconds > 0.25)
            and 2 * count by (job) (lockd_store_sync_seconds > 0.25) >= count by (job) (lockd_store_sync_seconds),
            "cause", "disks", "", ""
          )
          or label_replace(
            min by (job) (
              lockd_raft_peer_round_trip_seconds > 0.4
              and on (job, instance) lockd_raft_role{role="leader"} == 1
              and on (job, instance) 2 * count by (job, instance) (lockd_raft_peer_round_trip_seconds > 0.4)
                > sum by (job, instance) (lockd_raft_peer_connected)
            ),
            "cause", "links", "", ""
          )
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "All calls to {{ $labels.job }} wait for slow {{ $labels.cause }}, which take {{ $value | humanizeDuration }} or more"
          runbook: docs/alerts.md#lockdclusterslow
          description: >-
            The cluster is slow, not down, so do not restart its nodes. Holders with short TTLs may lose their locks.
            lockd doctor names each slow disk and link, as do the alerts LockdSlowDisk and LockdSlowLink.

      - alert: LockdSlowDisk
        expr: lockd_store_sync_seconds > 0.1
        for: 30s
        labels: {severity: ticket}
        annotations:
          summary: "Disk writes on {{ $labels.instance }} take {{ $value | humanizeDuration }}"
          runbook: docs/alerts.md#lockdslowdisk
          description: >-
            Every grant waits until a quorum has written it. Find out what else is writing to this disk, and whether a
            cloud volume has used up its burst or its IOPS. lockd doctor says whether all calls are affected.

      - alert: LockdSlowLink
        expr: lockd_raft_peer_round_trip_seconds > 0.4
        for: 30s
        labels: {severity: ticket}
        annotations:
          summary: "A round trip from {{ $labels.instance }} to node {{ $labels.peer }} takes {{ $value | humanizeDuration }}"
          runbook: docs/alerts.md#lockdslowlink
          description: >-
            Check the network, and any proxy or tunnel between the two hosts, for congestion. lockd doctor says whether
            all calls are affected, and whether another leader would avoid this link.

      - alert: LockdSlowCalls
        expr: >-
          histogram_quantile(0.99, sum by (job, method, le) (rate(lockd_call_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.method }} calls to {{ $labels.job }} take {{ $value | humanizeDuration }}"
          runbook: docs/alerts.md#lockdslowcalls
          description: >-
            This does not include waits for a lock, such as those of standby hosts. Check the disks, the leader's CPU (a
            node uses at most one core), and whether one caller is sending an unusual number of requests.

      - alert: LockdManyElections
        # A restart may cause two elections: one as the node stops, and one if it has the highest priority. Only three
        # restarts of each node count, so that a leader that keeps crashing is reported.
        # A node without a leader may have an old term, and a restore raises the term by billions.
        expr: >-
          max by (job) (lockd_raft_term)
          - min_over_time(max by (job) (lockd_raft_term unless lockd_raft_leader_id == 0)[15m:30s]) < 2 ^ 32
          > 3 + 2 * (
            sum by (job) (clamp_max(
              changes(process_start_time_seconds[20m])
              + (time() - min_over_time(process_start_time_seconds[20m]) < bool 20 * 60),
              3
            ))
            or 0 * max by (job) (lockd_raft_term)
          )
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.job }} has had {{ $value | humanize }} elections in 15 minutes"
          runbook: docs/alerts.md#lockdmanyelections
          description: >-
            Every election delays calls. Check for overloaded CPUs, disks that stall now and then, and packet loss. The
            nodes' logs show when each election took place.

      - alert: LockdPeerLags
        expr: lockd_raft_peer_lag_entries > 1000
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Node {{ $labels.peer }} of {{ $labels.job }} is down, or over 1,000 log entries behind"
          runbook: docs/alerts.md#lockdpeerlags
          description: >-
            The node cannot help to commit new entries until it has caught up. If it is down, start it. Otherwise, check
            its disk and its log.

      - alert: LockdDiskNearlyFull
        expr: lockd_disk_free_bytes < 1073741824 and lockd_disk_free_bytes < 0.2 * lockd_disk_size_bytes
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B left for its data"
          runbook: docs/alerts.md#lockddisknearlyfull
          description: >-
            The node stops when its disk is full. No lock is lost, and the cluster works as long as it has a quorum.
            Free some space on the file system of data_dir; the node needs a few hundred MiB.

      - alert: LockdCertificateExpires
        expr: lockd_certificate_expiry_timestamp_seconds < time() + 14 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "The certificate of {{ $labels.instance }} is only valid until {{ $value | humanizeTimestamp }}"
          runbook: docs/alerts.md#lockdcertificateexpires
          description: >-
            After that, clients and peers cannot connect to it. For a node, lockd status prints the command that renews
            it. For a workflow service, replace tls_cert and tls_key. Neither needs a restart.

      - alert: LockdClientCertificateExpires
        expr: min by (job, client, address) (lockd_client_certificate_expiry_timestamp_seconds)
        labels: {severity: ticket}
        annotations:
          summary: >-
            The certificate of the client {{ $labels.client }} at {{ $labels.address }} is only valid until
            {{ $value | humanizeTimestamp }}
          runbook: docs/alerts.md#lockdclientcertificateexpires
          description: >-
            After that, the client cannot connect. Get a new certificate from its CA. If that is lockd's own, run
            `lockd certs client {{ $labels.client }} --cluster cluster.yml --renew` where the CA's key is. Install the
            new files on the client's host, and restart the programs that use them. Then run `lockd status` there, with
            the new files and the addresses of all nodes.

      - alert: LockdNodeNearlyFull
        # Run records and the manifest have alerts of their own.
        expr: lockd_capacity_used{resource!~"run_record.*|manifest_bytes"} / lockd_capacity_max > 0.8
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its {{ $labels.resource }}"
          runbook: docs/alerts.md#lockdnodenearlyfull
          description: >-
            Near the limit, the node turns newcomers away. Its log and lockd doctor name the setting in cluster.yml, or
            else the limit on open files. Raise that, and restart the nodes one at a time, the fullest last.

      - alert: LockdRestartDue
        expr: lockd_capacity_used{resource="manifest_bytes"} / lockd_capacity_max > 0.8
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} needs a restart to shrink the manifest of its store"
          runbook: docs/alerts.md#lockdrestartdue
          description: >-
            LevelDB's manifest grows while a node runs, and so does the memory that its next start needs. Restart the
            nodes one at a time, and run lockd status --wait after each.

      - alert: LockdLimitReached
        expr: sum by (job, limit) (rate(lockd_limit_refusals_total[5m])) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.job }} is rejecting calls because of {{ $labels.limit }}"
          runbook: docs/alerts.md#lockdlimitreached
          description: >-
            Find the client that gets LIMIT_REACHED or NODE_FULL. It may be retrying without a delay, or leaking locks
            or sessions. If it needs more, lockd doctor says how to raise the limit.

      - alert: LockdRedisCommandsRefused
        expr: sum by (job, instance, cause) (increase(lockd_redis_refusals_total[1h])) > 0
        labels: {severity: ticket}
        annotations:
          summary: "The Redis port of {{ $labels.instance }} has refused commands ({{ $labels.cause }})"
          runbook: docs/alerts.md#lockdrediscommandsrefused
          description: >-
            Many applications hide such errors, and then skip their work or leave a lock held. Search the node's log for
            "Redis command refused", which names the client, the command and the remedy.

      - alert: LockdStateFull
        expr: lockd_state_size_bytes / lockd_state_size_max_bytes > 0.8
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its memory for locks"
          runbook: docs/alerts.md#lockdstatefull
          description: >-
            At 100%, new locks are rejected, but existing ones can still be renewed and released. Use lockd list to see
            who holds so many. Remembered request ids expire within minutes. If the machine has spare memory, raise
            limits.state_bytes_max in cluster.yml.

      - alert: LockdQuotaNearlyUsed
        expr: max by (job, prefix, identity, counted) (lockd_quota_used / (lockd_quota_max > 0)) > 0.9
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.prefix }}{{ $labels.identity }} has used {{ $value | humanizePercentage }} of its quota of {{ $labels.counted }}"
          runbook: docs/alerts.md#lockdquotanearlyused
          description: >-
            At 100%, new requests are rejected with QUOTA_REACHED, but existing locks can still be renewed and released.
            Use lockd list to see the holders, and lockd quota set to raise the quota.

      - alert: LockdPeriodicJobFailed
        # A node that is not ready may not have seen the latest attempts, so it is left out.
        expr: min by (job, name) (lockd_periodic_job_failed unless on (job, instance) lockd_ready == 0) > 0
        labels: {severity: ticket}
        annotations:
          summary: "The last attempt of the scheduled job {{ $labels.name }} failed, or its result was lost"
          runbook: docs/alerts.md#lockdperiodicjobfailed
          description: >-
            Its command failed, an admin cancelled it, its holder died or lost the lock, or a backup from during the
            run was restored.
            Use lockd explain NAME to see where and why.
            The alert ends with the job's next success. If no scheduler has the job any more, remove it with
            lockd runs forget NAME --job.

      - alert: LockdPeriodicJobOverdue
        # The cluster clock stands still on a node that is cut off, which would hide the delay.
        expr: min by (job, name) (lockd_periodic_job_overdue_seconds unless on (job, instance) lockd_ready == 0) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The scheduled job {{ $labels.name }} has been overdue for {{ $value | humanizeDuration }}"
          runbook: docs/alerts.md#lockdperiodicjoboverdue
          description: >-
            The job fails, hangs or is not being started. Use lockd explain NAME to see its holder and its last
            attempts. If it hangs, use lockd runs pause and then lockd runs cancel, because after lockd break another
            host would start it again. If it was retired or renamed, remove it with lockd runs forget NAME --job.

      - alert: LockdRunRecordsNearlyFull
        expr: >-
          max by (job) (lockd_run_records / (lockd_run_records_max > 0)) > 0.8
          or max by (job) (2 * lockd_run_records_size_bytes / lockd_state_size_max_bytes) > 0.8
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.job }} has used {{ $value | humanizePercentage }} of its room for run records"
          runbook: docs/alerts.md#lockdrunrecordsnearlyfull
          description: >-
            From 90%, new keys can be refused, except for scheduled jobs that have run before. Use lockd runs list
            to see whose records these are, and lockd runs forget --prefix to remove them. Keep them for a shorter time,
            set a quota, or raise limits.runs_max and limits.state_bytes_max in cluster.yml.

      - alert: LockdLeasesExpire
        # A node that catches up counts old events too, and one that is cut off counts none.
        expr: >-
          min by (job) (increase(lockd_lock_events_total{event="expired"}[30m]) and on (job, instance) lockd_ready == 1)
          > 10 > 0.1 * max by (job) (increase(lockd_lock_events_total{event="granted"}[30m]))
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} locks of {{ $labels.job }} expired instead of being released"
          runbook: docs/alerts.md#lockdleasesexpire
          description: >-
            Their holders died, were paused for longer than the TTL or lost the network, and may now be working
            alongside the next holder. Use lockd watch to see whose locks expire. A with block ensures that a lock is
            released.

      - alert: LockdFilesRunOut
        expr: process_open_fds{job=~"lockd.*"} / process_max_fds{job=~"lockd.*"} > 0.8
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its file descriptors"
          runbook: docs/alerts.md#lockdfilesrunout
          description: >-
            At the limit, the node accepts no more connections. Raise the limit (LimitNOFILE= in systemd), or have
            clients share connections. One LockdClient can serve all threads of a process.
