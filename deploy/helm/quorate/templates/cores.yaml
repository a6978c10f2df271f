# The core nodes: a StatefulSet that stores the cluster state and replicates it with Raft.
# The cores form the cluster on their first start.
{{- if and .Release.IsInstall (gt (int .Values.cores.bootstrapExpect) (int .Values.cores.count)) }}
{{- fail "cores.bootstrapExpect must not exceed cores.count, or the cluster can never form" }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}-core
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: core
---
# Cores discover each other through EndpointSlices, and create a Lease to record that the cluster
# was formed.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}-core
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: core
rules:
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name }}-core
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: core
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ .Release.Name }}-core
subjects:
  - kind: ServiceAccount
    name: {{ .Release.Name }}-core
---
# Headless Service: gives each core a stable DNS name and lets replicants discover the cores.
# It publishes unready pods because cores must discover each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-cores
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: core
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: core
  ports:
    - { name: transport, port: 4370, protocol: UDP }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}-cores
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: core
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: {{ .Release.Name }}
      app.kubernetes.io/component: core
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}-core
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: {{ .Release.Name }}
    app.kubernetes.io/component: core
spec:
  serviceName: {{ .Release.Name }}-cores
  replicas: {{ .Values.cores.count }}
  # Start all pods at once: during bootstrap, no core is ready until the others are running.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: {{ .Release.Name }}
      app.kubernetes.io/component: core
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
        app.kubernetes.io/instance: {{ .Release.Name }}
        app.kubernetes.io/component: core
    spec:
      serviceAccountName: {{ .Release.Name }}-core
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      terminationGracePeriodSeconds: {{ int .Values.cores.terminationGracePeriodSeconds }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # The default policy makes the whole volume group-writable on every pod start, and the node
        # refuses to start with a group-writable data directory.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: quorate
                    app.kubernetes.io/instance: {{ .Release.Name }}
                    app.kubernetes.io/component: core
      {{- if .Values.zones.enabled }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: {{ .Values.zones.topologyKey }}
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
              app.kubernetes.io/instance: {{ .Release.Name }}
              app.kubernetes.io/component: core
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
              "auth.file" "/etc/quorate/access/access.toml"
              "cluster.bootstrap_expect" (toString .Values.cores.bootstrapExpect)
              "cluster.discovery_strategy" "k8s"
              "cluster.k8s.namespace" "$(POD_NAMESPACE)"
              "cluster.k8s.service_name" (printf "%s-cores" .Release.Name)
              "node.cookie" "file:///etc/quorate/cookie/cookie"
              "node.name" (printf "$(POD_NAME)@$(POD_NAME).%s-cores.$(POD_NAMESPACE).svc.%s" .Release.Name .Values.clusterDomain)
              "node.roles" "core"
            }}
            {{- if .Values.backup.enabled }}
            {{- $_ := set $defaults "cluster.max_backup_age" .Values.backup.maxAge }}
            {{- end }}
            {{- include "quorate.settings" (merge dict .Values.cores.settings .Values.settings $defaults $common) | trim | nindent 12 }}
          ports:
            - { name: transport, containerPort: 4370, protocol: UDP }
            - { name: admin, containerPort: 18083, protocol: TCP }
          # A core responds only after loading its state, which can take minutes.
          startupProbe:
            httpGet: { path: /livez, port: admin, scheme: {{ include "quorate.adminScheme" . }} }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: { path: /livez, port: admin, scheme: {{ include "quorate.adminScheme" . }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            # A frozen core cannot answer its preStop hook.
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: { path: /readyz, port: admin, scheme: {{ include "quorate.adminScheme" . }} }
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                command:
                  - /usr/local/bin/quorate
                  - node
                  - health
                  - --safe-to-stop
                  - --only-catch-up
                  - --wait={{ .Values.cores.catchUpTimeout }}
          resources: {{- toYaml .Values.cores.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: cookie, mountPath: /etc/quorate/cookie, readOnly: true }
            - { name: replicant-secret, mountPath: /etc/quorate/replicant-secret, readOnly: true }
            # Not a subPath mount, which the kubelet would never update.
            - { name: access, mountPath: /etc/quorate/access, readOnly: true }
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
        - name: cookie
          secret:
            secretName: {{ .Values.cookie.existingSecret | default (printf "%s-cookie" .Release.Name) }}
            items: [{ key: cookie, path: cookie }]
            defaultMode: 0440
        - name: replicant-secret
          secret:
            secretName: {{ .Values.replicantSecret.existingSecret | default (printf "%s-replicant-secret" .Release.Name) }}
            items: [{ key: replicant-secret, path: replicant-secret }]
            defaultMode: 0440
        - name: access
          secret:
            secretName: {{ .Values.auth.existingSecret | default (printf "%s-access" .Release.Name) }}
            items: [{ key: access.toml, path: access.toml }]
            defaultMode: 0440
        {{- with .Values.admin.tls.existingSecret }}
        - name: admin-tls
          secret: { secretName: {{ . }}, defaultMode: 0440 }
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.cores.storage.class }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.cores.storage.size }} }
