{{/* Each kind of listener, with its default port in the container. */}}
{{- define "quorate.listenerKinds" -}}
- { kind: tcp, name: mqtt, port: 1883, protocol: TCP }
- { kind: tls, name: mqtts, port: 8883, protocol: TCP, usesTls: true }
- { kind: ws, name: ws, port: 8083, protocol: TCP }
- { kind: wss, name: wss, port: 8084, protocol: TCP, usesTls: true }
- { kind: quic, name: quic, port: 14567, protocol: UDP, usesTls: true }
{{- end }}

{{/* The kinds that the nodes open. The Ingress needs `ws`, even if the Service does not offer it. */}}
{{- define "quorate.openListeners" -}}
{{- $open := list }}
{{- range include "quorate.listenerKinds" . | fromYamlArray }}
{{- if or (get $.Values.listeners .kind).enabled (and (eq .kind "ws") $.Values.ingress.websocket.host) }}
{{- $open = append $open . }}
{{- end }}
{{- end }}
{{- toYaml $open }}
{{- end }}

{{- define "quorate.hasTlsListener" -}}
{{- range include "quorate.openListeners" . | fromYamlArray }}
{{- if .usesTls }}true{{ end }}
{{- end }}
{{- end }}

{{/* The default configuration of the nodes that serve clients, as JSON. */}}
{{- define "quorate.listenerSettings" -}}
{{- $settings := dict "auth.allow_anonymous" (toString .Values.auth.allowAnonymous) }}
{{- /* A node warns if it has a TLS listener, and the plain one is open only by default. */}}
{{- if or (not .Values.listeners.tcp.enabled) (include "quorate.hasTlsListener" .) }}
{{- $_ := set $settings "listeners.tcp.default.enabled" .Values.listeners.tcp.enabled }}
{{- end }}
{{- range include "quorate.openListeners" . | fromYamlArray }}
{{- if .usesTls }}
{{- $_ := set $settings (printf "listeners.%s.default.cert" .kind) "/etc/quorate/listener-tls/tls.crt" }}
{{- $_ := set $settings (printf "listeners.%s.default.key" .kind) "/etc/quorate/listener-tls/tls.key" }}
{{- else if eq .kind "ws" }}
{{- $_ := set $settings "listeners.ws.default.enabled" true }}
{{- end }}
{{- end }}
{{- toJson $settings }}
{{- end }}

{{- define "quorate.listenerPorts" -}}
{{- range include "quorate.openListeners" . | fromYamlArray }}
- { name: {{ .name }}, containerPort: {{ .port }}, protocol: {{ .protocol }} }
{{- end }}
{{- end }}

{{- define "quorate.servicePorts" -}}
{{- $ports := list }}
{{- range include "quorate.listenerKinds" . | fromYamlArray }}
{{- $listener := get $.Values.listeners .kind }}
{{- if $listener.enabled }}
{{- $ports = append $ports (dict "name" .name "port" $listener.port "protocol" .protocol "targetPort" .name) }}
{{- end }}
{{- end }}
{{- .Values.service.ports | default $ports | toYaml }}
{{- end }}

{{- define "quorate.drainCommand" -}}
- /usr/local/bin/quorate
- node
- drain
- --rate={{ int .Values.drain.rate }}
- --delay={{ .Values.drain.delay }}
{{- end }}
