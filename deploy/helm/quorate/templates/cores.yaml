# The core nodes: a StatefulSet that stores the cluster state and replicates it with Raft.
# The cores form the cluster on their first start.
{{- $isCombined := eq .Values.layout "combined" }}
{{- $pod := dict "root" $ "component" "core" "own" .Values.cores }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}-core
  {{- include "quorate.metadata" (dict "root" $ "component" "core") | nindent 2 }}
---
# Cores discover each other through EndpointSlices, and create a Lease to record that the cluster
# was formed.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}-core
  {{- include "quorate.metadata" (dict "root" $ "component" "core") | nindent 2 }}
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
  {{- include "quorate.metadata" (dict "root" $ "component" "core") | nindent 2 }}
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
  {{- include "quorate.metadata" (dict "root" $ "component" "core") | nindent 2 }}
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
  {{- include "quorate.metadata" (dict "root" $ "component" "core") | nindent 2 }}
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
  {{- include "quorate.metadata" (dict "root" $ "component" "core") | nindent 2 }}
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
    metadata: {{- include "quorate.podMetadata" $pod | nindent 6 }}
    spec:
      serviceAccountName: {{ .Release.Name }}-core
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      terminationGracePeriodSeconds: {{ int .Values.cores.terminationGracePeriodSeconds }}
      securityContext:
        {{- with omit (.Values.podSecurityContext | default dict) "fsGroupChangePolicy" }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        # The default policy makes the whole volume group-writable on every pod start, and the node
        # refuses to start with a group-writable data directory.
        fsGroupChangePolicy: OnRootMismatch
      {{- include "quorate.placement" $pod | nindent 6 }}
      {{- if include "quorate.readsZoneFromNode" . }}
      initContainers: {{- include "quorate.zoneContainer" . | nindent 8 }}
      {{- end }}
      containers:
        - name: quorate
          image: {{ include "quorate.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- if include "quorate.readsZoneFromNode" . }}
          args: [node, start, --config, /etc/quorate/zone/zone.toml]
          {{- end }}
          {{- $settings := dict
            "auth.file" "/etc/quorate/access/access.toml"
            "cluster.bootstrap_expect" (toString .Values.cores.bootstrapExpect)
            "cluster.discovery_strategy" "k8s"
            "cluster.k8s.namespace" "$(POD_NAMESPACE)"
            "cluster.k8s.service_name" (printf "%s-cores" .Release.Name)
            "node.cookie" "file:///etc/quorate/cookie/cookie"
            "node.name" (printf "$(POD_NAME)@$(POD_NAME).%s-cores.$(POD_NAMESPACE).svc.%s" .Release.Name .Values.clusterDomain)
            "node.roles" (include "quorate.coreRoles" .)
          }}
          {{- if .Values.backup.enabled }}
          {{- $_ := set $settings "cluster.max_backup_age" .Values.backup.maxAge }}
          {{- end }}
          {{- if include "quorate.declarationsSecret" . }}
          {{- $_ := set $settings "cluster.declarations" "/etc/quorate/declarations/declarations.toml" }}
          {{- end }}
          {{- include "quorate.environment" (set $pod "settings" $settings) | nindent 10 }}
          ports:
            - { name: transport, containerPort: 4370, protocol: UDP }
            - { name: admin, containerPort: 18083, protocol: TCP }
            {{- if $isCombined }}
            {{- include "quorate.listenerPorts" . | trim | nindent 12 }}
            {{- end }}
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
                {{- if and $isCombined .Values.drain.enabled }}
                command: {{- include "quorate.drainCommand" . | nindent 18 }}
                  - --catch-up-timeout={{ .Values.cores.catchUpTimeout }}
                {{- else }}
                command:
                  - /usr/local/bin/quorate
                  - node
                  - health
                  - --safe-to-stop
                  - --only-catch-up
                  - --wait={{ .Values.cores.catchUpTimeout }}
                {{- end }}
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
            {{- if include "quorate.declarationsSecret" . }}
            - { name: declarations, mountPath: /etc/quorate/declarations, readOnly: true }
            {{- end }}
            {{- include "quorate.optionalMounts" $pod | trim | nindent 12 }}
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
        {{- with include "quorate.declarationsSecret" . }}
        - name: declarations
          secret:
            secretName: {{ . }}
            items: [{ key: declarations.toml, path: declarations.toml }]
            defaultMode: 0440
        {{- end }}
        {{- include "quorate.optionalVolumes" $pod | trim | nindent 8 }}
  # Kubernetes refuses changes to this, so it takes no labels or annotations from the values.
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
