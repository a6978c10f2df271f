# The Service through which MQTT clients connect.
{{- $clients := dict "root" $ "component" (include "quorate.clientComponent" .) }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  {{- include "quorate.metadata" (set $clients "annotations" .Values.service.annotations) | nindent 2 }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "quorate.selectorLabels" $clients | fromJson | toYaml | nindent 4 }}
  ports: {{- include "quorate.servicePorts" . | nindent 4 }}
  {{- with .Values.service.spec }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
