# The replicant nodes: a Deployment that serves MQTT clients and can be scaled with the load.
# Replicants discover the cores (the Raft members) through DNS, and join by proving that they know
# the replicant secret. They never see the cookie, and need no persistent storage or Kubernetes API
# access. A node's name has the form NAME@HOST; the pod name is used for both parts.
{{- if or (hasKey .Values.settings "node.cookie") (hasKey .Values.replicants.settings "node.cookie") }}
{{- fail "node.cookie admits cores and must not reach replicants; use cookie.existingSecret" }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: replicant
spec:
  type: {{ .Values.service.type }}
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: replicant
  ports: {{- toYaml .Values.service.ports | nindent 4 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}-replicants
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: replicant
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
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: replicant
spec:
  replicas: {{ .Values.replicants.count }}
  strategy:
    rollingUpdate: { maxSurge: 25%, maxUnavailable: 0 }
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: {{ .Release.Name }}
      app.kubernetes.io/component: replicant
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
        app.kubernetes.io/instance: {{ .Release.Name }}
        app.kubernetes.io/component: replicant
    spec:
      automountServiceAccountToken: false
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      terminationGracePeriodSeconds: {{ int .Values.replicants.terminationGracePeriodSeconds }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
              app.kubernetes.io/instance: {{ .Release.Name }}
              app.kubernetes.io/component: replicant
      {{- if .Values.zones.enabled }}
        - maxSkew: 1
          topologyKey: {{ .Values.zones.topologyKey }}
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
              app.kubernetes.io/instance: {{ .Release.Name }}
              app.kubernetes.io/component: replicant
      {{- end }}
      containers:
        - name: quorate
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            {{- if .Values.zones.enabled }}
            {{- include "quorate.zoneVariable" . | nindent 12 }}
            {{- end }}
            {{- $common := include "quorate.commonSettings" . | fromJson }}
            {{- $defaults := dict
              "auth.allow_anonymous" (toString .Values.auth.allowAnonymous)
              "cluster.discovery_strategy" "dns"
              "cluster.dns.name" (printf "%s-cores.$(POD_NAMESPACE).svc.%s" .Release.Name .Values.clusterDomain)
              "node.name" "$(POD_NAME)@$(POD_NAME)"
              "node.roles" "replicant"
            }}
            {{- include "quorate.settings" (merge dict .Values.replicants.settings .Values.settings $defaults $common) | trim | nindent 12 }}
          ports:
            - { name: transport, containerPort: 4370, protocol: UDP }
            - { name: admin, containerPort: 18083, protocol: TCP }
            - { name: mqtt, containerPort: 1883, protocol: TCP }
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
                command:
                  - /usr/local/bin/quorate
                  - node
                  - drain
                  - --rate={{ int .Values.drain.rate }}
                  - --delay={{ .Values.drain.delay }}
          {{- end }}
          resources: {{- toYaml .Values.replicants.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: replicant-secret, mountPath: /etc/quorate/replicant-secret, readOnly: true }
            {{- if .Values.admin.tls.existingSecret }}
            - { name: admin-tls, mountPath: /etc/quorate/admin-tls, readOnly: true }
            {{- end }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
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
        {{- with .Values.admin.tls.existingSecret }}
        - name: admin-tls
          secret: { secretName: {{ . }}, defaultMode: 0440 }
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
