{{- define "quorate.readsZoneFromNode" -}}
{{- $zones := .Values.zones }}
{{- $isCopied := and (eq $zones.topologyKey "topology.kubernetes.io/zone") (semverCompare ">=1.35.0-0" .Capabilities.KubeVersion.Version) }}
{{- if and $zones.enabled (or (eq $zones.source "node") (and (eq $zones.source "auto") (not $isCopied))) }}true{{ end }}
{{- end }}

{{/* Writes the zone to a configuration file. Quorate's own image has no shell to do this. */}}
{{- define "quorate.zoneContainer" -}}
- name: zone
  image: {{ quote .Values.zones.image }}
  command:
    - /bin/sh
    - -ec
    - |
      node=$(curl --silent --show-error --fail --max-time 30 \
        --cacert /credentials/ca.crt --oauth2-bearer "$(cat /credentials/token)" \
        "https://kubernetes.default.svc/api/v1/nodes/$NODE_NAME?pretty=true")
      zone=$(printf '%s\n' "$node" | grep -F -m 1 "\"$ZONE_LABEL\": " | cut -d '"' -f 4)
      if [ -z "$zone" ]; then
        echo "the node $NODE_NAME has no label $ZONE_LABEL; add it, or set zones.topologyKey" >&2
        exit 1
      fi
      printf 'node.zone = "%s"\n' "$zone" > /zone/zone.toml
  env:
    - name: NODE_NAME
      valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
    - { name: ZONE_LABEL, value: {{ quote .Values.zones.topologyKey }} }
  resources:
    requests: { cpu: 10m, memory: 32Mi }
    limits: { memory: 64Mi }
  securityContext:
    allowPrivilegeEscalation: false
    readOnlyRootFilesystem: true
    capabilities: { drop: [ALL] }
  volumeMounts:
    - { name: zone, mountPath: /zone }
    - { name: zone-credentials, mountPath: /credentials, readOnly: true }
{{- end }}

{{/* Only the init container mounts the token, so a replicant still has no access to the API. */}}
{{- define "quorate.zoneVolumes" -}}
- name: zone
  emptyDir: {}
- name: zone-credentials
  projected:
    sources:
      - serviceAccountToken: { path: token, expirationSeconds: 600 }
      - configMap: { name: kube-root-ca.crt, items: [{ key: ca.crt, path: ca.crt }] }
{{- end }}
