{{- /* Two Ingresses, because annotations such as timeouts and allow-lists apply to a whole one. */}}
{{- /* The console's paths leave out /metrics and the probes, which need no key. */}}
{{- $routes := dict
  "console" (dict "service" "admin" "port" "admin" "paths" (dict "/" "Exact" "/api" "Prefix" "/console" "Prefix"))
  "websocket" (dict "service" "websocket" "port" "ws" "paths" (dict "/mqtt" "Prefix"))
}}
{{- range $name, $route := $routes }}
{{- $ingress := get $.Values.ingress $name }}
{{- if $ingress.host }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ $.Release.Name }}-{{ $name }}
  {{- include "quorate.metadata" (dict "root" $ "annotations" $ingress.annotations) | nindent 2 }}
spec:
  {{- with $.Values.ingress.className }}
  ingressClassName: {{ . }}
  {{- end }}
  tls:
    - hosts: [{{ quote $ingress.host }}]
      {{- with $ingress.tlsSecret }}
      secretName: {{ . }}
      {{- end }}
  rules:
    - host: {{ quote $ingress.host }}
      http:
        paths:
          {{- range $path, $type := $route.paths }}
          - path: {{ $path }}
            pathType: {{ $type }}
            backend:
              service: { name: {{ $.Release.Name }}-{{ $route.service }}, port: { name: {{ $route.port }} } }
          {{- end }}
{{- end }}
{{- end }}
{{- if .Values.ingress.websocket.host }}
{{- $clients := dict "root" $ "component" (include "quorate.clientComponent" .) }}
---
# A Service of its own, so that a load balancer does not expose the unencrypted port.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-websocket
  {{- include "quorate.metadata" $clients | nindent 2 }}
spec:
  selector: {{- include "quorate.selectorLabels" $clients | fromJson | toYaml | nindent 4 }}
  ports:
    - { name: ws, port: 8083, protocol: TCP, targetPort: ws }
{{- end }}
