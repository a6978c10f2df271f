{{- /* The cookie: the shared secret that admits nodes. Generated once and reused on upgrades. */}}
{{- if not .Values.cookie.existingSecret }}
{{- $name := printf "%s-cookie" .Release.Name }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace $name }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ .Release.Name }}
  annotations:
    # Keep the Secret on uninstall, so that a reinstalled release uses the same cookie.
    helm.sh/resource-policy: keep
data:
  {{- if $existing }}
  cookie: {{ index $existing.data "cookie" }}
  {{- else }}
  cookie: {{ randAlphaNum 64 | b64enc }}
  {{- end }}
{{- end }}
