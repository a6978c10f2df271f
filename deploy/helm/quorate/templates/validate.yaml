{{- /* The rules that values.schema.json cannot express. Helm renders this file first, by its name. */}}
{{- $values := .Values }}

{{- if not $values.layout }}
{{- fail "--reuse-values omits the defaults that are new in this chart; use --reset-then-reuse-values" }}
{{- end }}

{{- /* The names of a StatefulSet (RELEASE-core) and a CronJob (RELEASE-backup) end at 52 characters. */}}
{{- $maxNameLength := ternary 45 47 (not (empty $values.backup.enabled)) }}
{{- if gt (len .Release.Name) $maxNameLength }}
{{- fail (printf "the release name can have at most %d characters, or Kubernetes cannot create its pods" $maxNameLength) }}
{{- end }}

{{- if and .Release.IsInstall (gt (int $values.cores.bootstrapExpect) (int $values.cores.count)) }}
{{- fail "cores.bootstrapExpect must not exceed cores.count, or the cluster can never form" }}
{{- end }}

{{- /* A node refuses to start with other roles than those in its data directory. */}}
{{- with lookup "v1" "Service" .Release.Namespace .Release.Name }}
{{- $component := dig "spec" "selector" "app.kubernetes.io/component" "" . }}
{{- if and $.Release.IsUpgrade $component (ne $component (include "quorate.clientComponent" $)) }}
{{- fail "layout cannot be changed, because a node keeps its roles; restore a backup into a new release instead" }}
{{- end }}
{{- end }}

{{- $sharesCookie := or (hasKey $values.settings "node.cookie") (hasKey $values.replicants.settings "node.cookie") }}
{{- range concat ($values.env | default list) ($values.replicants.env | default list) }}
{{- $sharesCookie = or $sharesCookie (eq .name "QUORATE_NODE__COOKIE") }}
{{- end }}
{{- if $sharesCookie }}
{{- fail "node.cookie admits cores and must not reach replicants; use cookie.existingSecret" }}
{{- end }}

{{- if not (include "quorate.servicePorts" . | fromYamlArray) }}
{{- fail "the Service has no port; enable one of the listeners" }}
{{- end }}

{{- if and $values.tls.existingSecret $values.tls.certificate }}
{{- fail "tls.existingSecret replaces tls.certificate; set one or the other" }}
{{- end }}
{{- if and (include "quorate.hasTlsListener" .) (not (or $values.tls.existingSecret $values.tls.certificate)) }}
{{- fail "the tls, wss and quic listeners need tls.existingSecret or tls.certificate" }}
{{- end }}

{{- $hasIngress := or $values.ingress.console.host $values.ingress.websocket.host }}
{{- if and $hasIngress $values.networkPolicy.enabled (not $values.networkPolicy.ingressController.from) }}
{{- fail "the NetworkPolicy would block the Ingress; name its controller in networkPolicy.ingressController.from" }}
{{- end }}

{{- with $values.declarations }}
{{- if and .existingSecret (or .streams .queues .sinks .sources .discardMessages) }}
{{- fail "declarations.existingSecret replaces the other declarations; set one or the other" }}
{{- end }}
{{- end }}
