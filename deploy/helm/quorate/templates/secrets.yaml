{{- /* The shared secrets that admit nodes. Each is generated once and reused on upgrades. */}}
{{- range $key, $values := dict "cookie" .Values.cookie "replicant-secret" .Values.replicantSecret }}
{{- if not $values.existingSecret }}
{{- $name := printf "%s-%s" $.Release.Name $key }}
{{- $existing := lookup "v1" "Secret" $.Release.Namespace $name }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ $.Release.Name }}
  annotations:
    # Keep the Secret on uninstall, so that a reinstalled release uses the same one.
    helm.sh/resource-policy: keep
data:
  {{- if $existing }}
  {{ $key }}: {{ index $existing.data $key }}
  {{- else }}
  {{ $key }}: {{ randAlphaNum 64 | b64enc }}
  {{- end }}
{{- end }}
{{- end }}
