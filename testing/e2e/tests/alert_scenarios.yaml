# `promtool test rules` scenarios that the live check does not cover: several clusters in one
# Prometheus, next to a job that is not Quorate.
rule_files: [../../../deploy/monitoring/alerts.yaml]

tests:
  - name: a cluster whose cores are all down is not hidden by a healthy one
    interval: 1m
    input_series:
      - { series: 'up{job="east", instance="a"}', values: 1 0x9 }
      - { series: 'quorate_build_info{job="east", instance="a"}', values: 1 stale }
      - { series: 'quorate_raft_has_leader{job="east", instance="a"}', values: 1 stale }
      - { series: 'up{job="west", instance="a"}', values: 1x10 }
      - { series: 'quorate_build_info{job="west", instance="a"}', values: 1x10 }
      - { series: 'quorate_raft_has_leader{job="west", instance="a"}', values: 1x10 }
      - { series: 'up{job="other", instance="a"}', values: 0x10 }
      - { series: 'process_open_fds{job="other", instance="b"}', values: 99x10 }
      - { series: 'process_max_fds{job="other", instance="b"}', values: 100x10 }
    promql_expr_test:
      - expr: &firing count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="QuorateNoQuorum", job="east"}', value: 1 }
          - { labels: '{alertname="QuorateTargetDown", job="east"}', value: 1 }

  - name: a core is down only in its own cluster, and an isolated core's view is ignored
    interval: 1m
    input_series:
      - { series: 'quorate_raft_has_leader{job="east", instance="a"}', values: 1x10 }
      - series: quorate_cluster_member_up{job="east", instance="a", member="b", role="both"}
        values: 0x10
      - { series: 'quorate_raft_has_leader{job="east", instance="b"}', values: 0x10 }
      - series: quorate_cluster_member_up{job="east", instance="b", member="b", role="both"}
        values: 1x10
      - { series: 'quorate_raft_has_leader{job="west", instance="b"}', values: 1x10 }
      - series: quorate_cluster_member_up{job="west", instance="b", member="b", role="both"}
        values: 1x10
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="QuorateCoreDown", job="east"}', value: 1 }
          - { labels: '{alertname="QuorateCoreWithoutLeader", job="east"}', value: 1 }

  - name: an expired certificate is critical, and an outdated revocation list is not
    interval: 1m
    input_series:
      - series: quorate_certificate_expiry_timestamp_seconds{job="east", certificate="admin.cert"}
        values: 60x20
      - series: quorate_certificate_expiry_timestamp_seconds{job="west", certificate="tls.a.crl"}
        values: 60x20
      - series: quorate_certificate_renewal_timestamp_seconds{job="west", certificate="tls.a.crl"}
        values: 0x20
      - series: quorate_certificate_renewal_timestamp_seconds{job="east", certificate="cluster_ca"}
        values: 9000x20
    promql_expr_test:
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="QuorateCertificateExpired", job="east"}', value: 1 }
          - { labels: '{alertname="QuorateCertificateRenewalOverdue", job="west"}', value: 1 }

  - name: a stalled stream reader alerts, and a long replay does not
    interval: 1m
    input_series:
      - { series: 'quorate_stream_reader_lag_seconds{job="east", name="a"}', values: 0+60x30 }
      - { series: 'quorate_stream_reader_lag_seconds{job="west", name="a"}', values: 9000-60x30 }
    promql_expr_test:
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="QuorateStreamReaderLagging", job="east"}', value: 1 }

  - name: a failing sink alerts although it changes nodes, and a short outage does not
    interval: 1m
    input_series:
      - series: quorate_connector_failing{job="east", instance="a", kind="sink", name="s"}
        values: 1x3 stale
      - series: quorate_connector_failing{job="east", instance="b", kind="sink", name="s"}
        values: _x4 1x2
      - series: quorate_connector_failing{job="west", instance="a", kind="sink", name="s"}
        values: 0x3 1x2
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="QuorateConnectorFailing", job="east"}', value: 1 }

  - name: objects of the same name alert apart, and the remedy names the tenant
    interval: 1m
    input_series:
      - { series: 'quorate_connector_failing{job="east", kind="sink", name="s"}', values: 1x6 }
      - series: quorate_connector_failing{job="east", kind="sink", name="s", tenant="acme"}
        values: 1x6
    alert_rule_test:
      - alertname: QuorateConnectorFailing
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: east, kind: sink, name: s, severity: warning }
            exp_annotations:
              summary: The sink s of east keeps failing.
              description: Run `quorate sink show s` for the last error.
          - exp_labels: { job: east, kind: sink, name: s, severity: warning, tenant: acme }
            exp_annotations:
              summary: The sink s of tenant acme in east keeps failing.
              description: Run `quorate sink show s --tenant acme` for the last error.

  - name: a scrape that omits tenants alerts, unless the cluster has no quorum
    interval: 1m
    input_series:
      - { series: 'quorate_scrape_omits_tenants{job="east", instance="a"}', values: 1x11 }
      - { series: 'quorate_raft_has_leader{job="east", instance="a"}', values: 1x11 }
      - { series: 'quorate_scrape_omits_tenants{job="west", instance="a"}', values: 0x11 }
      - { series: 'quorate_raft_has_leader{job="west", instance="a"}', values: 1x11 }
      - { series: 'quorate_scrape_omits_tenants{job="north", instance="a"}', values: 1x11 }
      - { series: 'quorate_raft_has_leader{job="north", instance="a"}', values: 0x11 }
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="QuorateTenantsNotMonitored", alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - { labels: '{job="east"}', value: 1 }

  - name: an alarm without a rule of its own alerts, as the leader knows it
    interval: 1m
    input_series:
      - { series: 'quorate_raft_is_leader{job="east", instance="a"}', values: 1x6 }
      - { series: 'quorate_raft_is_leader{job="east", instance="b"}', values: 0x6 }
      - series: quorate_alarms{job="east", instance="a", alarm="duplicate_cluster", severity="critical"}
        values: 1x6
      - series: quorate_alarms{job="east", instance="a", alarm="disk_low", severity="critical"}
        values: 1x6
      - series: quorate_alarms{job="east", instance="b", alarm="file_refused", severity="warning"}
        values: 1x6
    alert_rule_test:
      - alertname: QuorateAlarm
        eval_time: 6m
        exp_alerts:
          - exp_labels: { job: east, alarm: duplicate_cluster, severity: critical }
            exp_annotations:
              summary: Cluster east has the alarm duplicate_cluster.
              description: Run `quorate cluster alarms`, which says what is affected and what to do.
