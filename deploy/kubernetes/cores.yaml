# The core nodes: a StatefulSet that stores the cluster state and replicates it with Raft.
# The cores form the cluster on their first start. MQTT clients connect to other nodes, the
# replicants, which replicants.yaml defines.
#
# Create three Secrets before applying this file; see docs/guides/deploy.md. quorate-cookie admits
# cores, quorate-replicant-secret admits replicants, and quorate-access declares users and rules.
#
# Must match the output of deploy/helm/quorate with default values; .ci/full verifies this.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: quorate-core
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/component: core
---
# Cores discover each other through EndpointSlices. They create a Lease to record that the cluster
# was formed, so that cores that later start with empty volumes cannot form a second cluster.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: quorate-core
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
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
  name: quorate-core
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/component: core
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: quorate-core
subjects:
  - kind: ServiceAccount
    name: quorate-core
---
# Headless Service: gives each core a stable DNS name and lets replicants discover the cores.
# It publishes unready pods because cores must discover each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: quorate-cores
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/component: core
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/component: core
  ports:
    - { name: transport, port: 4370, protocol: UDP }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate-cores
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/component: core
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: quorate
      app.kubernetes.io/component: core
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate-core
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/component: core
spec:
  serviceName: quorate-cores
  replicas: 3
  # Start all pods at once: during bootstrap, no core is ready until the others are running.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: quorate
      app.kubernetes.io/component: core
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
        app.kubernetes.io/instance: quorate
        app.kubernetes.io/component: core
    spec:
      serviceAccountName: quorate-core
      terminationGracePeriodSeconds: 300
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
                    app.kubernetes.io/instance: quorate
                    app.kubernetes.io/component: core
      containers:
        - name: quorate
          image: quorate:0.4.0
          imagePullPolicy: IfNotPresent
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: QUORATE_ADMIN__BIND
              value: "0.0.0.0:18083"
            - name: QUORATE_AUTH__FILE
              value: "/etc/quorate/access/access.toml"
            - name: QUORATE_CLUSTER__BOOTSTRAP_EXPECT
              value: "3"
            - name: QUORATE_CLUSTER__DISCOVERY_STRATEGY
              value: k8s
            - name: QUORATE_CLUSTER__K8S__NAMESPACE
              value: $(POD_NAMESPACE)
            - name: QUORATE_CLUSTER__K8S__SERVICE_NAME
              value: quorate-cores
            - name: QUORATE_NODE__COOKIE
              value: "file:///etc/quorate/cookie/cookie"
            - name: QUORATE_NODE__DATA_DIR
              value: /var/lib/quorate/data
            - name: QUORATE_NODE__NAME
              value: $(POD_NAME)@$(POD_NAME).quorate-cores.$(POD_NAMESPACE).svc.cluster.local
            - name: QUORATE_NODE__REPLICANT_SECRET
              value: "file:///etc/quorate/replicant-secret/replicant-secret"
            - name: QUORATE_NODE__ROLES
              value: core
            # Advertise the pod IP rather than a DNS name: the cluster learns a new IP immediately,
            # while DNS can return the old one for 30 seconds. The brackets are required around an
            # IPv6 address and accepted around an IPv4 one.
            - name: QUORATE_TRANSPORT__ADVERTISE
              value: "[$(POD_IP)]:4370"
          ports:
            - { name: transport, containerPort: 4370, protocol: UDP }
            - { name: admin, containerPort: 18083, protocol: TCP }
          # A core responds only after loading its state, which takes a few seconds per million
          # sessions. The probe allows 30 minutes.
          startupProbe:
            httpGet: { path: /livez, port: admin, scheme: HTTP }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: { path: /livez, port: admin, scheme: HTTP }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            # A frozen core cannot answer its preStop hook.
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: { path: /readyz, port: admin, scheme: HTTP }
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
                  - --wait=4m
          resources:
            requests: { cpu: 250m, memory: 256Mi }
            limits: { memory: 2Gi }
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
      volumes:
        - name: cookie
          secret:
            secretName: quorate-cookie
            items: [{ key: cookie, path: cookie }]
            defaultMode: 0440
        - name: replicant-secret
          secret:
            secretName: quorate-replicant-secret
            items: [{ key: replicant-secret, path: replicant-secret }]
            defaultMode: 0440
        - name: access
          secret:
            secretName: quorate-access
            items: [{ key: access.toml, path: access.toml }]
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
