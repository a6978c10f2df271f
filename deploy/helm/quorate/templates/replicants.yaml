{{- if eq .Values.layout "separate" -}}
# The replicant nodes: a Deployment that serves MQTT clients and can be scaled with the load.
# Replicants discover the cores (the Raft members) through DNS, and join by proving that they know
# the replicant secret. They never see the cookie, and need no persistent storage or Kubernetes API
# access. A node's name has the form NAME@HOST; the pod name is used for both parts.
{{- $pod := dict "root" $ "component" "replicant" "own" .Values.replicants }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}-replicants
  {{- include "quorate.metadata" (dict "root" $ "component" "replicant") | nindent 2 }}
spec:
  maxUnavailable: 25%
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: {{ .Release.Name }}
      app.kubernetes.io/component: replicant
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-replicant
  {{- include "quorate.metadata" (dict "root" $ "component" "replicant") | nindent 2 }}
spec:
  {{- if not (kindIs "invalid" .Values.replicants.count) }}
  replicas: {{ .Values.replicants.count }}
  {{- end }}
  strategy:
    rollingUpdate: { maxSurge: 25%, maxUnavailable: 0 }
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: {{ .Release.Name }}
      app.kubernetes.io/component: replicant
  template:
    metadata: {{- include "quorate.podMetadata" $pod | nindent 6 }}
    spec:
      automountServiceAccountToken: false
      {{- if include "quorate.readsZoneFromNode" . }}
      serviceAccountName: {{ .Release.Name }}-replicant
      initContainers: {{- include "quorate.zoneContainer" . | nindent 8 }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      terminationGracePeriodSeconds: {{ int .Values.replicants.terminationGracePeriodSeconds }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- include "quorate.placement" $pod | nindent 6 }}
      containers:
        - name: quorate
          image: {{ include "quorate.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- if include "quorate.readsZoneFromNode" . }}
          args: [node, start, --config, /etc/quorate/zone/zone.toml]
          {{- end }}
          {{- $settings := dict
            "cluster.discovery_strategy" "dns"
            "cluster.dns.name" (printf "%s-cores.$(POD_NAMESPACE).svc.%s" .Release.Name .Values.clusterDomain)
            "node.name" "$(POD_NAME)@$(POD_NAME)"
            "node.roles" "replicant"
          }}
          {{- include "quorate.environment" (set $pod "settings" $settings) | nindent 10 }}
          ports:
            - { name: transport, containerPort: 4370, protocol: UDP }
            - { name: admin, containerPort: 18083, protocol: TCP }
            {{- include "quorate.listenerPorts" . | trim | nindent 12 }}
          livenessProbe:
            httpGet: { path: /livez, port: admin, scheme: {{ include "quorate.adminScheme" . }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: admin, scheme: {{ include "quorate.adminScheme" . }} }
            periodSeconds: 5
            timeoutSeconds: 5
          {{- if .Values.drain.enabled }}
          lifecycle:
            preStop:
              exec:
                command: {{- include "quorate.drainCommand" . | nindent 18 }}
          {{- end }}
          resources: {{- toYaml .Values.replicants.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: replicant-secret, mountPath: /etc/quorate/replicant-secret, readOnly: true }
            {{- include "quorate.optionalMounts" $pod | trim | nindent 12 }}
        {{- with .Values.containers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - name: data
          emptyDir: {}
        - name: replicant-secret
          secret:
            secretName: {{ .Values.replicantSecret.existingSecret | default (printf "%s-replicant-secret" .Release.Name) }}
            items: [{ key: replicant-secret, path: replicant-secret }]
            defaultMode: 0440
        {{- include "quorate.optionalVolumes" $pod | trim | nindent 8 }}
{{- end }}
