# promtool test rules raft.rules.test.yml
rule_files: [raft.rules.yml]
evaluation_interval: 1m

tests:
  - name: nothing is wrong with a good cluster
    interval: 1m
    input_series:
      - {series: 'up{job="raft", instance="a"}', values: '1x60'}
      - {series: 'up{job="raft", instance="b"}', values: '1x60'}
      - {series: 'up{job="node", instance="c"}', values: '0x60'}
      - {series: 'raft_up{job="raft", instance="a", node="1"}', values: '1x60'}
      - {series: 'raft_is_leader{job="raft", instance="a", node="1"}', values: '1x60'}
      - {series: 'raft_is_leader{job="raft", instance="b", node="2"}', values: '0x60'}
      - {series: 'raft_behind_seconds{job="raft", instance="b", node="2"}', values: '0x60'}
      - {series: 'raft_leader_changes_total{job="raft", instance="a", node="1"}', values: '1x60'}
      - {series: 'raft_failed_writes_total{job="raft", instance="a", node="1"}', values: '7x60'}
      - {series: 'raft_sync_duration_seconds_bucket{job="raft", node="1", le="0.001"}', values: '0+600x60'}
      - {series: 'raft_sync_duration_seconds_bucket{job="raft", node="1", le="+Inf"}', values: '0+600x60'}
      - {series: 'process_open_fds{job="raft", instance="a", node="1"}', values: '60x60'}
      - {series: 'process_max_fds{job="raft", instance="a", node="1"}', values: '1024x60'}
      - {series: 'raft_memory_needed_bytes{job="raft", node="1"}', values: '700x60'}
      - {series: 'raft_memory_limit_bytes{job="raft", node="1"}', values: '1000x60'}
      - {series: 'raft_certificate_end_timestamp_seconds{job="raft", node="1"}', values: '2592000x60'}
      # A short-lived certificate, of which its node doesn't warn.
      - {series: 'raft_certificate_end_timestamp_seconds{job="raft", node="2"}', values: '86400x60'}
    alert_rule_test:
      - {eval_time: 60m, alertname: RaftNoLeader}
      - {eval_time: 60m, alertname: RaftNodeDown}
      - {eval_time: 60m, alertname: RaftProblem}
      - {eval_time: 60m, alertname: RaftSlowDisk}
      - {eval_time: 60m, alertname: RaftBehind}
      - {eval_time: 60m, alertname: RaftLeaderChanges}
      - {eval_time: 60m, alertname: RaftWritesFail}
      - {eval_time: 60m, alertname: RaftOverloaded}
      - {eval_time: 60m, alertname: RaftFewDescriptors}
      - {eval_time: 60m, alertname: RaftMemoryLow}
      - {eval_time: 60m, alertname: RaftCertificateEnds}

  - name: each problem causes its alert, and a short one doesn't
    interval: 1m
    input_series:
      - {series: 'up{job="raft", instance="b"}', values: '1x10 0x50'}
      - {series: 'raft_is_leader{job="raft", node="1"}', values: '1x10 0x50'}
      - {series: 'raft_problem{job="raft", instance="a", code="disk_full", node="1"}', values: '_x10 1x50'}
      - {series: 'raft_behind_seconds{job="raft", node="2"}', values: '0x10 90x50'}
      - {series: 'raft_leader_changes_total{job="raft", node="1"}', values: '1x10 2+1x50'}
      - {series: 'raft_failed_writes_total{job="raft", node="1"}', values: '0x10 0+60x50'}
      - {series: 'raft_sync_duration_seconds_bucket{job="raft", node="1", le="0.1"}', values: '0x60'}
      - {series: 'raft_sync_duration_seconds_bucket{job="raft", node="1", le="0.25"}', values: '0+600x60'}
      - {series: 'raft_sync_duration_seconds_bucket{job="raft", node="1", le="+Inf"}', values: '0+600x60'}
      - {series: 'process_open_fds{job="raft", node="1"}', values: '100x10 1000x50'}
      - {series: 'process_max_fds{job="raft", node="1"}', values: '1024x60'}
      - {series: 'raft_memory_needed_bytes{job="raft", node="1"}', values: '700x10 900x50'}
      - {series: 'raft_memory_limit_bytes{job="raft", node="1"}', values: '1000x60'}
    alert_rule_test:
      - {eval_time: 11m, alertname: RaftNoLeader}
      - {eval_time: 11m, alertname: RaftNodeDown}
      - {eval_time: 11m, alertname: RaftProblem}
      - {eval_time: 11m, alertname: RaftBehind}
      - eval_time: 40m
        alertname: RaftNoLeader
        exp_alerts:
          - exp_labels: {job: raft, severity: critical}
            exp_annotations:
              summary: 'No node of raft leads, so writes fail.'
              description: 'Run "raft-ctl health", which says why.'
      - eval_time: 40m
        alertname: RaftNodeDown
        exp_alerts:
          - exp_labels: {job: raft, severity: warning, instance: b}
            exp_annotations:
              summary: 'A node of raft is down: b'
              description: 'Start it again. If a majority of the nodes is down, writes fail.'
      - eval_time: 40m
        alertname: RaftProblem
        exp_alerts:
          - exp_labels: {job: raft, severity: warning, code: disk_full, node: 1}
            exp_annotations:
              summary: 'raft has a problem: disk_full of node 1'
              description: 'Run "raft-ctl health", which describes it. docs/guide/reference/health-reasons.md says what to do.'
      - eval_time: 40m
        alertname: RaftSlowDisk
        exp_alerts:
          - exp_labels: {job: raft, severity: warning, node: 1}
            exp_annotations:
              summary: 'The disk of node 1 of raft is slow.'
              description: '1 of 100 syncs takes 248.5ms or longer. On the leader, every write waits for that.'
      - eval_time: 40m
        alertname: RaftBehind
        exp_alerts:
          - exp_labels: {job: raft, severity: warning, node: 2}
            exp_annotations:
              summary: 'Node 2 of raft doesn''t catch up.'
              description: 'It is 1m 30s behind the leader.'
      - eval_time: 40m
        alertname: RaftLeaderChanges
        exp_alerts:
          - exp_labels: {job: raft, severity: warning}
            exp_annotations:
              summary: 'raft keeps losing its leader.'
              description: 'Look for slow disks and busy hosts, or raise ElectionTimeout.'
      - eval_time: 40m
        alertname: RaftWritesFail
        exp_alerts:
          - exp_labels: {job: raft, severity: warning}
            exp_annotations:
              summary: 'Writes to raft time out.'
              description: 'Their clients were told that the outcome is unknown.'
      - eval_time: 40m
        alertname: RaftFewDescriptors
        exp_alerts:
          - exp_labels: {job: raft, severity: warning, node: 1}
            exp_annotations:
              summary: 'Node 1 of raft has few file descriptors left.'
              description: 'Raise LimitNOFILE, or look for clients that open too many connections.'
      - eval_time: 40m
        alertname: RaftMemoryLow
        exp_alerts:
          - exp_labels: {job: raft, severity: warning, node: 1}
            exp_annotations:
              summary: 'Node 1 of raft has little memory left for data.'
              description: 'It needs 90% of what it may take. Beyond that, the leader refuses more data: delete keys, or give the nodes more memory.'

  - name: a node warns of its certificate
    interval: 1m
    input_series:
      - {series: 'raft_certificate_end_timestamp_seconds{job="raft", node="1"}', values: '867600x60'}
      - {series: 'raft_problem{job="raft", code="certificate_ends", node="1"}', values: '1x60'}
    alert_rule_test:
      - eval_time: 40m
        alertname: RaftCertificateEnds
        exp_alerts:
          - exp_labels: {job: raft, severity: warning, node: 1}
            exp_annotations:
              summary: 'The certificate of node 1 of raft ends soon.'
              description: 'It ends in 10d 0h 20m 0s. "raft-ctl tls renew" makes a new one.'

  - name: a cluster that is down has no leader, whether another one has or not
    interval: 1m
    input_series:
      - {series: 'up{job="raft-one", instance="a"}', values: '1x60'}
      - {series: 'raft_is_leader{job="raft-one", instance="a", node="1"}', values: '1x60'}
      - {series: 'up{job="raft-two", instance="b"}', values: '1x10 0x50'}
      - {series: 'up{job="raft-two", instance="c"}', values: '1x10 0x50'}
      - {series: 'raft_is_leader{job="raft-two", instance="b", node="1"}', values: '1x10 stale'}
      - {series: 'raft_is_leader{job="raft-two", instance="c", node="2"}', values: '0x10 stale'}
      - {series: 'raft_up{job="node", node="1"}', values: '1x10 0x50'}
      - {series: 'raft_is_leader{job="node", node="1"}', values: '1x10 stale'}
    alert_rule_test:
      - {eval_time: 11m, alertname: RaftNoLeader}
      - eval_time: 40m
        alertname: RaftNoLeader
        exp_alerts:
          - exp_labels: {job: raft-two, severity: critical}
            exp_annotations:
              summary: 'No node of raft-two leads, so writes fail.'
              description: 'Run "raft-ctl health", which says why.'
          - exp_labels: {job: node, severity: critical}
            exp_annotations:
              summary: 'No node of node leads, so writes fail.'
              description: 'Run "raft-ctl health", which says why.'

  - name: a leader that only Prometheus can't reach still leads, as long as the others know it
    interval: 1m
    input_series:
      - {series: 'up{job="raft", instance="a"}', values: '1x10 0x50'}
      - {series: 'up{job="raft", instance="b"}', values: '1x60'}
      - {series: 'raft_is_leader{job="raft", instance="a", node="1"}', values: '1x10 stale'}
      - {series: 'raft_is_leader{job="raft", instance="b", node="2"}', values: '0x60'}
      - {series: 'raft_is_voter{job="raft", instance="b", node="2"}', values: '1x60'}
      - {series: 'raft_problem{job="raft", instance="b", code="no_leader", node="2"}', values: '_x40 1x20'}
    alert_rule_test:
      - {eval_time: 30m, alertname: RaftNoLeader}
      - eval_time: 50m
        alertname: RaftNoLeader
        exp_alerts:
          - exp_labels: {job: raft, severity: critical}
            exp_annotations:
              summary: 'No node of raft leads, so writes fail.'
              description: 'Run "raft-ctl health", which says why.'

  - name: a cluster that Prometheus no longer finds has no leader either
    interval: 1m
    input_series: []
    alert_rule_test:
      - eval_time: 5m
        alertname: RaftNoLeader
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 'No node of any cluster leads, so writes fail.'
              description: 'Run "raft-ctl health", which says why.'

  - name: many refusals and any change cause an alert, which ends, and a few refusals cause none
    interval: 1m
    input_series:
      - {series: 'raft_failed_logins_total{job="raft", node="1", at="gate"}', values: '0x10 6x10 40x40'}
      - {series: 'raft_denied_requests_total{job="raft", node="1", at="gate"}', values: '0x10 6x10 12x40'}
      - {series: 'raft_denied_requests_total{job="raft", node="2", at="gate"}', values: '0x21 6x40'}
      - {series: 'raft_denied_requests_total{job="raft", node="1", at="node"}', values: '0x10 6x50'}
      - {series: 'raft_admin_changes_total{job="raft", node="1", kind="members"}', values: '3x21 4x40'}
    alert_rule_test:
      - {eval_time: 15m, alertname: RaftLoginsFail}
      - {eval_time: 15m, alertname: RaftRequestsDenied}
      - {eval_time: 15m, alertname: RaftAdminChange}
      - eval_time: 25m
        alertname: RaftLoginsFail
        exp_alerts:
          - exp_labels: {job: raft, severity: warning}
            exp_annotations:
              summary: 'Clients of raft have wrong tokens, passwords or certificates.'
              description: '"raft-ctl events --since 10m" shows their addresses as login_failed.'
      - eval_time: 25m
        alertname: RaftRequestsDenied
        exp_alerts:
          - exp_labels: {job: raft, severity: warning}
            exp_annotations:
              summary: 'Clients of raft lack permissions.'
              description: '"raft-ctl events --since 10m" shows their users and addresses as request_denied.'
      - eval_time: 25m
        alertname: RaftAdminChange
        exp_alerts:
          - exp_labels: {job: raft, kind: members, severity: info}
            exp_annotations:
              summary: 'The members of raft were changed.'
              description: '"raft-ctl events --since 10m" shows by whom, as members_changed.'
      - {eval_time: 40m, alertname: RaftLoginsFail}
      - {eval_time: 40m, alertname: RaftRequestsDenied}
      - {eval_time: 40m, alertname: RaftAdminChange}

  - name: one node is out of sync although it runs, and another because it is down
    interval: 1m
    input_series:
      - {series: 'raft_problem{job="raft", code="out_of_sync", node="3"}', values: '1x20'}
      - {series: 'raft_problem{job="raft", code="out_of_sync", node="4"}', values: '1x20'}
      - {series: 'raft_problem{job="raft", code="link_down", node="4"}', values: '1x20'}
      - {series: 'raft_problem{job="raft", code="link_down", node="3"}', values: '_x10 1x10'}
      - {series: 'raft_up{job="raft", node="3"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: RaftProblem}
      - eval_time: 10m
        alertname: RaftNodeOutOfSync
        exp_alerts:
          - exp_labels: {job: raft, node: '3', severity: warning}
            exp_annotations:
              summary: "Node 3 of raft is running, but doesn't keep up with the leader."
              description: 'Restart no other node now. "raft-ctl health" names the cause.'
      - {eval_time: 10m, alertname: RaftLinkDown}
      - eval_time: 18m
        alertname: RaftLinkDown
        exp_alerts:
          - exp_labels: {job: raft, severity: warning}
            exp_annotations:
              summary: "Running nodes of raft can't connect to each other."
              description: 'Restart no node now. "raft-ctl health" names the links.'

  - name: both ends of a link report packet loss
    interval: 1m
    input_series:
      - {series: 'raft_problem{job="raft", code="packet_loss", node="1"}', values: '1x20'}
      - {series: 'raft_problem{job="raft", code="packet_loss", node="3"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 10m, alertname: RaftProblem}
      - eval_time: 10m
        alertname: RaftPacketLoss
        exp_alerts:
          - exp_labels: {job: raft, severity: warning}
            exp_annotations:
              summary: 'Packets between the nodes of raft are being lost.'
              description: '"raft-ctl health" names the host or the link, and may advise another leader.'

  - name: a cluster has used up its reserve, and a gate can't write
    interval: 1m
    input_series:
      - {series: 'raft_tolerated_failures{job="raft", node="1"}', values: '1x10 0x2 1x7 0x40'}
      - {series: 'raft_voters{job="raft", node="1"}', values: '3x60'}
      - {series: 'raft_tolerated_failures{job="raft-lone", node="1"}', values: '0x60'}
      - {series: 'raft_voters{job="raft-lone", node="1"}', values: '1x60'}
      - {series: 'raft_gate_writable{job="gates", instance="a"}', values: '1x20 0x40'}
      - {series: 'raft_gate_writable{job="gates", instance="b"}', values: '1x60'}
    alert_rule_test:
      - {eval_time: 13m, alertname: RaftNoFailureTolerated}
      - {eval_time: 13m, alertname: RaftGateCannotWrite}
      - eval_time: 40m
        alertname: RaftNoFailureTolerated
        exp_alerts:
          - exp_labels: {job: raft, severity: critical}
            exp_annotations:
              summary: 'Writes to raft stop if one more node fails.'
              description: 'Restart no node now. "raft-ctl health" says which ones are missing.'
      - eval_time: 40m
        alertname: RaftGateCannotWrite
        exp_alerts:
          - exp_labels: {job: gates, instance: a, severity: critical}
            exp_annotations:
              summary: 'Writes through the gate a fail.'
              description: 'Its page /readyz says why, and so does its answer to PING.'

  - name: a node rejoins with an empty directory, and is restarted soon after
    interval: 1m
    input_series:
      - {series: 'raft_auto_join_timestamp_seconds{job="raft", node="3", kind="joined"}', values: '_x10 600x2 stale'}
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftNodeStartedEmpty}
      - eval_time: 40m
        alertname: RaftNodeStartedEmpty
        exp_alerts:
          - exp_labels: {job: raft, node: '3', kind: joined, severity: warning}
            exp_annotations:
              summary: 'Node 3 has joined raft with an empty data directory.'
              description: 'Unless the node or its disk is new, check that its volume is mounted.'
      - {eval_time: 71m, alertname: RaftNodeStartedEmpty}

  - name: a burst of writes passes, and a later overload outlasts its leader
    interval: 1m
    input_series:
      - {series: 'raft_problem{job="raft", code="overloaded", node="1"}', values: '1 1 stale _x7 1x2 stale'}
      - {series: 'raft_problem{job="raft", code="overloaded", node="2"}', values: '_x14 1x10 stale'}
    alert_rule_test:
      - {eval_time: 5m, alertname: RaftOverloaded}
      - eval_time: 16m
        alertname: RaftOverloaded
        exp_alerts:
          - exp_labels: {job: raft, severity: warning}
            exp_annotations:
              summary: 'raft gets more requests than it can take.'
              description: 'Requests are slow, and some may be rejected. "raft-ctl health" names the resource that is too slow.'
      - {eval_time: 22m, alertname: RaftProblem}
      - {eval_time: 28m, alertname: RaftOverloaded}

  - name: the archiver falls silent
    interval: 1m
    input_series:
      - {series: 'raft_archive_age_seconds{job="raft", node="1"}', values: '1x9 0+60x20'}
      - {series: 'raft_problem{job="raft", code="archive_old"}', values: '_x12 1x18'}
    alert_rule_test:
      - {eval_time: 13m, alertname: RaftArchiveOld}
      - {eval_time: 20m, alertname: RaftProblem}
      - eval_time: 20m
        alertname: RaftArchiveOld
        exp_alerts:
          - exp_labels: {job: raft, severity: critical}
            exp_annotations:
              summary: 'The continuous backup of raft is 10m 0s old.'
              description: 'Later writes would be lost with the cluster. Look at the log of "raft-ctl backup follow".'

  - name: a node sets lost writes aside, and a person clears them
    interval: 1m
    input_series:
      - {series: 'raft_problem{job="raft", node="1", code="entries_set_aside"}', values: '_x3 1x10 stale'}
    alert_rule_test:
      - {eval_time: 2m, alertname: RaftWritesLost}
      - eval_time: 3m
        alertname: RaftWritesLost
        exp_alerts:
          - exp_labels: {job: raft, node: '1', severity: critical}
            exp_annotations:
              summary: 'raft has lost acknowledged writes, which node 1 has set aside.'
              description: '"raft-ctl health" says how to read them, and how to end this alert.'
      - {eval_time: 12m, alertname: RaftProblem}
      - {eval_time: 15m, alertname: RaftWritesLost}
