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
