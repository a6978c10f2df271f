{{- with .Values.tls.certificate -}}
# The listeners' certificate, which cert-manager issues and renews.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $.Release.Name }}
  {{- include "quorate.metadata" (dict "root" $) | nindent 2 }}
spec:
  secretName: {{ $.Release.Name }}-tls
  {{- toYaml . | nindent 2 }}
{{- end }}
