# The admin API. It selects only cores, so that API keys do not pass through the replicants, which
# are exposed to MQTT clients.
#
# Must match the output of deploy/helm/quorate with default values; .ci/full verifies this.
apiVersion: v1
kind: Service
metadata:
  name: quorate-admin
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/component: core
spec:
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/component: core
  ports:
    - { name: admin, port: 18083, protocol: TCP, targetPort: admin }
---
# Headless Service that lists every node, ready or not, as a target for Prometheus.
apiVersion: v1
kind: Service
metadata:
  name: quorate-metrics
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
  ports:
    - { name: metrics, port: 18083, protocol: TCP, targetPort: admin }
