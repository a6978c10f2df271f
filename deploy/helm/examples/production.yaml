# Cores and replicants on a node pool of their own, with TLS from cert-manager, a console, backups
# and a sink. Create the Secrets jwt, archive and quorate-backup first.
commonLabels: { team: devices }
priorityClassName: messaging
nodeSelector: { pool: messaging }
tolerations:
  - { key: pool, operator: Equal, value: messaging, effect: NoSchedule }
zones:
  enabled: true

cores:
  nodeSelector: { disk: ssd }
  podAnnotations: { cluster-autoscaler.kubernetes.io/safe-to-evict: "false" }
  topologySpreadConstraints:
    - { maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule }
replicants:
  env:
    - name: QUORATE_AUTH__JWT__SECRET
      valueFrom: { secretKeyRef: { name: jwt, key: secret } }

listeners:
  tcp: { enabled: false }
  tls: { enabled: true }
tls:
  certificate:
    dnsNames: [mqtt.example.com]
    issuerRef: { kind: ClusterIssuer, name: letsencrypt }
service:
  type: LoadBalancer
  # Keeps the clients' addresses, which the limits and the audit log use.
  spec: { externalTrafficPolicy: Local }

ingress:
  className: traefik
  console:
    host: console.example.com
    tlsSecret: console-tls
    annotations: { cert-manager.io/cluster-issuer: letsencrypt }
  websocket:
    host: ws.example.com
    tlsSecret: ws-tls
    annotations: { cert-manager.io/cluster-issuer: letsencrypt }
networkPolicy:
  mqtt:
    from: [{ ipBlock: { cidr: 0.0.0.0/0 } }]
  ingressController:
    from: [{ namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: traefik } } }]

declarations:
  sinks:
    - name: archive
      url: https://archive.example.com/mqtt
      topics: ["plant/#"]
      options:
        batch_size: 500
        header: [{ secretKeyRef: { name: archive, key: authorization-header } }]

backup:
  enabled: true
  recipients: [age1yourpublickey]
  remote: offsite:backups/production
  keep: 30d
