# Alerts for Meridian. All nodes of a cluster must be targets of one job, whose name begins with
# `meridian`. `critical` needs an operator now, `warning` within a day, and `info` a decision.
#
# A node that was removed from the cluster keeps its last state until it is stopped. That state says
# nothing about the cluster, so the alerts about shards and regions leave the node out.
groups:
  - name: meridian-nodes
    rules:
      - alert: MeridianNodeDown
        expr: up{job=~"meridian.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "Its log, or `meridian cluster status` on another node, says whether the process, the network or a certificate is the reason."

      - alert: MeridianNodeNotReady
        expr: meridian_not_ready{reason!~"draining|leaving|removed|standby"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} serves no clients: {{ $labels.reason }}"
          description: "Its /readyz names the next step."

      - alert: MeridianNodeProblem
        expr: meridian_problems > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has a problem: {{ $labels.code }}"
          description: "`meridian cluster status` names the reason and the next step."

      - alert: MeridianNodeDrained
        expr: meridian_not_ready{reason="draining"} == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is still drained, and leads no shard"
          description: "If the work on it is done, run `meridian cluster undrain` with its number."

      - alert: MeridianNodeRemoved
        expr: meridian_not_ready{reason="removed"} == 1
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} still runs, although it was removed from the cluster"
          description: "Stop it, and remove it from the targets of Prometheus."

      - alert: MeridianMemoryShort
        expr: meridian_memory_short == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has too little memory, and queues no messages for offline clients"
          description: "`meridian client list --slow` shows clients that do not read. See limits.max_memory."

      - alert: MeridianFileRefused
        expr: increase(meridian_reloads_total{result="refused"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses a changed file, and continues with the previous content"
          description: "`meridian config check` names the mistake in the users, rules, keys or certificates."

      - alert: MeridianAuthenticationFails
        expr: sum by (job, instance) (rate(meridian_auth_http_requests_total{result!~"allow|deny|ignore"}[5m])) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} gets no valid answers from the authentication service"
          description: "Its clients are refused. The log has the reason. See auth.http."

  - name: meridian-disks
    rules:
      - alert: MeridianDiskFull
        expr: meridian_disk_full > 0
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          description: "If this happens to all nodes, publications are refused. Free space on the volume of its data directory."

      - alert: MeridianDiskFullSoon
        # A new node gets copies of all data at once. That is no trend, so it needs an older value.
        expr: >-
          (predict_linear(meridian_disk_free_bytes[6h], 86400) < meridian_disk_min_free_bytes
          and last_over_time(meridian_disk_free_bytes[1h] offset 5h))
          or meridian_disk_free_bytes < 2 * meridian_disk_min_free_bytes
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day, or is nearly full"
          description: "Enlarge the volume of its data directory, or lower limits.max_event_bytes."

      - alert: MeridianDiskSlow
        expr: meridian_disk_slow == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is much slower than those of the other nodes"
          description: "The node leads no shard that another one can lead. Check the disk, and other programs that use it."

  - name: meridian-shards
    rules:
      - alert: MeridianShardWithoutLeader
        # A Prometheus in a site that stands by may not see the leaders in the other one.
        expr: >-
          max by (job, shard) (
          meridian_raft_leader
          unless on (job, instance) meridian_not_ready{reason=~"removed|standby"} == 1
          ) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Shard {{ $labels.shard }} has no leader, and accepts no messages"
          description: "A majority of its voters is needed: start the nodes that are down, or repair the network."

      - alert: MeridianVotersChangeForever
        expr: >-
          meridian_raft_joint == 1
          unless on (job, instance) meridian_not_ready{reason="removed"} == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The voters of shard {{ $labels.shard }} cannot be changed, as {{ $labels.instance }} sees it"
          description: "Nodes that are needed for the change are down: `meridian cluster status`."

      - alert: MeridianReplicaBehind
        expr: >-
          max by (job, shard) (meridian_raft_applied_index)
          - on (job, shard) group_right () meridian_raft_applied_index > 10000
          unless on (job, instance) meridian_not_ready{reason="removed"} == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} log entries of shard {{ $labels.shard }} behind"
          description: "If the number does not fall, check the network and the disk of the node."

      - alert: MeridianReplicasDiffer
        expr: increase(meridian_replicas_verified_total{result="differs"}[1d]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has found replicas with different data"
          description: "`meridian cluster status` names the node. Replace it."

  - name: meridian-regions
    rules:
      - alert: MeridianStandbyBehind
        expr: >-
          meridian_standby_lag_seconds > 30
          unless on (job, instance) meridian_not_ready{reason="removed"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} stands by, and is {{ $value | humanizeDuration }} behind the other site"
          description: "A promotion would lose that time. Sinks wait if no node that stands by answers. Check the network between the regions."

  - name: meridian-messages
    rules:
      - alert: MeridianMessagesDropped
        # Expired messages, and those to clients that have gone, are not wanted any more.
        # MeridianConsumerLostEvents reports `too_far_behind`.
        expr: increase(meridian_messages_dropped_total{reason!~"expired|closed|too_far_behind"}[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops messages: {{ $labels.reason }}"
          description: "docs/operating/troubleshooting.md#missing-messages has the remedy for each reason."

      - alert: MeridianConsumerBehind
        expr: max by (job, shard) (meridian_consumer_lag_alarm > 0)
        labels: { severity: critical }
        annotations:
          summary: "Events of shard {{ $labels.shard }} will be deleted before a consumer has read them"
          description: "`meridian client list --lagging` names it. Start it, end its session, or raise limits.max_unread_bytes and max_unread_age."

      - alert: MeridianConsumerLostEvents
        # A loss may begin and end between two scrapes, so only the counter is sure to show it.
        expr: sum by (job) (increase(meridian_messages_dropped_total{reason="too_far_behind"}[1h])) > 0
        labels: { severity: critical }
        annotations:
          summary: "A consumer of {{ $labels.job }} was too far behind, and has lost events"
          description: "`meridian client list` counts the lost events. docs/operating/troubleshooting.md#a-consumer-is-behind has the remedies."

      - alert: MeridianDeliveryLate
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(meridian_delivery_seconds_bucket[5m]))) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One of a hundred messages takes {{ $value | humanizeDuration }} through {{ $labels.instance }}"
          description: "`meridian client list --slow` shows whether clients are the reason."

      - alert: MeridianAcknowledgementsLate
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(meridian_publish_commit_seconds_bucket[5m]))) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "One of a hundred publications takes {{ $value | humanizeDuration }} to be acknowledged at {{ $labels.instance }}"
          description: "Compare meridian_raft_flush_seconds of the nodes: slow disks are the usual reason."

      - alert: MeridianDevicesRefused
        expr: rate(meridian_publish_refused_total[5m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses messages of devices that publish too fast over HTTP or CoAP"
          description: "`meridian device show ID` says whether a device is throttled. If its rate is intended, raise limits.device_rate."

  - name: meridian-history
    rules:
      - alert: MeridianRepairsWaiting
        # Each late position counts for some seconds, so a large fleet may never reach 0. That is
        # normal while the node repairs more devices in five minutes than are waiting.
        expr: >-
          meridian_repairs_waiting > 0
          unless meridian_repairs_waiting < on (job, instance) group_left ()
          sum by (job, instance) (increase(meridian_repairs_total{result!="repeated"}[5m]))
          unless on (job, instance) meridian_not_ready{reason="removed"} == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Late positions of {{ $value }} devices of shard {{ $labels.shard }} wait for {{ $labels.instance }}"
          description: "Their alerts and figures are not corrected yet. docs/operating/troubleshooting.md#history has the reasons."

      - alert: MeridianHistoryDropped
        # A history at its limit loses a day each day, and the alert stays on between them.
        expr: increase(meridian_history_days_dropped_total[2d]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has deleted days of the history before history.keep"
          description: "Raise history.max_bytes on all nodes, or lower history.keep."

  - name: meridian-sinks
    rules:
      - alert: MeridianSinkBlocked
        expr: meridian_sink_state{state="blocked"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Sink {{ $labels.sink }} of {{ $labels.instance }} is blocked"
          description: "`meridian sink list` has the error of the destination. The sink continues when that is corrected."

      - alert: MeridianSinkLate
        expr: meridian_sink_lag_seconds > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Sink {{ $labels.sink }} of {{ $labels.instance }} is {{ $value | humanizeDuration }} behind"
          description: "`meridian sink list` shows whether it is paused, its destination fails, or it waits for the second region."

      - alert: MeridianEventsUnread
        expr: meridian_events_unread_alarm > 0
        labels: { severity: critical }
        annotations:
          summary: "Events of shard {{ $labels.shard }} will be deleted before a sink has read them"
          description: "Repair the slowest sink (`meridian sink list`), or raise limits.max_unread_bytes and max_unread_age."

      - alert: MeridianEventsLost
        expr: increase(meridian_sink_missed_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "Sink {{ $labels.sink }} of {{ $labels.instance }} has lost events"
          description: "They were deleted before the sink read them. `meridian sink list --json` counts them."

      - alert: MeridianDeadLetters
        expr: increase(meridian_sink_dead_letters_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The destination of sink {{ $labels.sink }} rejects events"
          description: "They are kept as dead letters, with the reason."

  - name: meridian-certificates
    rules:
      - alert: MeridianCertificateExpires
        expr: meridian_certificate_expiry_seconds < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.listener }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Replace the file. Only that of `cluster` needs a restart."

      - alert: MeridianCertificateExpired
        expr: meridian_certificate_expiry_seconds < 86400
        labels: { severity: critical }
        annotations:
          summary: "The certificate of {{ $labels.listener }} on {{ $labels.instance }} has expired, or will within a day"
          description: "Clients and nodes refuse it then. Replace the file. Only that of `cluster` needs a restart."

  - name: meridian-backups
    rules:
      - alert: MeridianBackupOld
        # The next backup may be late by the interval itself, but by an hour at least and by a day at
        # most. Without a schedule, an operator should make one a day.
        expr: >-
          min by (job) (meridian_backup_age_seconds) > (
          max by (job) (
          meridian_backup_interval_seconds + clamp(meridian_backup_interval_seconds, 3600, 86400)
          ) or 2 * 86400 * group by (job) (meridian_backup_age_seconds)
          )
        labels: { severity: warning }
        annotations:
          summary: "The last complete backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old"
          description: "Run `meridian backup create`, and look for the reason why the last ones failed."

      - alert: MeridianBackupMissing
        # The cluster has run for a day. While its only node restarts, the age is missing, too.
        expr: >-
          group by (job) (last_over_time(meridian_connections[1h] offset 1d))
          unless on (job) last_over_time(meridian_backup_age_seconds[2d])
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.job }} has no backup"
          description: "Add [backup] to the configuration of all nodes, or run `meridian backup create`. If the data may be lost, silence this alert."

      - alert: MeridianBackupFails
        expr: increase(meridian_backups_failed_total[1h]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot complete the scheduled backup"
          description: "`meridian backup schedule` on that node shows the error."

      - alert: MeridianBackupLogLate
        expr: meridian_backup_log_lag_seconds > 60
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not sent its log to the backups for {{ $value | humanizeDuration }}"
          description: "The loss of all nodes would cost the data since then. `meridian backup schedule` on that node shows the error."
