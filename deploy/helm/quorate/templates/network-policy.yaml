{{- if .Values.networkPolicy.enabled -}}
# Denies all incoming traffic except the following. The kubelet's probes are always allowed.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  {{- include "quorate.metadata" (dict "root" $) | nindent 2 }}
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
    {{- if .Values.networkPolicy.mqtt.from }}
    - ports:
        {{- range include "quorate.servicePorts" . | fromYamlArray }}
        - { port: {{ .targetPort | default .port }}, protocol: {{ .protocol | default "TCP" }} }
        {{- end }}
      from: {{- toYaml .Values.networkPolicy.mqtt.from | nindent 8 }}
    {{- end }}
    {{- if or .Values.ingress.console.host .Values.ingress.websocket.host }}
    - ports:
        {{- if .Values.ingress.console.host }}
        - { port: admin, protocol: TCP }
        {{- end }}
        {{- if .Values.ingress.websocket.host }}
        - { port: ws, protocol: TCP }
        {{- end }}
      from: {{- toYaml .Values.networkPolicy.ingressController.from | nindent 8 }}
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
