# Alerts for clusters of raft. Each cluster is a job of Prometheus whose name begins with "raft".
# docs/guide/how-to/monitoring.md says how to use this file.
groups:
  - name: raft
    rules:
      - alert: RaftNoLeader
        # A node that is down doesn't lead, but has no raft_is_leader. If only Prometheus can't reach the leader, the
        # other voters know one.
        expr: |
          max by (job) (raft_is_leader or raft_up == 0 or up{job=~"raft.*"} == 0) == 0
            unless on (job) (raft_is_voter == 1 unless on (job, instance) raft_problem{code="no_leader"})
            or absent(raft_is_leader or raft_up == 0 or up{job=~"raft.*"} == 0)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'No node of {{ or $labels.job "any cluster" }} leads, so writes fail.'
          description: 'Run "raft-ctl health", which says why.'
      - alert: RaftNodeDown
        expr: up{job=~"raft.*"} == 0 or raft_up == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A node of {{ $labels.job }} is down: {{ or $labels.node $labels.instance }}'
          description: 'Start it again. If a majority of the nodes is down, writes fail.'
      - alert: RaftNoFailureTolerated
        # One or two voters never tolerate a failure.
        expr: min by (job) (raft_tolerated_failures) == 0 and max by (job) (raft_voters) > 2
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Writes to {{ $labels.job }} stop if one more node fails.'
          description: 'Restart no node now. "raft-ctl health" says which ones are missing.'
      - alert: RaftNodeOutOfSync
        # A node that is down is out of sync too, but has its own alert.
        expr: max by (job, node) (raft_problem{code="out_of_sync"}) and on (job, node) raft_up == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} is running, but doesn't keep up with the leader."
          description: 'Restart no other node now. "raft-ctl health" names the cause.'
      - alert: RaftLinkDown
        # Both ends report each other, so neither is named.
        expr: max by (job) (raft_problem{code="link_down"} and on (job, node) raft_up == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Running nodes of {{ $labels.job }} can't connect to each other."
          description: 'Restart no node now. "raft-ctl health" names the links.'
      - alert: RaftPacketLoss
        # A node reports the other end of the link, which may not be at fault.
        expr: max by (job) (raft_problem{code="packet_loss"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Packets between the nodes of {{ $labels.job }} are being lost.'
          description: '"raft-ctl health" names the host or the link, and may advise another leader.'
      - alert: RaftGateCannotWrite
        expr: raft_gate_writable == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Writes through the gate {{ $labels.instance }} fail.'
          description: 'Its page /readyz says why, and so does its answer to PING.'
      - alert: RaftProblem
        expr: max by (job, code, node) (raft_problem{code!="no_leader", code!="archive_old", code!="entries_set_aside", code!~"out_of_sync|link_down|packet_loss|overloaded"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} has a problem: {{ $labels.code }}{{ with $labels.node }} of node {{ . }}{{ end }}'
          description: 'Run "raft-ctl health", which describes it. docs/guide/reference/health-reasons.md says what to do.'
      - alert: RaftWritesLost
        expr: max by (job, node) (raft_problem{code="entries_set_aside"})
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }} has lost acknowledged writes, which node {{ $labels.node }} has set aside.'
          description: '"raft-ctl health" says how to read them, and how to end this alert.'
      - alert: RaftArchiveOld
        # The leader knows the limit.
        expr: max by (job) (raft_archive_age_seconds) and on (job) raft_problem{code="archive_old"}
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'The continuous backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old.'
          description: 'Later writes would be lost with the cluster. Look at the log of "raft-ctl backup follow".'
      - alert: RaftSlowDisk
        expr: histogram_quantile(0.99, sum by (job, node, le) (rate(raft_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The disk of node {{ $labels.node }} of {{ $labels.job }} is slow.'
          description: '1 of 100 syncs takes {{ $value | humanizeDuration }} or longer. On the leader, every write waits for that.'
      - alert: RaftBehind
        expr: raft_behind_seconds > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} doesn't catch up."
          description: 'It is {{ $value | humanizeDuration }} behind the leader.'
      - alert: RaftLeaderChanges
        expr: max by (job) (increase(raft_leader_changes_total[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} keeps losing its leader.'
          description: 'Look for slow disks and busy hosts, or raise ElectionTimeout.'
      - alert: RaftWritesFail
        expr: sum by (job) (rate(raft_failed_writes_total[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Writes to {{ $labels.job }} time out.'
          description: 'Their clients were told that the outcome is unknown.'
      - alert: RaftOverloaded
        # Neither a short break nor a new leader restarts the wait.
        expr: max by (job) (max_over_time(raft_problem{code="overloaded"}[2m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} gets more requests than it can take.'
          description: 'Requests are slow, and some may be rejected. "raft-ctl health" names the resource that is too slow.'
      - alert: RaftFewDescriptors
        expr: process_open_fds{job=~"raft.*"} / process_max_fds > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.node }} of {{ $labels.job }} has few file descriptors left.'
          description: 'Raise LimitNOFILE, or look for clients that open too many connections.'
      - alert: RaftMemoryLow
        expr: raft_memory_needed_bytes / raft_memory_limit_bytes > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.node }} of {{ $labels.job }} has little memory left for data.'
          description: 'It needs {{ $value | humanizePercentage }} of what it may take. Beyond that, the leader refuses more data: delete keys, or give the nodes more memory.'
      - alert: RaftLoginsFail
        # A request through a gate can count at both, so the higher sum decides.
        expr: max by (job) (sum by (job, at) (increase(raft_failed_logins_total[10m]))) > 10
        labels: {severity: warning}
        annotations:
          summary: 'Clients of {{ $labels.job }} have wrong tokens, passwords or certificates.'
          description: '"raft-ctl events --since 10m" shows their addresses as login_failed.'
      - alert: RaftRequestsDenied
        expr: max by (job) (sum by (job, at) (increase(raft_denied_requests_total[10m]))) > 10
        labels: {severity: warning}
        annotations:
          summary: 'Clients of {{ $labels.job }} lack permissions.'
          description: '"raft-ctl events --since 10m" shows their users and addresses as request_denied.'
      - alert: RaftAdminChange
        expr: sum by (job, kind) (increase(raft_admin_changes_total[10m])) > 0
        labels: {severity: info}
        annotations:
          summary: 'The {{ $labels.kind }} of {{ $labels.job }} were changed.'
          description: '"raft-ctl events --since 10m" shows by whom, as {{ $labels.kind }}_changed.'
      - alert: RaftNodeStartedEmpty
        # The node forgets this at its next start.
        expr: time() - max by (job, node, kind) (max_over_time(raft_auto_join_timestamp_seconds[1h])) < 3600
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.node }} has {{ $labels.kind }} {{ $labels.job }} with an empty data directory.'
          description: 'Unless the node or its disk is new, check that its volume is mounted.'
      - alert: RaftCertificateEnds
        # The node knows the lifetime: a short-lived certificate always ends within two weeks.
        expr: >
          raft_certificate_end_timestamp_seconds - time() < 14 * 86400
          and on (job, node) raft_problem{code="certificate_ends"}
        labels: {severity: warning}
        annotations:
          summary: 'The certificate of node {{ $labels.node }} of {{ $labels.job }} ends soon.'
          description: 'It ends in {{ $value | humanizeDuration }}. "raft-ctl tls renew" makes a new one.'
