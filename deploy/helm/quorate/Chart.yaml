apiVersion: v2
name: quorate
description: A clustered MQTT broker with Raft-based core nodes and stateless replicant nodes
type: application
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.25.0-0"
