# Scrapes every core and replicant of deploy/kubernetes, ready or not, through the Service
# quorate-metrics. It requires the Prometheus operator. Apply it in the cluster's namespace, and
# allow Prometheus in the NetworkPolicy; see docs/guides/monitor.md.
#
# If the cluster has tenants, add an API key to the endpoint, or no alert covers their objects:
#   authorization: { credentials: { name: quorate-metrics-key, key: key } }
#
# Must match the output of deploy/helm/quorate with serviceMonitor.enabled; .ci/full verifies
# this.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: quorate
  endpoints:
    - port: metrics
      interval: 15s
      scheme: http
      relabelings:
        # The alerts and the dashboard identify a cluster by its job: NAMESPACE/RELEASE.
        - action: replace
          sourceLabels:
            - __meta_kubernetes_namespace
            - __meta_kubernetes_service_label_app_kubernetes_io_instance
          separator: /
          targetLabel: job
        # Unlike its address, the name of a core's pod survives a restart.
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
