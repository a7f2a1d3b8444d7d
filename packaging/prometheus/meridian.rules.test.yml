# Unit tests of the alerts: promtool test rules packaging/prometheus/meridian.rules.test.yml
rule_files: [meridian.rules.yml]

tests:
  - name: Each alert fires, and names the node, the shard, the sink or the certificate.
    interval: 1m
    input_series:
      - { series: 'up{job="meridian",instance="node-1"}', values: '0x400' }
      - { series: 'meridian_not_ready{job="meridian",instance="node-1",reason="no_leader"}', values: '1x400' }
      - { series: 'meridian_not_ready{job="meridian",instance="node-2",reason="draining"}', values: '1x400' }
      - { series: 'meridian_not_ready{job="meridian",instance="node-5",reason="removed"}', values: '1x400' }
      - { series: 'meridian_problems{job="meridian",instance="node-1",code="connections_full"}', values: '1x400' }
      - { series: 'meridian_problems{job="meridian",instance="node-2",code="connections_full"}', values: '1x390 0x10' }
      - { series: 'meridian_memory_short{job="meridian",instance="node-1"}', values: '1x400' }
      - { series: 'meridian_reloads_total{job="meridian",instance="node-1",result="refused"}', values: '0x350 1x50' }
      - { series: 'meridian_auth_http_requests_total{job="meridian",instance="node-1",result="timeout"}', values: '0+10x400' }
      - { series: 'meridian_disk_full{job="meridian",instance="node-1"}', values: '1x400' }
      - { series: 'meridian_disk_min_free_bytes{job="meridian",instance="node-1"}', values: '4000x400' }
      - { series: 'meridian_disk_free_bytes{job="meridian",instance="node-1"}', values: '50000-40x400' }
      - { series: 'meridian_disk_slow{job="meridian",instance="node-1"}', values: '1x400' }
      - { series: 'meridian_raft_leader{job="meridian",instance="node-1",shard="hel"}', values: '0x400' }
      - { series: 'meridian_raft_leader{job="meridian",instance="node-2",shard="hel"}', values: '0x400' }
      - { series: 'meridian_raft_joint{job="meridian",instance="node-1",shard="hel"}', values: '1x400' }
      - { series: 'meridian_raft_applied_index{job="meridian",instance="node-1",shard="hel"}', values: '50000+10x400' }
      - { series: 'meridian_raft_applied_index{job="meridian",instance="node-2",shard="hel"}', values: '20000+10x400' }
      - { series: 'meridian_replicas_verified_total{job="meridian",instance="node-1",result="differs"}', values: '0x350 1x50' }
      - { series: 'meridian_messages_dropped_total{job="meridian",instance="node-1",reason="queue_full"}', values: '0x395 1x5' }
      - { series: 'meridian_delivery_seconds_bucket{job="meridian",instance="node-1",le="1"}', values: '0x400' }
      - { series: 'meridian_delivery_seconds_bucket{job="meridian",instance="node-1",le="5"}', values: '0+100x400' }
      - { series: 'meridian_delivery_seconds_bucket{job="meridian",instance="node-1",le="+Inf"}', values: '0+100x400' }
      - { series: 'meridian_publish_commit_seconds_bucket{job="meridian",instance="node-1",le="1"}', values: '0x400' }
      - { series: 'meridian_publish_commit_seconds_bucket{job="meridian",instance="node-1",le="5"}', values: '0+100x400' }
      - { series: 'meridian_publish_commit_seconds_bucket{job="meridian",instance="node-1",le="+Inf"}', values: '0+100x400' }
      - { series: 'meridian_sink_state{job="meridian",instance="node-1",sink="lake",state="blocked"}', values: '1x400' }
      - { series: 'meridian_sink_lag_seconds{job="meridian",instance="node-1",sink="lake"}', values: '3600x400' }
      - { series: 'meridian_events_unread_alarm{job="meridian",instance="node-1",shard="hel"}', values: '1x400' }
      - { series: 'meridian_sink_missed_total{job="meridian",instance="node-1",sink="lake"}', values: '0x395 9x5' }
      - { series: 'meridian_sink_dead_letters_total{job="meridian",instance="node-1",sink="lake"}', values: '0x395 1x5' }
      - { series: 'meridian_certificate_expiry_seconds{job="meridian",instance="node-1",listener="tls"}', values: '86399-60x400' }
      - { series: 'meridian_backup_age_seconds{job="meridian",instance="node-1"}', values: '259200x400' }
      - { series: 'meridian_standby_lag_seconds{job="meridian",instance="node-4"}', values: '90x400' }
      - { series: 'meridian_backups_failed_total{job="meridian",instance="node-1"}', values: '0+1x400' }
      - { series: 'meridian_publish_refused_total{job="meridian",instance="node-1"}', values: '0+10x400' }
      # Another cluster has a recent backup.
      - { series: 'meridian_backup_age_seconds{job="meridian-test",instance="node-1"}', values: '3600x400' }
    alert_rule_test:
      - alertname: MeridianNodeDown
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: critical }
            exp_annotations:
              description: "Its log, or `meridian cluster status` on another node, says whether the process, the network or a certificate is the reason."
              summary: "node-1 does not answer"
      - alertname: MeridianNodeNotReady
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, reason: no_leader, severity: critical }
            exp_annotations:
              description: "Its /readyz names the next step."
              summary: "node-1 serves no clients: no_leader"
      - alertname: MeridianNodeDrained
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-2, job: meridian, reason: draining, severity: warning }
            exp_annotations:
              description: "If the work on it is done, run `meridian cluster undrain` with its number."
              summary: "node-2 is still drained, and leads no shard"
      - alertname: MeridianNodeRemoved
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-5, job: meridian, reason: removed, severity: warning }
            exp_annotations:
              description: "Stop it, and remove it from the targets of Prometheus."
              summary: "node-5 still runs, although it was removed from the cluster"
      - alertname: MeridianMemoryShort
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: critical }
            exp_annotations:
              description: "`meridian client list --slow` shows clients that do not read. See limits.max_memory."
              summary: "node-1 has too little memory, and queues no messages for offline clients"
      - alertname: MeridianNodeProblem
        eval_time: 400m
        exp_alerts:
          - exp_labels: { code: connections_full, instance: node-1, job: meridian, severity: warning }
            exp_annotations:
              description: "`meridian cluster status` names the reason and the next step."
              summary: "node-1 has a problem: connections_full"
      - alertname: MeridianFileRefused
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, result: refused, severity: warning }
            exp_annotations:
              description: "`meridian config check` names the mistake in the users, rules, keys or certificates."
              summary: "node-1 refuses a changed file, and continues with the previous content"
      - alertname: MeridianAuthenticationFails
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: critical }
            exp_annotations:
              description: "Its clients are refused. The log has the reason. See auth.http."
              summary: "node-1 gets no valid answers from the authentication service"
      - alertname: MeridianDiskFull
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: critical }
            exp_annotations:
              description: "If this happens to all nodes, publications are refused. Free space on the volume of its data directory."
              summary: "The disk of node-1 is full"
      - alertname: MeridianDiskFullSoon
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: warning }
            exp_annotations:
              description: "Enlarge the volume of its data directory, or lower limits.max_event_bytes."
              summary: "The disk of node-1 will be full within a day, or is nearly full"
      - alertname: MeridianDiskSlow
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: warning }
            exp_annotations:
              description: "The node leads no shard that another one can lead. Check the disk, and other programs that use it."
              summary: "The disk of node-1 is much slower than those of the other nodes"
      - alertname: MeridianShardWithoutLeader
        eval_time: 400m
        exp_alerts:
          - exp_labels: { job: meridian, severity: critical, shard: hel }
            exp_annotations:
              description: "A majority of its voters is needed: start the nodes that are down, or repair the network."
              summary: "Shard hel has no leader, and accepts no messages"
      - alertname: MeridianVotersChangeForever
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: warning, shard: hel }
            exp_annotations:
              description: "Nodes that are needed for the change are down: `meridian cluster status`."
              summary: "The voters of shard hel cannot be changed, as node-1 sees it"
      - alertname: MeridianReplicaBehind
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-2, job: meridian, severity: warning, shard: hel }
            exp_annotations:
              description: "If the number does not fall, check the network and the disk of the node."
              summary: "node-2 is 30000 log entries of shard hel behind"
      - alertname: MeridianReplicasDiffer
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, result: differs, severity: critical }
            exp_annotations:
              description: "`meridian cluster status` names the node. Replace it."
              summary: "node-1 has found replicas with different data"
      - alertname: MeridianMessagesDropped
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, reason: queue_full, severity: warning }
            exp_annotations:
              description: "docs/operating/troubleshooting.md#missing-messages has the remedy for each reason."
              summary: "node-1 drops messages: queue_full"
      - alertname: MeridianDevicesRefused
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: warning }
            exp_annotations:
              description: "`meridian device show ID` says whether a device is throttled. If its rate is intended, raise limits.device_rate."
              summary: "node-1 refuses messages of devices that publish too fast over HTTP or CoAP"
      - alertname: MeridianDeliveryLate
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: warning }
            exp_annotations:
              description: "`meridian client list --slow` shows whether clients are the reason."
              summary: "One of a hundred messages takes 4.96s through node-1"
      - alertname: MeridianAcknowledgementsLate
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: warning }
            exp_annotations:
              description: "Compare meridian_raft_flush_seconds of the nodes: slow disks are the usual reason."
              summary: "One of a hundred publications takes 4.96s to be acknowledged at node-1"
      - alertname: MeridianSinkBlocked
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: critical, sink: lake, state: blocked }
            exp_annotations:
              description: "`meridian sink list` has the error of the destination. The sink continues when that is corrected."
              summary: "Sink lake of node-1 is blocked"
      - alertname: MeridianSinkLate
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: warning, sink: lake }
            exp_annotations:
              description: "`meridian sink list` shows whether it is paused, its destination fails, or it waits for the second region."
              summary: "Sink lake of node-1 is 1h 0m 0s behind"
      - alertname: MeridianEventsUnread
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: critical, shard: hel }
            exp_annotations:
              description: "Repair the slowest sink (`meridian sink list`), or raise limits.max_unread_bytes and max_unread_age."
              summary: "Events of shard hel will be deleted before a sink has read them"
      - alertname: MeridianEventsLost
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: critical, sink: lake }
            exp_annotations:
              description: "They were deleted before the sink read them. `meridian sink list --json` counts them."
              summary: "Sink lake of node-1 has lost events"
      - alertname: MeridianDeadLetters
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: warning, sink: lake }
            exp_annotations:
              description: "They are kept as dead letters, with the reason."
              summary: "The destination of sink lake rejects events"
      - alertname: MeridianCertificateExpires
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, listener: tls, severity: warning }
            exp_annotations:
              description: "Replace the file. Only that of `cluster` needs a restart."
              summary: "The certificate of tls on node-1 expires in 17h 19m 59s"
      - alertname: MeridianCertificateExpired
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, listener: tls, severity: critical }
            exp_annotations:
              description: "Clients and nodes refuse it then. Replace the file. Only that of `cluster` needs a restart."
              summary: "The certificate of tls on node-1 has expired, or will within a day"
      - alertname: MeridianStandbyBehind
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-4, job: meridian, severity: critical }
            exp_annotations:
              description: "A promotion would lose that time. Sinks wait if no node that stands by answers. Check the network between the regions."
              summary: "node-4 stands by, and is 1m 30s behind the other site"
      - alertname: MeridianBackupOld
        eval_time: 400m
        exp_alerts:
          - exp_labels: { job: meridian, severity: warning }
            exp_annotations:
              description: "Run `meridian backup create`, and look for the reason why the last ones failed."
              summary: "The last complete backup of meridian is 3d 0h 0m 0s old"
      - alertname: MeridianBackupFails
        eval_time: 400m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: warning }
            exp_annotations:
              description: "`meridian backup schedule` on that node shows the error."
              summary: "node-1 cannot complete the scheduled backup"

  - name: Nothing fires while all is well.
    interval: 1m
    input_series:
      - { series: 'up{job="meridian",instance="node-1"}', values: '1x400' }
      - { series: 'meridian_not_ready{job="meridian",instance="node-1",reason="no_leader"}', values: '0x400' }
      # A node that is restarted for an upgrade.
      - { series: 'meridian_not_ready{job="meridian",instance="node-2",reason="draining"}', values: '0x390 1x10' }
      - { series: 'meridian_memory_short{job="meridian",instance="node-1"}', values: '0x400' }
      - { series: 'meridian_reloads_total{job="meridian",instance="node-1",result="refused"}', values: '1x400' }
      - { series: 'meridian_reloads_total{job="meridian",instance="node-1",result="done"}', values: '0+1x400' }
      - { series: 'meridian_auth_http_requests_total{job="meridian",instance="node-1",result="deny"}', values: '0+10x400' }
      - { series: 'meridian_disk_full{job="meridian",instance="node-1"}', values: '0x400' }
      - { series: 'meridian_disk_min_free_bytes{job="meridian",instance="node-1"}', values: '4000x400' }
      - { series: 'meridian_disk_free_bytes{job="meridian",instance="node-1"}', values: '50000-1x400' }
      # A new node gets copies of all data.
      - { series: 'meridian_disk_min_free_bytes{job="meridian",instance="node-6"}', values: '_x360 4000x40' }
      - { series: 'meridian_disk_free_bytes{job="meridian",instance="node-6"}', values: '_x360 50000-400x40' }
      - { series: 'meridian_disk_slow{job="meridian",instance="node-1"}', values: '0x400' }
      # The lead moves to the other node.
      - { series: 'meridian_raft_leader{job="meridian",instance="node-1",shard="hel"}', values: '1x200 0x200' }
      - { series: 'meridian_raft_leader{job="meridian",instance="node-2",shard="hel"}', values: '0x200 1x200' }
      # A shard that was removed.
      - { series: 'meridian_raft_leader{job="meridian",instance="node-1",shard="olu"}', values: '_x396 NaN NaN NaN NaN NaN' }
      - { series: 'meridian_raft_applied_index{job="meridian",instance="node-1",shard="olu"}', values: '_x396 NaN NaN NaN NaN NaN' }
      # A Prometheus in a site that stands by.
      - { series: 'meridian_not_ready{job="meridian-west",instance="node-7",reason="standby"}', values: '1x400' }
      - { series: 'meridian_raft_leader{job="meridian-west",instance="node-7",shard="hel"}', values: '0x400' }
      # A removed node that was not stopped yet, with the state of its last moment in the cluster.
      - { series: 'meridian_not_ready{job="meridian",instance="node-5",reason="removed"}', values: '_x370 1x30' }
      - { series: 'meridian_raft_leader{job="meridian",instance="node-5",shard="olu"}', values: '_x370 0x30' }
      - { series: 'meridian_raft_joint{job="meridian",instance="node-5",shard="hel"}', values: '_x370 1x30' }
      - { series: 'meridian_raft_applied_index{job="meridian",instance="node-5",shard="hel"}', values: '_x370 20000x30' }
      - { series: 'meridian_standby_lag_seconds{job="meridian",instance="node-5"}', values: '_x370 5000x30' }
      - { series: 'meridian_raft_joint{job="meridian",instance="node-1",shard="hel"}', values: '0x400' }
      - { series: 'meridian_raft_applied_index{job="meridian",instance="node-1",shard="hel"}', values: '50000+10x400' }
      - { series: 'meridian_raft_applied_index{job="meridian",instance="node-2",shard="hel"}', values: '49000+10x400' }
      - { series: 'meridian_replicas_verified_total{job="meridian",instance="node-1",result="differs"}', values: '0x400' }
      - { series: 'meridian_messages_dropped_total{job="meridian",instance="node-1",reason="expired"}', values: '0+1x400' }
      - { series: 'meridian_messages_dropped_total{job="meridian",instance="node-1",reason="queue_full"}', values: '7x400' }
      - { series: 'meridian_delivery_seconds_bucket{job="meridian",instance="node-1",le="1"}', values: '0+100x400' }
      - { series: 'meridian_delivery_seconds_bucket{job="meridian",instance="node-1",le="+Inf"}', values: '0+100x400' }
      - { series: 'meridian_publish_commit_seconds_bucket{job="meridian",instance="node-1",le="1"}', values: '0+100x400' }
      - { series: 'meridian_publish_commit_seconds_bucket{job="meridian",instance="node-1",le="+Inf"}', values: '0+100x400' }
      - { series: 'meridian_sink_state{job="meridian",instance="node-1",sink="lake",state="blocked"}', values: '0x400' }
      - { series: 'meridian_sink_lag_seconds{job="meridian",instance="node-1",sink="lake"}', values: '2x400' }
      - { series: 'meridian_events_unread_alarm{job="meridian",instance="node-1",shard="hel"}', values: '0x400' }
      - { series: 'meridian_sink_missed_total{job="meridian",instance="node-1",sink="lake"}', values: '9x400' }
      - { series: 'meridian_sink_dead_letters_total{job="meridian",instance="node-1",sink="lake"}', values: '1x400' }
      - { series: 'meridian_certificate_expiry_seconds{job="meridian",instance="node-1",listener="tls"}', values: '7776000-60x400' }
      - { series: 'meridian_backup_age_seconds{job="meridian",instance="node-1"}', values: '7200x400' }
      - { series: 'meridian_standby_lag_seconds{job="meridian",instance="node-4"}', values: '1x400' }
      - { series: 'meridian_not_ready{job="meridian",instance="node-4",reason="standby"}', values: '1x400' }
      - { series: 'meridian_backups_failed_total{job="meridian",instance="node-1"}', values: '0x390 1x10' }
      - { series: 'meridian_publish_refused_total{job="meridian",instance="node-1"}', values: '0x390 9x10' }
    alert_rule_test:
      - { alertname: MeridianNodeDown, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianNodeNotReady, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianNodeDrained, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianNodeRemoved, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianMemoryShort, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianFileRefused, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianAuthenticationFails, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianDiskFull, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianDiskFullSoon, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianDiskSlow, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianShardWithoutLeader, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianVotersChangeForever, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianReplicaBehind, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianReplicasDiffer, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianMessagesDropped, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianDevicesRefused, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianDeliveryLate, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianAcknowledgementsLate, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianSinkBlocked, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianSinkLate, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianEventsUnread, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianEventsLost, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianDeadLetters, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianCertificateExpires, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianCertificateExpired, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianStandbyBehind, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianBackupOld, eval_time: 400m, exp_alerts: [] }
      - { alertname: MeridianBackupFails, eval_time: 400m, exp_alerts: [] }

  - name: A backup is old when the next one is late.
    interval: 1m
    input_series:
      - { series: 'meridian_backup_interval_seconds{job="meridian-hourly",instance="node-1"}', values: '3600x10' }
      - { series: 'meridian_backup_age_seconds{job="meridian-hourly",instance="node-1"}', values: '10800x10' }
      - { series: 'meridian_backup_interval_seconds{job="meridian-hourly-in-time",instance="node-1"}', values: '3600x10' }
      - { series: 'meridian_backup_age_seconds{job="meridian-hourly-in-time",instance="node-1"}', values: '5400x10' }
      - { series: 'meridian_backup_interval_seconds{job="meridian-weekly",instance="node-1"}', values: '604800x10' }
      - { series: 'meridian_backup_age_seconds{job="meridian-weekly",instance="node-1"}', values: '734400x10' }
      - { series: 'meridian_backup_interval_seconds{job="meridian-weekly-in-time",instance="node-1"}', values: '604800x10' }
      - { series: 'meridian_backup_age_seconds{job="meridian-weekly-in-time",instance="node-1"}', values: '600000x10' }
    alert_rule_test:
      - alertname: MeridianBackupOld
        eval_time: 10m
        exp_alerts:
          - exp_labels: { job: meridian-hourly, severity: warning }
            exp_annotations:
              description: "Run `meridian backup create`, and look for the reason why the last ones failed."
              summary: "The last complete backup of meridian-hourly is 3h 0m 0s old"
          - exp_labels: { job: meridian-weekly, severity: warning }
            exp_annotations:
              description: "Run `meridian backup create`, and look for the reason why the last ones failed."
              summary: "The last complete backup of meridian-weekly is 8d 12h 0m 0s old"

  - name: A cluster that has run for a day should have a backup.
    interval: 5m
    input_series:
      - { series: 'meridian_connections{job="meridian",instance="node-1"}', values: '3x400' }
      # Its only node restarts.
      - { series: 'meridian_connections{job="meridian-saved",instance="node-1"}', values: '3x390 _x10' }
      - { series: 'meridian_backup_age_seconds{job="meridian-saved",instance="node-1"}', values: '7200x390 _x10' }
      - { series: 'meridian_connections{job="meridian-new",instance="node-1"}', values: '_x300 3x100' }
    alert_rule_test:
      - alertname: MeridianBackupMissing
        eval_time: 2000m
        exp_alerts:
          - exp_labels: { job: meridian, severity: info }
            exp_annotations:
              description: "Add [backup] to the configuration of all nodes, or run `meridian backup create`. If the data may be lost, silence this alert."
              summary: "meridian has no backup"

  - name: The copy of the log is late after a minute.
    interval: 1m
    input_series:
      - { series: 'meridian_backup_log_lag_seconds{job="meridian",instance="node-1"}', values: '90x10' }
      - { series: 'meridian_backup_log_lag_seconds{job="meridian",instance="node-2"}', values: '4x10' }
    alert_rule_test:
      - alertname: MeridianBackupLogLate
        eval_time: 10m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: warning }
            exp_annotations:
              description: "The loss of all nodes would cost the data since then. `meridian backup schedule` on that node shows the error."
              summary: "node-1 has not sent its log to the backups for 1m 30s"

  - name: Repairs that wait are reported, unless the node keeps up with them.
    interval: 1m
    input_series:
      - { series: 'meridian_repairs_waiting{job="meridian",instance="node-1",shard="stuck"}', values: '2x30' }
      - { series: 'meridian_repairs_total{job="meridian",instance="node-1",result="repeated"}', values: '0+100x30' }
      - { series: 'meridian_repairs_waiting{job="meridian",instance="node-1",shard="brief"}', values: '0x20 5x9' }
      - { series: 'meridian_repairs_waiting{job="meridian",instance="node-1",shard="idle"}', values: '0x30' }
      - { series: 'meridian_repairs_waiting{job="meridian",instance="node-2",shard="busy"}', values: '40x30' }
      - { series: 'meridian_repairs_waiting{job="meridian",instance="node-2",shard="behind"}', values: '9000x30' }
      - { series: 'meridian_repairs_total{job="meridian",instance="node-2",result="done"}', values: '0+600x30' }
      - { series: 'meridian_repairs_waiting{job="meridian",instance="node-5",shard="stuck"}', values: '2x30' }
      - { series: 'meridian_not_ready{job="meridian",instance="node-5",reason="removed"}', values: '1x30' }
    alert_rule_test:
      - alertname: MeridianRepairsWaiting
        eval_time: 30m
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: warning, shard: stuck }
            exp_annotations:
              description: "Their alerts and figures are not corrected yet. docs/operating/troubleshooting.md#history has the reasons."
              summary: "Late positions of 2 devices of shard stuck wait for node-1"
          - exp_labels: { instance: node-2, job: meridian, severity: warning, shard: behind }
            exp_annotations:
              description: "Their alerts and figures are not corrected yet. docs/operating/troubleshooting.md#history has the reasons."
              summary: "Late positions of 9000 devices of shard behind wait for node-2"

  - name: A day of the history that was deleted early is reported for two days.
    interval: 1h
    input_series:
      - { series: 'meridian_history_days_dropped_total{job="meridian",instance="node-1"}', values: '0x9 1x70' }
      - { series: 'meridian_history_days_dropped_total{job="meridian",instance="node-2"}', values: '0x80' }
    alert_rule_test:
      - alertname: MeridianHistoryDropped
        eval_time: 40h
        exp_alerts:
          - exp_labels: { instance: node-1, job: meridian, severity: warning }
            exp_annotations:
              description: "Raise history.max_bytes on all nodes, or lower history.keep."
              summary: "node-1 has deleted days of the history before history.keep"
      - { alertname: MeridianHistoryDropped, eval_time: 60h, exp_alerts: [] }

  - name: A consumer is reported before it loses events, also after a change of the leader.
    interval: 1m
    input_series:
      - { series: 'meridian_consumer_lag_alarm{job="meridian",instance="node-1",shard="hel"}', values: '0x4 1x4 0x90' }
      - { series: 'meridian_consumer_lag_alarm{job="meridian",instance="node-2",shard="hel"}', values: '0x9 1x4 2x4 0x80' }
      - { series: 'meridian_consumer_lag_alarm{job="meridian",instance="node-2",shard="tku"}', values: '0x100' }
      - { series: 'meridian_messages_dropped_total{job="meridian",instance="node-2",reason="too_far_behind"}', values: '0x14 120x85' }
    alert_rule_test:
      - alertname: MeridianConsumerBehind
        eval_time: 12m
        exp_alerts:
          - exp_labels: { job: meridian, severity: critical, shard: hel }
            exp_annotations:
              description: "`meridian client list --lagging` names it. Start it, end its session, or raise limits.max_unread_bytes and max_unread_age."
              summary: "Events of shard hel will be deleted before a consumer has read them"
      - alertname: MeridianConsumerLostEvents
        eval_time: 30m
        exp_alerts:
          - exp_labels: { job: meridian, severity: critical }
            exp_annotations:
              description: "`meridian client list` counts the lost events. docs/operating/troubleshooting.md#a-consumer-is-behind has the remedies."
              summary: "A consumer of meridian was too far behind, and has lost events"
      - { alertname: MeridianConsumerBehind, eval_time: 30m, exp_alerts: [] }
      - { alertname: MeridianConsumerLostEvents, eval_time: 12m, exp_alerts: [] }
      - { alertname: MeridianConsumerLostEvents, eval_time: 90m, exp_alerts: [] }
      - { alertname: MeridianMessagesDropped, eval_time: 18m, exp_alerts: [] }
