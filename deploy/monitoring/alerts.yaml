# Prometheus alert rules for Quorate. See docs/guides/monitor.md.
#
# The rules identify a cluster by its `job` label, so scrape each cluster with a job of its own,
# under any name. Aggregations also keep `namespace`, by which Kubernetes setups route alerts.
#
# Severities: critical (clients are affected now), warning (they may be if nothing is done) and
# info (also occurs in normal operation).
groups:
  - name: quorate-availability
    rules:
      # `up` for Quorate's targets only. A job is recognised by its metrics of the last day, or by
      # its name, which also covers a job that has never been scraped successfully.
      - record: quorate:up
        expr: up{job=~".*quorate.*"} or up and on (job) last_over_time(quorate_build_info[1d])

      # Also fires if all cores are down, when none of them can report that it has no leader.
      - alert: QuorateNoQuorum
        expr: group by (job, namespace) (quorate:up) unless on (job) quorate_raft_has_leader == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: No core of {{ $labels.job }} reports a leader with a quorum.
          description: >-
            Without a quorum, nodes accept no clients and acknowledge nothing. Run
            `quorate cluster status`, start the cores that are down and check UDP between them.
            Do not restart nodes because they are not ready.

      # Fires when no core that has a leader reaches the member, so one broken link is not enough.
      - alert: QuorateCoreDown
        expr: |
          max by (job, namespace, member) (
            quorate_cluster_member_up{role=~"core|both"}
            and on (job, instance) quorate_raft_has_leader == 1
          ) == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Core {{ $labels.member }} of {{ $labels.job }} is down.
          description: >-
            Another failure may cost the cluster its quorum. Start the core, or replace it if its
            data is lost. Do not restart other cores in the meantime.

      - alert: QuorateReplicantDown
        expr: |
          max by (job, namespace, member) (
            quorate_cluster_member_up{role="replicant"}
            and on (job, instance) quorate_raft_has_leader == 1
          ) == 0
        for: 1m
        labels: { severity: info }
        annotations:
          summary: Replicant {{ $labels.member }} of {{ $labels.job }} is down.
          description: >-
            Its clients can reconnect to other nodes. Unless it was stopped on purpose, read its log
            and start it. The alert ends when `cluster.autoclean` removes the member.

      - alert: QuorateTargetDown
        expr: quorate:up == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}.
          description: >-
            Start the node. If it is running, check `admin.bind`, the TLS settings of the scrape
            job, and the firewall or NetworkPolicy.

      - alert: QuorateCoreWithoutLeader
        expr: quorate_raft_has_leader == 0 and on (job) quorate_raft_has_leader == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Core {{ $labels.instance }} cannot reach the leader that other cores follow.
          description: Check UDP between this core and the others, in both directions.

      - alert: QuorateFrequentElections
        expr: max by (job, namespace) (changes(quorate_raft_term[15m])) > 5
        labels: { severity: warning }
        annotations:
          summary: The cores of {{ $labels.job }} hold elections repeatedly.
          description: Look for packet loss, CPU starvation, slow disks and restarts of the cores.

      - alert: QuorateReplicantNotReady
        expr: quorate_replicant_ready == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Replicant {{ $labels.instance }} is not serving clients.
          description: >-
            It is fenced, or cannot join or catch up. Run `quorate node health` on it, and check UDP
            between it and the cores.

      # Any alarm without a rule of its own. It keeps its severity. A follower may be out of date.
      - alert: QuorateAlarm
        expr: |
          max by (job, namespace, alarm, severity) (
            quorate_alarms{
              alarm!~"no_quorum|no_leader|node_(down|fenced|lagging)|clock_skew|link_relayed",
              alarm!~"disk_(low|slow)|no_disk_for_objects|slow_responses|messages_dropped",
              alarm!~"memory_high|descriptors_low|quota_nearly_full|large_backlog|backup_overdue",
              alarm!~"object_.*|connector_failing|certificate_expir(ing|ed)|logins_failing"
            }
            and on (job, instance) quorate_raft_is_leader == 1
          )
        for: 5m
        annotations:
          summary: Cluster {{ $labels.job }} has the alarm {{ $labels.alarm }}.
          description: Run `quorate cluster alarms`, which says what is affected and what to do.

  - name: quorate-replication
    rules:
      # A replicant stops being ready at 2,000 entries.
      - alert: QuorateReplicantLagging
        expr: |
          quorate_replicant_lag_entries > 1000
          or increase(quorate_replicant_snapshots_total[15m]) > 3
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Replicant {{ $labels.instance }} cannot keep up with its core.
          description: Check its CPU usage, and the bandwidth and packet loss to the cores.

      - alert: QuorateCoreLagging
        expr: quorate_raft_last_log_revision - quorate_raft_applied_revision > 1000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Core {{ $labels.instance }} has {{ $value }} Raft entries that are not applied.
          description: Check the CPU usage and the fsync latency of the cores.

      - alert: QuorateReplicantDiverged
        expr: increase(quorate_replicant_divergences_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: The state of replicant {{ $labels.instance }} differed from its core's.
          description: It has reloaded the state. Test its memory, and report a bug with its log.

      - alert: QuorateSubscriptionsTimingOut
        expr: increase(quorate_visibility_timeouts_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Subscriptions on {{ $labels.instance }} do not reach all nodes in time.
          description: >-
            They are refused, and hold back the later publishes of their clients until then. Find
            the node that lags with `quorate cluster status`.

      - alert: QuorateLinksRelayed
        expr: quorate_relayed_peers > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.instance }} reaches {{ $value }} peers only through a core.
          description: Find the link in the console under Cluster > Topology, and allow UDP between its nodes.

      - alert: QuoratePeersRejected
        expr: increase(quorate_peer_rejections_total[5m]) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.instance }} keeps rejecting another node.
          description: Its log gives the address and the reason. Stop that node, or join it again.

  - name: quorate-resources
    rules:
      - alert: QuorateMessageLogFull
        expr: max by (job, namespace) (quorate_message_log_full) == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: Cluster {{ $labels.job }} accepts no messages for persistent sessions.
          description: >-
            Too few cores have `sessions.min_free_disk` free. Free or add disk space, or drop the
            sessions at the top of `quorate session list --by-backlog`.

      - alert: QuorateDiskLow
        expr: quorate_disk_low == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Core {{ $labels.instance }} has less than `sessions.min_free_disk` free.
          description: It has stopped storing messages. Free space; it then catches up by itself.

      - alert: QuorateDataDamaged
        expr: quorate_scrub_unrepaired > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Core {{ $labels.instance }} has damaged data that it cannot repair.
          description: Run `quorate cluster alarms`, which says what is affected and what to do.

      - alert: QuorateDiskSlow
        expr: quorate_disk_slow == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The disk of core {{ $labels.instance }} is much slower than those of the others.
          description: Check the disk for errors, throttling and other users.

      - alert: QuorateMessageLogNearLimit
        expr: max by (job, namespace) (quorate_message_log_large_backlogs) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The message log of {{ $labels.job }} is filling up.
          description: >-
            The largest backlogs lose messages once it is nearly full. `quorate cluster alarms`
            names them. Drop them, or raise `sessions.max_log_bytes`.

      - alert: QuorateBacklogRefusesMessages
        expr: max by (job, namespace) (quorate_message_log_refused_filters) > 0
        labels: { severity: critical }
        annotations:
          summary: A full backlog in {{ $labels.job }} refuses its publishers.
          description: >-
            `quorate cluster alarms` names the consumer. Bring it online, or raise
            `sessions.max_log_bytes`.

      # By default, a single principal is refused from 75%.
      - alert: QuorateQuotaNearLimit
        expr: max by (job, namespace, quota) (quorate_quota_usage / quorate_quota_limit) > 0.7
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            Cluster {{ $labels.job }} uses {{ $value | humanizePercentage }} of the quota
            {{ $labels.quota }}.
          description: Remove what is unused, or raise the key in `[quotas]` on all cores.

      - alert: QuorateQuotaExceeded
        expr: sum by (job, namespace, quota) (increase(quorate_quota_rejections_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: Cluster {{ $labels.job }} refuses requests under the quota {{ $labels.quota }}.
          description: The warning `request refused` in the nodes' logs names the key to raise.

      - alert: QuorateMemoryPressure
        expr: quorate_memory_pressure > 0 or increase(quorate_clients_shed_total[5m]) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.instance }} is near `node.max_memory` and is shedding load.
          description: Look for slow subscribers. Add replicants, or give this node more memory.

      - alert: QuorateFileDescriptorsLow
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) quorate_build_info
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: >-
            Node {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file
            descriptors.
          description: Raise its hard limit (`LimitNOFILE` in systemd), or add replicants.

      - alert: QuorateNodeFull
        expr: >-
          increase(quorate_connections_refused_total{reason=~"descriptor_limit|connection_limit"}[5m])
          > 0
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.instance }} refuses connections ({{ $labels.reason }}).
          description: Raise `LimitNOFILE` or the listener's `max_connections`, or add replicants.

      - alert: QuorateClockSkew
        expr: abs(quorate_clock_skew_seconds) > 5
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The clock of node {{ $labels.instance }} is off by {{ $value | humanizeDuration }}.
          description: Synchronise it with NTP. The node checks tokens and certificates against it.

  # The label `tenant` is absent for the default tenant. Other tenants' objects are seen only by a
  # scrape with an API key.
  - name: quorate-streams-and-queues
    rules:
      # No key can be confirmed without a quorum, which has its own alert.
      - alert: QuorateTenantsNotMonitored
        expr: |
          max by (job, namespace) (quorate_scrape_omits_tenants) > 0
          and on (job) quorate_raft_has_leader == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: No alert covers the tenants of {{ $labels.job }}.
          description: >-
            The scrape has no API key, or one that has expired or is revoked. Create one with
            `quorate api-key create --role viewer`, and set it as the job's `authorization`.

      - alert: QuorateObjectFull
        expr: max by (job, namespace, tenant, kind, name) (quorate_object_full) > 0
        labels: { severity: critical }
        annotations:
          summary: >-
            The {{ $labels.kind }} {{ $labels.name }} of
            {{ with $labels.tenant }}tenant {{ . }} in {{ end }}{{ $labels.job }} is full.
          description: >-
            It refuses publishes. `quorate {{ $labels.kind }} show {{ $labels.name }}
            {{- with $labels.tenant }} --tenant {{ . }}{{ end }}` names its largest publishers. Stop
            one, add a queue's consumers, restore a sink's target, or raise `--max-bytes`.

      - alert: QuorateObjectFilling
        expr: min by (job, namespace, tenant, kind, name) (quorate_object_full_in_seconds)
        labels: { severity: warning }
        annotations:
          summary: >-
            The {{ $labels.kind }} {{ $labels.name }} of
            {{ with $labels.tenant }}tenant {{ . }} in {{ end }}{{ $labels.job }} is filling up.
          description: >-
            It reaches its size limit in about {{ $value | humanizeDuration }}. `quorate
            {{ $labels.kind }} show {{ $labels.name }}
            {{- with $labels.tenant }} --tenant {{ . }}{{ end }}` names its largest publishers.

      - alert: QuorateObjectDropping
        expr: max by (job, namespace, tenant, kind, name) (quorate_object_dropping) > 0
        labels: { severity: warning }
        annotations:
          summary: >-
            The {{ $labels.kind }} {{ $labels.name }} of
            {{ with $labels.tenant }}tenant {{ . }} in {{ end }}{{ $labels.job }} loses messages.
          description: >-
            `quorate {{ $labels.kind }} show {{ $labels.name }}
            {{- with $labels.tenant }} --tenant {{ . }}{{ end }}` names its largest publishers. Stop
            one, add a queue's consumers, restore a sink's target, or raise the limits.

      - alert: QuorateObjectLagging
        expr: max by (job, namespace, tenant, kind, name) (quorate_object_lagging) > 0
        labels: { severity: warning }
        annotations:
          summary: >-
            The {{ $labels.kind }} {{ $labels.name }} of
            {{ with $labels.tenant }}tenant {{ . }} in {{ end }}{{ $labels.job }} lags.
          description: >-
            A message has waited for `--alarm-age`. Check a queue's consumers or a sink's last error
            with `quorate {{ $labels.kind }} show {{ $labels.name }}
            {{- with $labels.tenant }} --tenant {{ . }}{{ end }}`.

      # The aggregation keeps the alert pending when the connector moves to another node. The two
      # are scraped at different times, so an evaluation can find the series on neither.
      - alert: QuorateConnectorFailing
        expr: max by (job, namespace, tenant, kind, name) (quorate_connector_failing) > 0
        for: 5m
        keep_firing_for: 2m
        labels: { severity: warning }
        annotations:
          summary: >-
            The {{ $labels.kind }} {{ $labels.name }} of
            {{ with $labels.tenant }}tenant {{ . }} in {{ end }}{{ $labels.job }} keeps failing.
          description: >-
            Run `quorate {{ $labels.kind }} show {{ $labels.name }}
            {{- with $labels.tenant }} --tenant {{ . }}{{ end }}` for the last error.

      # A replay of old messages also lags, but catches up.
      - alert: QuorateStreamReaderLagging
        expr: >-
          quorate_stream_reader_lag_seconds > 900
          and delta(quorate_stream_reader_lag_seconds[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: >-
            A reader of the stream
            {{ $labels.name }}{{ with $labels.tenant }} of tenant {{ . }}{{ end }} on
            {{ $labels.instance }} falls behind.
          description: It loses messages once its lag reaches `--max-age`. Restart it or speed it up.

      - alert: QuorateObjectDeadLetters
        expr: max by (job, namespace, tenant, kind, name) (quorate_object_dead_letters) > 0
        labels: { severity: warning }
        annotations:
          summary: >-
            The {{ $labels.kind }} {{ $labels.name }} of
            {{ with $labels.tenant }}tenant {{ . }} in {{ end }}{{ $labels.job }} has dead letters.
          description: >-
            `quorate {{ $labels.kind }} show {{ $labels.name }}
            {{- with $labels.tenant }} --tenant {{ . }}{{ end }}` names their publishers. Retry or
            purge them with `quorate {{ $labels.kind }} dead-letters {{ $labels.name }}
            {{- with $labels.tenant }} --tenant {{ . }}{{ end }}`.

      - alert: QuorateNoDiskForObjects
        expr: max by (job, namespace) (quorate_object_shard_full) > 0
        labels: { severity: critical }
        annotations:
          summary: Streams, queues and sinks of {{ $labels.job }} refuse messages for lack of disk.
          description: Add disk space on the cores, or lower the limits of the largest ones.

      - alert: QuorateMessagesNotCaptured
        expr: sum by (job, namespace) (increase(quorate_messages_not_captured_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: Streams, queues or sinks of {{ $labels.job }} miss messages they cannot refuse.
          description: One is full, or the cluster cannot commit. Run `quorate cluster alarms`.

      - alert: QuorateStreamReadersTooSlow
        expr: sum by (job, namespace) (increase(quorate_stream_messages_missed_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: A stream of {{ $labels.job }} removed messages before a reader got to them.
          description: Look for a flood with `quorate stream show`, or else speed the reader up.

  - name: quorate-certificates
    rules:
      # From 28 days before expiry, or for the last quarter of a shorter lifetime.
      - alert: QuorateCertificateRenewalOverdue
        expr: quorate_certificate_renewal_timestamp_seconds < time()
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Renewal of {{ $labels.certificate }} on {{ $labels.instance }} is overdue.
          description: '`quorate cluster alarms` says what expires when, and how to replace it.'

      # Handshakes do not check the dates of trusted CAs and revocation lists. The messages of a
      # sink or source wait, so its `tls_cert` only gets the warning above.
      - alert: QuorateCertificateExpired
        expr: |
          quorate_certificate_expiry_timestamp_seconds{certificate!~".*(ca|crl)|tls_cert"} < time()
        labels: { severity: critical }
        annotations:
          summary: The certificate {{ $labels.certificate }} of {{ $labels.instance }} has expired.
          description: New TLS connections fail. Replace the file; see `quorate cluster alarms`.

      - alert: QuorateBackupOverdue
        expr: min by (job, namespace) (quorate_backup_overdue) == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: No backup of {{ $labels.job }} has succeeded within cluster.max_backup_age.
          description: Check the log of the backup job, and run it again.

  - name: quorate-latency
    rules:
      - alert: QuorateSlowPuback
        expr: histogram_quantile(0.99, rate(quorate_puback_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The p99 PUBACK latency of {{ $labels.instance }} is above 500 ms.
          description: >-
            If commits are slow too, start with the cores. Otherwise check the CPU usage of the
            replicants and the network between them.

      - alert: QuorateSlowConnect
        expr: histogram_quantile(0.99, rate(quorate_connect_duration_seconds_bucket[5m])) > 2.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The p99 CONNECT latency of {{ $labels.instance }} is above 2.5 s.
          description: >-
            If `quorate_authentication_pending` is high, logins arrive faster than the node or the
            HTTP backend can check them. Otherwise check the commit latency.

      - alert: QuorateSlowCommit
        expr: histogram_quantile(0.99, rate(quorate_raft_commit_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The p99 {{ $labels.group }} commit latency of {{ $labels.instance }} is high.
          description: >-
            It is above 250 ms. Check the fsync latency of all cores and the round-trip time between
            them.

      - alert: QuorateSlowFsync
        expr: histogram_quantile(0.99, rate(quorate_raft_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The p99 {{ $labels.group }} fsync latency of {{ $labels.instance }} is high.
          description: It is above 100 ms. Give the core an SSD that nothing else uses.

  - name: quorate-clients
    rules:
      # The other reasons, such as expiry or an ACL rule, occur in normal operation.
      - alert: QuorateMessagesDropped
        expr: increase(quorate_messages_dropped_total{reason=~"queue_full|memory_limit"}[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.instance }} drops messages ({{ $labels.reason }}).
          description: >-
            A subscriber is too slow. The warning `dropped messages for subscribers` in the node's
            log names it. Speed it up, or spread its load with a shared subscription.

      - alert: QuorateForwardsDropped
        expr: increase(quorate_messages_forward_dropped_total[5m]) > 0
        for: 6m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.instance }} keeps dropping QoS 0 messages for other nodes.
          description: Find the stalled or unreachable node with `quorate cluster status`.

      - alert: QuorateBacklogDropped
        expr: sum by (job, namespace) (increase(quorate_message_log_dropped_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: Persistent sessions of {{ $labels.job }} have lost messages.
          description: >-
            A size, age or backlog limit was exceeded, or a session ended with a backlog. Run
            `quorate session list --by-backlog`, and review the limits in `[sessions]`.

      - alert: QuorateRetainFailed
        expr: increase(quorate_messages_retain_failed_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.instance }} could not retain messages.
          description: >-
            A retained-message quota is reached, or the cluster cannot commit. Look for
            `messages not retained` in the node's log.

      # More than 10% of the clients, and more than 10, within 5 minutes.
      - alert: QuorateAbnormalDisconnects
        expr: |
          sum by (job, namespace, reason) (
            increase(quorate_disconnects_total{reason!~"normal|kicked|shutdown"}[5m])
          ) > on (job) group_left clamp_min(0.1 * sum by (job) (quorate_clients), 10)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Many clients of {{ $labels.job }} are disconnected ({{ $labels.reason }}).
          description: >-
            For `takenover`, look for devices that share a client ID. For `tcp_closed` and
            `keepalive_timeout`, check the network and the load balancer's idle timeout. Follow an
            affected client with `quorate trace`.

      - alert: QuorateAuthenticationFailures
        expr: sum by (job, namespace) (rate(quorate_authentication_failures_total[5m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Cluster {{ $labels.job }} refuses {{ $value | humanize }} logins per second.
          description: >-
            Clients are misconfigured, or passwords are being guessed. Block an attacker with
            `quorate ban add`.

      - alert: QuorateAuthenticationBackendFailing
        expr: increase(quorate_authentication_backend_errors_total[5m]) > 0
        for: 6m
        labels: { severity: warning }
        annotations:
          summary: Requests of {{ $labels.instance }} to the {{ $labels.backend }} backend fail.
          description: Logins may be refused. Check the server, and the error in the node's log.

      - alert: QuorateAuthorizationDenials
        expr: sum by (job, namespace, action) (rate(quorate_authorization_denials_total[5m])) > 1
        for: 10m
        labels: { severity: info }
        annotations:
          summary: The ACL rules of {{ $labels.job }} deny many {{ $labels.action }} requests.
          description: The nodes' logs have a sample. Find the rule with `quorate acl check`.
