# Denies all incoming traffic except the following. The kubelet's probes are always allowed.
#
# Must match the output of deploy/helm/quorate with default values; .ci/full verifies this.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: quorate
  policyTypes: [Ingress]
  ingress:
    - ports:
        - { port: 4370, protocol: UDP }
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
              app.kubernetes.io/instance: quorate
    - ports:
        - { port: mqtt, protocol: TCP }
      from:
        - podSelector: {}
    - ports:
        - { port: admin, protocol: TCP }
      from:
        - podSelector: {}
