# The replicant nodes: a Deployment that serves MQTT clients and can be scaled with the load.
# Replicants discover the cores (the Raft members) through DNS, and join by proving that they know
# the replicant secret. They never see the cookie, and need no persistent storage or Kubernetes API
# access. A node's name has the form NAME@HOST; the pod name is used for both parts.
#
# Must match the output of deploy/helm/quorate with default values; .ci/full verifies this.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/component: replicant
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/component: replicant
  ports:
    - { name: mqtt, port: 1883, protocol: TCP, targetPort: mqtt }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate-replicants
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/component: replicant
spec:
  maxUnavailable: 25%
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: quorate
      app.kubernetes.io/component: replicant
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: quorate-replicant
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/component: replicant
spec:
  replicas: 3
  strategy:
    rollingUpdate: { maxSurge: 25%, maxUnavailable: 0 }
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: quorate
      app.kubernetes.io/component: replicant
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
        app.kubernetes.io/instance: quorate
        app.kubernetes.io/component: replicant
    spec:
      automountServiceAccountToken: false
      # Must cover the preStop hook's delay, a pod's clients divided by its rate, and 15 seconds.
      terminationGracePeriodSeconds: 300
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
              app.kubernetes.io/instance: quorate
              app.kubernetes.io/component: replicant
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
            - name: QUORATE_AUTH__ALLOW_ANONYMOUS
              value: "false"
            - name: QUORATE_CLUSTER__DISCOVERY_STRATEGY
              value: dns
            - name: QUORATE_CLUSTER__DNS__NAME
              value: quorate-cores.$(POD_NAMESPACE).svc.cluster.local
            - name: QUORATE_NODE__DATA_DIR
              value: /var/lib/quorate/data
            - name: QUORATE_NODE__NAME
              value: $(POD_NAME)@$(POD_NAME)
            - name: QUORATE_NODE__REPLICANT_SECRET
              value: "file:///etc/quorate/replicant-secret/replicant-secret"
            - name: QUORATE_NODE__ROLES
              value: replicant
            # Advertise the pod IP rather than a DNS name: the cluster learns a new IP immediately,
            # while DNS can return the old one for 30 seconds.
            - name: QUORATE_TRANSPORT__ADVERTISE
              value: "[$(POD_IP)]:4370"
          ports:
            - { name: transport, containerPort: 4370, protocol: UDP }
            - { name: admin, containerPort: 18083, protocol: TCP }
            - { name: mqtt, containerPort: 1883, protocol: TCP }
          livenessProbe:
            httpGet: { path: /livez, port: admin, scheme: HTTP }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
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
                  - drain
                  - --rate=500
                  - --delay=5s
          resources:
            requests: { cpu: 250m, memory: 256Mi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: replicant-secret, mountPath: /etc/quorate/replicant-secret, readOnly: true }
      volumes:
        - name: data
          emptyDir: {}
        - name: replicant-secret
          secret:
            secretName: quorate-replicant-secret
            items: [{ key: replicant-secret, path: replicant-secret }]
            defaultMode: 0440
