# Runs a Quorate cluster on one Docker host: three cores, which store the cluster state, and two
# replicants, which serve MQTT clients. The cookie is the shared secret that admits nodes.
# Run from the repository root:
#
#   openssl rand -hex 32 > deploy/docker/cookie
#   docker build -f deploy/docker/Dockerfile -t quorate .
#   docker compose -f deploy/docker/compose.yaml up
#
# MQTT clients connect to host ports 1883 and 1884. See docs/guides/deploy.md.
name: quorate

x-node: &node
  image: quorate
  restart: unless-stopped
  stop_grace_period: 30s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  secrets: [cookie]
  healthcheck:
    test: ["CMD", "/usr/local/bin/quorate", "node", "health"]
    interval: 10s
    timeout: 5s
    start_period: 60s

x-environment: &environment
  QUORATE_NODE__COOKIE: file:///run/secrets/cookie
  QUORATE_CLUSTER__DISCOVERY_STRATEGY: static
  QUORATE_CLUSTER__STATIC__SEEDS: core1@core1,core2@core2,core3@core3

x-core: &core
  QUORATE_NODE__ROLES: core
  QUORATE_CLUSTER__BOOTSTRAP_EXPECT: "3"

x-replicant: &replicant
  QUORATE_NODE__ROLES: replicant

services:
  core1:
    <<: *node
    volumes: [core1:/var/lib/quorate]
    environment:
      <<: [*environment, *core]
      QUORATE_NODE__NAME: core1@core1
  core2:
    <<: *node
    volumes: [core2:/var/lib/quorate]
    environment:
      <<: [*environment, *core]
      QUORATE_NODE__NAME: core2@core2
  core3:
    <<: *node
    volumes: [core3:/var/lib/quorate]
    environment:
      <<: [*environment, *core]
      QUORATE_NODE__NAME: core3@core3
  replicant1:
    <<: *node
    volumes: [replicant1:/var/lib/quorate]
    ports: ["1883:1883"]
    environment:
      <<: [*environment, *replicant]
      QUORATE_NODE__NAME: replicant1@replicant1
  replicant2:
    <<: *node
    volumes: [replicant2:/var/lib/quorate]
    ports: ["1884:1883"]
    environment:
      <<: [*environment, *replicant]
      QUORATE_NODE__NAME: replicant2@replicant2

volumes:
  core1:
  core2:
  core3:
  replicant1:
  replicant2:

secrets:
  cookie:
    file: ./cookie
