# A small cluster: three pods that are both core and replicant, one in each zone. Clients connect
# with TLS only. Create the Secret mqtt-tls first, or have cert-manager do so.
layout: combined
zones:
  enabled: true

listeners:
  tcp: { enabled: false }
  tls: { enabled: true }
tls:
  existingSecret: mqtt-tls

service:
  type: LoadBalancer
networkPolicy:
  mqtt:
    from: [{ ipBlock: { cidr: 0.0.0.0/0 } }]
