# Alert rules for Prometheus: docs/monitoring.md says how to use them. They expect the nodes of a cluster under a job of
# their own, whose name begins with "lockd". severity is page (somebody should look now) or ticket (this week).
groups:
  - name: lockd
    rules:
      - alert: LockdNoLeader
        expr: sum by (job) (lockd_raft_role{role="leader"}) == 0
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.job }} has no leader: no lock is granted, renewed or released"
          description: >-
            A cluster leads itself again as soon as a majority of its nodes runs and reaches each other. Start the nodes
            that are down, and look into /readyz of those that run. Locks stay held; clients whose leases run out
            meanwhile take them for lost.

      - alert: LockdNodeDown
        expr: up{job=~"lockd.*"} == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: >-
            The cluster goes on as long as a majority of its nodes runs, so do not wait for the next one to fail. The
            end of the node's log says why it ended. A node whose disk is lost starts with an empty data directory.

      - alert: LockdNotReady
        expr: lockd_ready == 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} runs and cannot serve"
          description: >-
            Ask it for the check that fails: curl http://{{ $labels.instance }}/readyz. If that is "leader", the node
            does not reach the others: look at the network between them, at their peer_port and at their certificates.

      - alert: LockdReplicasDiverged
        expr: max by (job) (lockd_problems{kind="diverged"}) > 0
        labels: {severity: page}
        annotations:
          summary: "The nodes of {{ $labels.job }} have different state after the same log entry"
          description: >-
            They may disagree about who holds a lock. Run lockd doctor, which names the node that differs from the
            majority. Stop that node, move its data directory aside, and start it again.

      - alert: LockdWrongNode
        expr: max by (job, kind) (lockd_problems{kind!="diverged"}) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "A node of {{ $labels.job }} is ignored by the others: {{ $labels.kind }}"
          description: >-
            It runs on the data directory of another cluster or on an old copy of its own, or two processes use one
            node ID. The cluster may tolerate one failure less. Run lockd doctor, which says what to do.

      - alert: LockdCallsFail
        expr: >-
          sum by (job) (rate(lockd_calls_total{outcome=~"NO_LEADER|NO_ANSWER|OUTCOME_UNKNOWN|INTERNAL"}[5m]))
          / sum by (job) (rate(lockd_calls_total[5m])) > 0.01
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the calls to {{ $labels.job }} fail"
          description: >-
            NO_LEADER and OUTCOME_UNKNOWN mean that the nodes do not reach each other in time: look at LockdSlowDisk,
            and at whether their machines are out of CPU. INTERNAL is a fault of lockd, and the node's log has its
            traceback.

      - alert: LockdSlowDisk
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(lockd_store_write_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a write"
          description: >-
            Each lock waits until a majority of the nodes has written it. Give the data directory a disk of its own, or
            find out what else writes to it. From an election timeout on, 0.4 s, nodes may take their leader for dead.

      - alert: LockdSlowCalls
        expr: >-
          histogram_quantile(0.99, sum by (job, method, le) (rate(lockd_call_duration_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.method }} takes {{ $value | humanizeDuration }} at {{ $labels.job }}"
          description: >-
            The time in which a Lock waits for others is not in it. Look at the disks (LockdSlowDisk), at the CPU of
            the leader (a node uses one core at most), and at whether one caller sends very much.

      - alert: LockdManyElections
        expr: max by (job) (delta(lockd_raft_term[15m])) > 3
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.job }} has elected a leader {{ $value | humanize }} times in 15 minutes"
          description: >-
            Calls are held up in each election. Nodes stand still for too long, or do not reach each other: look for
            machines without CPU, slow disks and a network that drops packets. On a slow network raise
            timing.election_timeout_min_ms and timing.election_timeout_max_ms in cluster.yml.

      - alert: LockdPeerLags
        expr: lockd_raft_peer_lag_entries > 1000
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "Node {{ $labels.peer }} of {{ $labels.job }} lacks {{ $value }} log entries"
          description: >-
            It does not count for the majority until it has caught up. If it is down, start it. If it runs, look at its
            disk and at its log.

      - alert: LockdDiskNearlyFull
        expr: lockd_disk_free_bytes < 1073741824 and lockd_disk_free_bytes < 0.2 * lockd_disk_size_bytes
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B left for its data"
          description: >-
            Without room the node stops. The others go on while they are a majority, and no lock is lost. Make room on
            the file system of data_dir; the node needs a few hundred MiB.

      - alert: LockdCertificateExpires
        expr: lockd_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: ticket}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            From then on neither clients nor the other nodes connect to it. Put new files in the places that tls in
            cluster.yml names: the node takes them within a second. docs/security.md has the commands.

      - alert: LockdLimitReached
        expr: sum by (job, limit) (rate(lockd_limit_refusals_total[5m])) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.job }} refuses calls because of {{ $labels.limit }}"
          description: >-
            Find the caller: clients print the reason LIMIT_REACHED. Often it asks again without a pause, or leaves
            locks and sessions behind. If it needs more, raise {{ $labels.limit }} under limits in cluster.yml.

      - alert: LockdStateFull
        expr: lockd_state_size_bytes / lockd_state_size_max_bytes > 0.8
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its memory for locks"
          description: >-
            At 100 % nobody gets a new lock; what is held can still be renewed and released. Find out who takes so many
            (lockd list). Remembered requests go by themselves within minutes. If the machine has more memory, raise
            limits.state_bytes_max in cluster.yml.

      - alert: LockdQuotaNearlyUsed
        expr: max by (job, prefix, identity, counted) (lockd_quota_used / (lockd_quota_max > 0)) > 0.9
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.prefix }}{{ $labels.identity }} has used {{ $value | humanizePercentage }} of its quota of {{ $labels.counted }}"
          description: >-
            At 100 % new requests are refused with QUOTA_REACHED; what is held can still be renewed and released. See
            who holds them: lockd list. If the team needs more, raise the quota: lockd quota set.

      - alert: LockdLeasesExpire
        expr: >-
          max by (job) (increase(lockd_lock_events_total{event="expired"}[30m])) > 10
          and max by (job) (increase(lockd_lock_events_total{event="expired"}[30m]))
          > 0.1 * max by (job) (increase(lockd_lock_events_total{event="granted"}[30m]))
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanize }} locks of {{ $labels.job }} were not released within their time"
          description: >-
            Their holders died, stood still for longer than the ttl, or lost the network, and others may work on the
            same thing by now. See who it is with: lockd watch. Holders that forget to release should use a with block.

      - alert: LockdFilesRunOut
        expr: process_open_fds{job=~"lockd.*"} / process_max_fds{job=~"lockd.*"} > 0.8
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has used {{ $value | humanizePercentage }} of its file descriptors"
          description: >-
            Then it takes no more connections. Raise the limit of the process (LimitNOFILE= in systemd), or have clients
            share a connection: one LockdClient serves all threads of a process.
