{{/*
Renders a map of configuration keys as environment variables: log.level becomes QUORATE_LOG__LEVEL.
Non-string values go through toJson, because Helm would otherwise print 2000000 as 2e+06.
*/}}
{{- define "quorate.settings" -}}
{{- range $key, $value := . }}
- name: {{ printf "QUORATE_%s" ($key | upper | replace "." "__") }}
  value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
{{- end }}
{{- end }}

{{/*
The default configuration of all nodes, as JSON. The admin API listens on all of the pod's
addresses, including loopback, which `kubectl port-forward` connects to.
*/}}
{{- define "quorate.commonSettings" -}}
{{- $settings := dict
  "admin.bind" "0.0.0.0:18083"
  "node.data_dir" "/var/lib/quorate/data"
  "node.replicant_secret" "file:///etc/quorate/replicant-secret/replicant-secret"
  "transport.advertise" "[$(POD_IP)]:4370"
}}
{{- if .Values.admin.tls.existingSecret }}
{{- $_ := set $settings "admin.cert" "/etc/quorate/admin-tls/tls.crt" }}
{{- $_ := set $settings "admin.key" "/etc/quorate/admin-tls/tls.key" }}
{{- end }}
{{- toJson $settings }}
{{- end }}

{{- define "quorate.zoneVariable" -}}
- name: QUORATE_NODE__ZONE
  valueFrom: { fieldRef: { fieldPath: {{ quote .Values.zones.fieldPath }} } }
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
