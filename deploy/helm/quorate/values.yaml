# Default values of the Quorate chart. They render the manifests in deploy/kubernetes, plus a Secret
# for the cookie. See docs/guides/deploy.md.

image:
  repository: quorate
  tag: latest
  pullPolicy: IfNotPresent
  # Example: [{ name: registry-credentials }]
  pullSecrets: []

# DNS domain of the Kubernetes cluster: the part of a service name after "svc.".
clusterDomain: cluster.local

# The shared secret that admits nodes to the cluster.
cookie:
  # Name of a Secret with the key "cookie". If empty, the chart generates one on first install.
  # Set this with tools that only render the chart, such as Argo CD: they would otherwise generate
  # a new cookie on every render.
  existingSecret: ""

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
  # low gets all cores OOM-killed together. See docs/guides/deploy.md for memory sizing.
  resources:
    requests: { cpu: 250m, memory: 256Mi }
    limits: { memory: 2Gi }
  # Configuration for cores only. Overrides the top-level `settings`.
  settings: {}

# Replicants serve MQTT clients.
replicants:
  count: 3
  resources:
    requests: { cpu: 250m, memory: 256Mi }
    limits: { memory: 2Gi }
  # Configuration for replicants only. Overrides the top-level `settings`.
  settings: {}

# Configuration for all nodes, for example "mqtt.max_packet_size": "2MB". Overrides the keys that
# the chart sets.
settings: {}

# Extra volumes (for TLS certificates, for example) and sidecar containers, added to all pods.
# Metrics are served only on 127.0.0.1:18083/metrics, so scraping them requires a sidecar.
volumes: []
volumeMounts: []
containers: []

# The Service through which MQTT clients reach the replicants.
service:
  type: ClusterIP
  annotations: {}
  # One entry per MQTT listener configured in `settings`.
  ports:
    - { name: mqtt, port: 1883, protocol: TCP, targetPort: mqtt }
