{{- if .Values.networkPolicy.enabled -}}
# Denies all incoming traffic except the following. The kubelet's probes are always allowed.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ .Release.Name }}
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: {{ .Release.Name }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - { port: 4370, protocol: UDP }
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
              app.kubernetes.io/instance: {{ .Release.Name }}
    {{- /* A rule without peers or without ports would allow all of them, so it is left out. */}}
    {{- if and .Values.networkPolicy.mqtt.from .Values.service.ports }}
    - ports:
        {{- range .Values.service.ports }}
        - { port: {{ .targetPort | default .port }}, protocol: {{ .protocol | default "TCP" }} }
        {{- end }}
      from: {{- toYaml .Values.networkPolicy.mqtt.from | nindent 8 }}
    {{- end }}
    {{- if .Values.backup.enabled }}
    - ports:
        - { port: admin, protocol: TCP }
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: quorate-backup
              app.kubernetes.io/instance: {{ .Release.Name }}
    {{- end }}
    {{- with .Values.networkPolicy.admin.from }}
    - ports:
        - { port: admin, protocol: TCP }
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
