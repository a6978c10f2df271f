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
  # Keep the Secret on uninstall, so that a reinstalled release uses the same one.
  {{- include "quorate.metadata" (dict "root" $ "annotations" (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
data:
  {{- if $existing }}
  {{ $key }}: {{ index $existing.data $key }}
  {{- else }}
  {{ $key }}: {{ randAlphaNum 64 | b64enc }}
  {{- end }}
{{- end }}
{{- end }}
