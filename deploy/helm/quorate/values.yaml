# Default values of the Quorate chart. They render the manifests in deploy/kubernetes, plus three
# Secrets. See docs/guides/deploy.md, and deploy/helm/examples.

image:
  repository: quorate
  # If empty, the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
  # Example: [{ name: registry-credentials }]
  pullSecrets: []

# "separate" runs cores and replicants in pods of their own. "combined" runs only the cores, which
# then serve clients too; of `replicants`, only `settings` applies. It cannot be changed later.
layout: separate

# DNS domain of the Kubernetes cluster: the part of a service name after "svc.".
clusterDomain: cluster.local

# The shared secrets that admit nodes to the cluster. Unless `existingSecret` is set, the chart
# generates each on first install. Set both with tools that only render the chart, such as Argo CD:
# they would otherwise generate new secrets on every render.
cookie:
  # Name of a Secret with the key "cookie". It admits cores, and only cores can read it.
  existingSecret: ""
replicantSecret:
  # Name of a Secret with the key "replicant-secret". It admits only replicants.
  existingSecret: ""

# Access of MQTT clients. Changes to the users and rules take effect without a restart.
auth:
  # Whether clients may connect without credentials.
  allowAnonymous: false
  # The [[user]] tables of the access file; see docs/guides/authentication.md. Helm stores values
  # in the release, so prefer `password_hash` to `password`.
  # Example: [{ name: alice, password_hash: "$2b$10$..." }]
  users: []
  # The [[rule]] tables of the access file; see docs/guides/authorization.md.
  # Example: [{ permission: allow, action: all, topic: "devices/${username}/#" }]
  rules: []
  # Name of a Secret with the access file under the key "access.toml". Replaces `users` and `rules`.
  existingSecret: ""

# The listeners for MQTT clients, and their ports on the Service. Their other keys go into
# `replicants.settings`, such as "listeners.tls.default.client_ca". See docs/guides/listeners.md.
listeners:
  tcp: { enabled: true, port: 1883 }
  tls: { enabled: false, port: 8883 }
  ws: { enabled: false, port: 8083 }
  wss: { enabled: false, port: 8084 }
  quic: { enabled: false, port: 14567 }

# The certificate of the tls, wss and quic listeners. A renewal takes effect without a restart.
tls:
  # Name of a Secret of type kubernetes.io/tls, such as one that cert-manager maintains.
  existingSecret: ""
  # Or the spec of a cert-manager Certificate to create. Its Secret is RELEASE-tls.
  # Example: { dnsNames: [mqtt.example.com], issuerRef: { kind: ClusterIssuer, name: letsencrypt } }
  certificate: {}

# Each of the two Ingresses is created if it has a `host`. Both use TLS, with the certificate in
# `tlsSecret`, or else the controller's default one. See also `networkPolicy.ingressController`.
ingress:
  className: ""
  # The console and the admin API. With `admin.tls`, add the annotation that makes the controller
  # connect with HTTPS.
  console: { host: "", tlsSecret: "", annotations: {} }
  # MQTT at wss://HOST/mqtt. Raise the controller's idle timeout above the clients' keep-alive.
  websocket: { host: "", tlsSecret: "", annotations: {} }

# Streams, queues, sinks and sources, as the tables of the file that `quorate apply` takes; see
# docs/guides/connectors.md. Changes take effect without a restart, and never delete an object.
# In place of any string, { secretKeyRef: { name: NAME, key: KEY } } is read from that Secret on each
# install and upgrade. Tools that only render the chart cannot do that, and need `existingSecret`.
declarations:
  streams: []
  queues: []
  # Example: [{ name: archive, url: "https://example.com/", topics: ["plant/#"] }]
  sinks: []
  sources: []
  # Whether to apply changes that discard messages.
  discardMessages: false
  # Name of a Secret with the file under the key "declarations.toml". Replaces the values above.
  existingSecret: ""

# The admin API, health probes and metrics, on port 18083 of every pod.
admin:
  tls:
    # Name of a Secret of type kubernetes.io/tls. If set, the port serves HTTPS.
    existingSecret: ""

# Restricts incoming traffic, if the network plugin enforces NetworkPolicies. The transport port is
# open only to the pods of this release. Each `from` is a list of NetworkPolicy peers: the default
# is every pod in the namespace, and an empty list closes the ports.
networkPolicy:
  enabled: true
  # The target ports of the Service. For clients outside the Kubernetes cluster, add for
  # example { ipBlock: { cidr: 0.0.0.0/0 } }.
  mqtt:
    from:
      - podSelector: {}
  # The admin port. Add the namespace of Prometheus to scrape metrics from there.
  admin:
    from:
      - podSelector: {}
  # The ports behind the Ingresses. Required with either of them.
  # Example: [{ namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: traefik } } }]
  ingressController:
    from: []

# A ServiceMonitor that scrapes every pod. It requires the Prometheus operator. If Prometheus runs
# in another namespace, add it to `networkPolicy.admin.from`. See docs/guides/monitor.md.
serviceMonitor:
  enabled: false
  # The labels by which Prometheus selects ServiceMonitors. Example: { release: prometheus }
  labels: {}
  interval: 15s
  # How Prometheus verifies the certificate of `admin.tls`. Pods are scraped by IP address, so
  # `serverName` must be a name in the certificate; it defaults to RELEASE-admin.NAMESPACE.svc.
  # Example: { ca: { secret: { name: quorate-admin-tls, key: ca.crt } } }
  tlsConfig: {}
  # A Secret with a viewer's API key. Without it, the metrics omit tenants and their objects.
  # Example: { credentials: { name: quorate-metrics-key, key: key } }
  authorization: {}

# Spreads the pods over availability zones, and sets `node.zone`. See docs/guides/deploy.md.
zones:
  enabled: false
  # The label of the Kubernetes nodes that names their zone.
  topologyKey: topology.kubernetes.io/zone
  # Where a pod finds the value of that label:
  #   pod:  in its own `fieldPath`. Kubernetes 1.35 and later copy the default label there.
  #   node: an init container reads it from the Node, with a ClusterRole that can get nodes.
  #   auto: "pod" where Kubernetes copies the label, otherwise "node".
  source: auto
  fieldPath: metadata.labels['topology.kubernetes.io/zone']
  # The init container's image. It needs sh, curl, cat, grep and cut.
  image: docker.io/curlimages/curl:8.16.0

# A CronJob that sends encrypted backups to object storage. See docs/guides/backup.md.
backup:
  enabled: false
  schedule: "0 2 * * *"
  # The alarm backup_overdue is raised if no backup has succeeded for this long.
  maxAge: 26h
  # The age public keys to encrypt to. Required.
  recipients: []
  # An rclone path for this cluster alone, such as offsite:backups/production. Required.
  remote: ""
  # After each upload, backups older than this are deleted, except the newest two. Hours, days or
  # weeks, such as 36h, 30d or 8w. If empty, all are kept.
  keep: ""
  # Name of a Secret with the keys "api-key", which has the admin role, and "rclone.conf".
  existingSecret: quorate-backup
  # With `admin.tls`: a URL that matches the certificate, unless RELEASE-admin.NAMESPACE.svc does,
  # and the name of a Secret with the key "ca.crt", unless the CA is public.
  adminUrl: ""
  adminCaSecret: ""
  # An existing ServiceAccount for the pod, if rclone logs in with a cloud's workload identity.
  serviceAccountName: ""
  rcloneImage: docker.io/rclone/rclone:1.73.3
  # Limits the file in the pod's emptyDir. If empty, `cores.storage.size` is used.
  spoolSize: ""
  deadlineSeconds: 7200
  resources:
    requests: { cpu: 100m, memory: 128Mi }
    limits: { memory: 512Mi }

# Cores store the cluster state and replicate it with Raft.
cores:
  # 1, 3, 5 or 7. Before scaling down, see the Kubernetes section of docs/guides/discovery.md.
  count: 3
  # Number of cores required to form the cluster on first start. Must be more than half of `count`
  # and at most `count`. Leave it unchanged when scaling later.
  bootstrapExpect: 3
  storage:
    size: 10Gi
    # StorageClass name. If empty, the Kubernetes cluster's default is used.
    class: ""
  # Every core holds all persistent sessions and retained messages, so a memory limit that is too
  # low gets all cores OOM-killed together. See docs/guides/capacity.md for memory sizing.
  resources:
    requests: { cpu: 250m, memory: 256Mi }
    limits: { memory: 2Gi }
  # How long a core's preStop hook waits for the core that was restarted before it to catch up.
  catchUpTimeout: 4m
  # Must cover `catchUpTimeout`, or a longer drain in the combined layout, and 60 seconds.
  terminationGracePeriodSeconds: 300
  # Configuration for cores only. Overrides the top-level `settings`.
  settings: {}

# Replicants serve MQTT clients.
replicants:
  # Set it to null to leave the number to an autoscaler or to `kubectl scale`. Kubernetes then
  # starts from one pod, also in an existing release, unless one of those has already set it.
  count: 3
  resources:
    requests: { cpu: 250m, memory: 256Mi }
    limits: { memory: 2Gi }
  # Must cover `drain.delay`, a pod's clients divided by `drain.rate`, and 15 seconds to stop. The
  # defaults allow for 140,000 clients per pod. A pod stops as soon as it is drained.
  terminationGracePeriodSeconds: 300
  # Configuration for replicants only. Overrides the top-level `settings`.
  settings: {}

# Before a replicant stops, a preStop hook disconnects its clients gradually, so that they do not
# all reconnect to the other replicants at once. In the combined layout, a core drains first, and
# then waits for what is left of `cores.catchUpTimeout`.
drain:
  enabled: true
  # Clients disconnected per second, at most 100000.
  rate: 500
  # Time for load balancers to stop sending new connections, before the first disconnect.
  delay: 5s

# Configuration for all nodes, for example "mqtt.max_packet_size": "2MB". Overrides the keys that
# the chart sets.
settings: {}

# Labels and annotations of all objects and pods.
commonLabels: {}
commonAnnotations: {}

# These apply to all pods. Each can also be set under `cores`, `replicants` or `backup`, which adds
# to a list, and overrides a map key by key.
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
# Unless this has a `podAntiAffinity`, the cores prefer different hosts.
affinity: {}
# Each replaces the chart's own constraint with the same `topologyKey`. Without a `labelSelector`,
# it counts the pods of the same component.
topologySpreadConstraints: []

# Environment variables of the nodes; `cores` and `replicants` can add their own. A variable in
# `env` overrides `settings`, while those from `envFrom` override nothing that the chart sets.
# Example: [{ name: QUORATE_AUTH__JWT__SECRET, valueFrom: { secretKeyRef: { name: jwt, key: key } } }]
env: []
# Example: [{ secretRef: { name: quorate-environment } }]
envFrom: []

# On OpenShift, which assigns the IDs itself, set them to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  seccompProfile: { type: RuntimeDefault }

# Extra volumes (for a client CA, for example) and sidecar containers, added to all nodes.
volumes: []
volumeMounts: []
containers: []

# The Service through which MQTT clients connect.
service:
  type: ClusterIP
  annotations: {}
  # If empty, one port for each of the enabled `listeners`.
  # Example: [{ name: mqtts, port: 8883, nodePort: 30883, targetPort: mqtts }]
  ports: []
  # Further fields of its spec. Example: { externalTrafficPolicy: Local }
  spec: {}
