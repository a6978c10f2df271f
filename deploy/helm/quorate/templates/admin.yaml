# The admin API. It selects only cores, so that API keys do not pass through the replicants, which
# are exposed to MQTT clients.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-admin
  {{- include "quorate.metadata" (dict "root" $ "component" "core") | nindent 2 }}
spec:
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: core
  ports:
    - { name: admin, port: 18083, protocol: TCP, targetPort: admin }
---
# Headless Service that lists every node, ready or not, as a target for Prometheus.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-metrics
  {{- include "quorate.metadata" (dict "root" $) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ .Release.Name }}
  ports:
    - { name: metrics, port: 18083, protocol: TCP, targetPort: admin }
