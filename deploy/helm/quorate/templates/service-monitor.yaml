{{- if .Values.serviceMonitor.enabled -}}
# Scrapes every core and replicant, ready or not, through the Service with the port "metrics".
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  {{- include "quorate.metadata" (dict "root" $ "labels" .Values.serviceMonitor.labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: {{ .Release.Name }}
  endpoints:
    - port: metrics
      interval: {{ .Values.serviceMonitor.interval }}
      scheme: {{ include "quorate.adminScheme" . | lower }}
      {{- if .Values.admin.tls.existingSecret }}
      {{- $name := printf "%s-admin.%s.svc" .Release.Name .Release.Namespace }}
      {{- $tls := mergeOverwrite (dict "serverName" $name) .Values.serviceMonitor.tlsConfig }}
      tlsConfig: {{- toYaml $tls | nindent 8 }}
      {{- end }}
      {{- with .Values.serviceMonitor.authorization }}
      authorization: {{- toYaml . | nindent 8 }}
      {{- end }}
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
{{- end }}
