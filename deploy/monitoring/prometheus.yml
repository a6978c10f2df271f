# A minimal Prometheus configuration. The targets are the nodes of `quorate dev`; replace them with
# the `admin.bind` addresses of all your cores and replicants. See docs/guides/monitor.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yaml]

scrape_configs:
  # One job per cluster.
  - job_name: quorate
    # If `admin.cert` is set:
    # scheme: https
    # tls_config: { ca_file: ca.pem }
    # If the cluster has tenants. Without a key, no alert covers their streams, queues, sinks and
    # sources. Create one with `quorate api-key create --role viewer`.
    # authorization: { credentials_file: quorate.key }
    static_configs:
      - targets:
          - 127.0.0.1:18083
          - 127.0.0.1:18084
          - 127.0.0.1:18085
          - 127.0.0.1:18099
          - 127.0.0.1:18100
