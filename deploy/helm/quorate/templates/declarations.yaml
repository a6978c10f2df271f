{{/* The name of the Secret with the file for `cluster.declarations`, if there is one. */}}
{{- define "quorate.declarationsSecret" -}}
{{- with .Values.declarations }}
{{- if .existingSecret }}
{{- .existingSecret }}
{{- else if or .streams .queues .sinks .sources }}
{{- $.Release.Name }}-declarations
{{- end }}
{{- end }}
{{- end }}

{{/* Writes `value` as TOML on one line, and resolves each secretKeyRef in `namespace`. */}}
{{- define "quorate.tomlValue" -}}
{{- $items := list }}
{{- if kindIs "slice" .value }}
{{- range .value }}
{{- $items = append $items (include "quorate.tomlValue" (dict "namespace" $.namespace "value" .)) }}
{{- end }}
{{- printf "[%s]" (join ", " $items) }}
{{- else if not (kindIs "map" .value) }}
{{- toJson .value }}
{{- else if .value.secretKeyRef }}
{{- $reference := .value.secretKeyRef }}
{{- $data := (lookup "v1" "Secret" .namespace $reference.name).data | default dict }}
{{- if not (hasKey $data $reference.key) }}
{{- fail (printf "declarations: cannot read the key %s of the Secret %s; create it first, or without access to the cluster use declarations.existingSecret" $reference.key $reference.name) }}
{{- end }}
{{- get $data $reference.key | b64dec | trimSuffix "\n" | toJson }}
{{- else }}
{{- range $key, $value := .value }}
{{- $text := include "quorate.tomlValue" (dict "namespace" $.namespace "value" $value) }}
{{- $items = append $items (printf "%s = %s" (toJson $key) $text) }}
{{- end }}
{{- printf "{ %s }" (join ", " $items) }}
{{- end }}
{{- end }}

{{- define "quorate.declarationsFile" -}}
# Generated from the chart's declarations.
{{- if .Values.declarations.discardMessages }}
discard_messages = true
{{- end }}
{{- range $kind := list "stream" "queue" "sink" "source" }}
{{- range get $.Values.declarations (printf "%ss" $kind) }}

[[{{ $kind }}]]
{{- range $key, $value := . }}
{{ $key }} = {{ include "quorate.tomlValue" (dict "namespace" $.Release.Namespace "value" $value) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{- if and (include "quorate.declarationsSecret" .) (not .Values.declarations.existingSecret) -}}
# The declared streams, queues, sinks and sources, which the cores apply.
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}-declarations
  {{- include "quorate.metadata" (dict "root" $) | nindent 2 }}
data:
  declarations.toml: {{ printf "%s\n" (include "quorate.declarationsFile" .) | b64enc }}
{{- end }}
