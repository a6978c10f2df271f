{{/* Merges a list of maps into JSON. Later ones win, and unlike with `merge`, also with `false`. */}}
{{- define "quorate.overlay" -}}
{{- $result := dict }}
{{- range $map := . }}
{{- range $key, $value := $map }}
{{- $_ := set $result $key $value }}
{{- end }}
{{- end }}
{{- toJson $result }}
{{- end }}

{{/* The labels that selectors use, as JSON. Takes `root`, and optionally `app` and `component`. */}}
{{- define "quorate.selectorLabels" -}}
{{- $labels := dict
  "app.kubernetes.io/name" (.app | default "quorate")
  "app.kubernetes.io/instance" .root.Release.Name
}}
{{- with .component }}
{{- $_ := set $labels "app.kubernetes.io/component" . }}
{{- end }}
{{- toJson $labels }}
{{- end }}

{{/* An object's labels and annotations. Takes the same, and optionally `labels` and `annotations`. */}}
{{- define "quorate.metadata" -}}
{{- $selector := include "quorate.selectorLabels" . | fromJson }}
{{- $labels := include "quorate.overlay" (list .root.Values.commonLabels .labels $selector) | fromJson -}}
labels: {{- toYaml $labels | nindent 2 }}
{{- with include "quorate.overlay" (list .root.Values.commonAnnotations .annotations) | fromJson }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "quorate.image" -}}
"{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
{{- end }}

{{- define "quorate.coreRoles" -}}
{{- if eq .Values.layout "combined" }}core,replicant{{ else }}core{{ end }}
{{- end }}

{{/* The component whose pods serve MQTT clients. */}}
{{- define "quorate.clientComponent" -}}
{{- if eq .Values.layout "combined" }}core{{ else }}replicant{{ end }}
{{- end }}

{{- define "quorate.adminScheme" -}}
{{- if .Values.admin.tls.existingSecret }}HTTPS{{ else }}HTTP{{ end }}
{{- end }}

{{/*
The access file. Each value is written as JSON, which is also valid TOML for strings, integers,
booleans and lists of them. toToml would print integers as floats.
*/}}
{{- define "quorate.accessFile" -}}
# Generated from the chart's auth.users and auth.rules.
{{- range $name, $tables := dict "user" .Values.auth.users "rule" .Values.auth.rules }}
{{- range $tables }}

[[{{ $name }}]]
{{- range $key, $value := . }}
{{- if and (has $key (list "name" "password")) (not (kindIs "string" $value)) }}
{{- fail (printf "auth.%ss: `%s` must be a string; put it in quotes" $name $key) }}
{{- end }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
