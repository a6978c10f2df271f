{{- if include "quorate.readsZoneFromNode" . }}
{{- $name := printf "quorate:%s:%s:zone" .Release.Namespace .Release.Name -}}
# Lets the init containers read the zone label of their Kubernetes node.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  {{- include "quorate.metadata" (dict "root" $) | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  {{- include "quorate.metadata" (dict "root" $) | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}
subjects:
  - { kind: ServiceAccount, name: {{ .Release.Name }}-core, namespace: {{ quote .Release.Namespace }} }
{{- if eq .Values.layout "separate" }}
  - { kind: ServiceAccount, name: {{ .Release.Name }}-replicant, namespace: {{ quote .Release.Namespace }} }
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}-replicant
  {{- include "quorate.metadata" (dict "root" $ "component" "replicant") | nindent 2 }}
{{- end }}
{{- end }}
