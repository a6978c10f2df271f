{{/*
The parts that the pods share. Each template takes the arguments of "quorate.selectorLabels", and in
`own` the values of the pod's component, such as .Values.cores.
*/}}

{{- define "quorate.podMetadata" -}}
{{- $labels := include "quorate.overlay" (list .root.Values.podLabels .own.podLabels) | fromJson }}
{{- $annotations := include "quorate.overlay" (list .root.Values.podAnnotations .own.podAnnotations) | fromJson }}
{{- include "quorate.metadata" (dict "root" .root "app" .app "component" .component "labels" $labels "annotations" $annotations) }}
{{- end }}

{{/* The fields of a pod's spec that the scheduler reads. */}}
{{- define "quorate.placement" -}}
{{- $values := .root.Values }}
{{- $peers := dict "matchLabels" (include "quorate.selectorLabels" . | fromJson) }}
{{- $component := .component | default "" }}
{{- $host := "kubernetes.io/hostname" }}

{{- $affinity := dict }}
{{- $constraints := list }}
{{- if eq $component "core" }}
{{- $term := dict "weight" 100 "podAffinityTerm" (dict "topologyKey" $host "labelSelector" $peers) }}
{{- $affinity = dict "podAntiAffinity" (dict "preferredDuringSchedulingIgnoredDuringExecution" (list $term)) }}
{{- else if eq $component "replicant" }}
{{- $constraints = list (dict "maxSkew" 1 "topologyKey" $host "whenUnsatisfiable" "ScheduleAnyway") }}
{{- end }}
{{- if and $component $values.zones.enabled }}
{{- $action := eq $component "core" | ternary "DoNotSchedule" "ScheduleAnyway" }}
{{- $constraints = append $constraints (dict "maxSkew" 1 "topologyKey" $values.zones.topologyKey "whenUnsatisfiable" $action) }}
{{- end }}

{{- $byKey := dict }}
{{- range concat $constraints ($values.topologySpreadConstraints | default list) (.own.topologySpreadConstraints | default list) }}
{{- $_ := set $byKey .topologyKey (include "quorate.overlay" (list (dict "labelSelector" $peers) .) | fromJson) }}
{{- end }}
{{- $spread := list }}
{{- range $byKey }}
{{- $spread = append $spread . }}
{{- end }}

{{- $fields := dict
  "affinity" (include "quorate.overlay" (list $affinity $values.affinity .own.affinity) | fromJson)
  "nodeSelector" (include "quorate.overlay" (list $values.nodeSelector .own.nodeSelector) | fromJson)
  "priorityClassName" (.own.priorityClassName | default $values.priorityClassName)
  "tolerations" (concat ($values.tolerations | default list) (.own.tolerations | default list))
  "topologySpreadConstraints" $spread
}}
{{- range $name, $value := $fields }}
{{- if not $value }}
{{- $_ := unset $fields $name }}
{{- end }}
{{- end }}
{{- with $fields }}
{{- toYaml . }}
{{- end }}
{{- end }}

{{/*
A node's `env` and `envFrom`. Also takes the component's default configuration in `settings`. No
name occurs twice, which server-side apply would refuse.
*/}}
{{- define "quorate.environment" -}}
{{- $values := .root.Values }}
{{- /* The admin API also listens on loopback, which `kubectl port-forward` connects to. */}}
{{- $common := dict
  "admin.bind" "0.0.0.0:18083"
  "node.data_dir" "/var/lib/quorate/data"
  "node.replicant_secret" "file:///etc/quorate/replicant-secret/replicant-secret"
  "transport.advertise" "[$(POD_IP)]:4370"
}}
{{- if $values.admin.tls.existingSecret }}
{{- $_ := set $common "admin.cert" "/etc/quorate/admin-tls/tls.crt" }}
{{- $_ := set $common "admin.key" "/etc/quorate/admin-tls/tls.key" }}
{{- end }}
{{- $layers := list $common .settings $values.settings }}
{{- if eq .component (include "quorate.clientComponent" .root) }}
{{- $listeners := include "quorate.listenerSettings" .root | fromJson }}
{{- $layers = concat (list $listeners) $layers (list $values.replicants.settings) }}
{{- end }}
{{- $settings := include "quorate.overlay" (append $layers .own.settings) | fromJson }}

{{- $variables := concat ($values.env | default list) (.own.env | default list) }}
{{- $lastIndex := dict }}
{{- range $index, $variable := $variables }}
{{- $_ := set $lastIndex $variable.name $index }}
{{- end -}}
env:
  - name: POD_NAME
    valueFrom: { fieldRef: { fieldPath: metadata.name } }
  - name: POD_NAMESPACE
    valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
  - name: POD_IP
    valueFrom: { fieldRef: { fieldPath: status.podIP } }
  {{- $hasOwnZone := or (hasKey $settings "node.zone") (hasKey $lastIndex "QUORATE_NODE__ZONE") }}
  {{- if and $values.zones.enabled (not (include "quorate.readsZoneFromNode" .root)) (not $hasOwnZone) }}
  - name: QUORATE_NODE__ZONE
    valueFrom: { fieldRef: { fieldPath: {{ quote $values.zones.fieldPath }} } }
  {{- end }}
  {{- /* These come first, so that a setting can contain $(NAME). */}}
  {{- range $index, $variable := $variables }}
  {{- if eq $index (get $lastIndex $variable.name) }}
  {{- toYaml (list $variable) | nindent 2 }}
  {{- end }}
  {{- end }}
  {{- range $key, $value := $settings }}
  {{- $name := printf "QUORATE_%s" ($key | upper | replace "." "__") }}
  {{- if not (hasKey $lastIndex $name) }}
  - name: {{ $name }}
    {{- /* Without toJson, Helm would print 2000000 as 2e+06. */}}
    value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }}
  {{- end }}
  {{- end }}
{{- with concat ($values.envFrom | default list) (.own.envFrom | default list) }}
envFrom: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "quorate.optionalMounts" -}}
{{- if .root.Values.admin.tls.existingSecret }}
- { name: admin-tls, mountPath: /etc/quorate/admin-tls, readOnly: true }
{{- end }}
{{- if include "quorate.mountedTlsSecret" . }}
- { name: listener-tls, mountPath: /etc/quorate/listener-tls, readOnly: true }
{{- end }}
{{- if include "quorate.readsZoneFromNode" .root }}
- { name: zone, mountPath: /etc/quorate/zone, readOnly: true }
{{- end }}
{{- with .root.Values.volumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "quorate.optionalVolumes" -}}
{{- with .root.Values.admin.tls.existingSecret }}
- name: admin-tls
  secret: { secretName: {{ . }}, defaultMode: 0440 }
{{- end }}
{{- with include "quorate.mountedTlsSecret" . }}
- name: listener-tls
  secret: { secretName: {{ . }}, defaultMode: 0440 }
{{- end }}
{{- if include "quorate.readsZoneFromNode" .root }}
{{ include "quorate.zoneVolumes" .root }}
{{- end }}
{{- with .root.Values.volumes }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The Secret with the listeners' certificate, if the pod has a listener that needs it. */}}
{{- define "quorate.mountedTlsSecret" -}}
{{- if and (eq .component (include "quorate.clientComponent" .root)) (include "quorate.hasTlsListener" .root) }}
{{- .root.Values.tls.existingSecret | default (printf "%s-tls" .root.Release.Name) }}
{{- end }}
{{- end }}
