{{- /* The access file: the declared users and ACL rules, which the cores apply. */}}
{{- if not .Values.auth.existingSecret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-access
  {{- include "quorate.metadata" (dict "root" $) | nindent 2 }}
data:
  access.toml: {{ printf "%s\n" (include "quorate.accessFile" .) | b64enc }}
{{- else if or .Values.auth.users .Values.auth.rules }}
{{- fail "auth.existingSecret replaces auth.users and auth.rules; set one or the other" }}
{{- end }}
