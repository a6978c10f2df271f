# Runs a Quorate cluster on one Docker host: three cores, which store the cluster state, and two
# replicants, which serve MQTT clients. The cookie admits cores, and the replicant secret admits
# replicants. Run from the repository root:
#
#   chmod 700 deploy/docker
#   openssl rand -hex 32 > deploy/docker/cookie
#   openssl rand -hex 32 > deploy/docker/replicant-secret
#   docker build -f deploy/docker/Dockerfile -t quorate .
#   docker compose -f deploy/docker/compose.yaml up -d
#   docker compose -f deploy/docker/compose.yaml exec -T core1 \
#     quorate user add alice --password-stdin < PASSWORD_FILE
#
# MQTT clients connect to host ports 1883 and 1884, and must log in. No other port is published.
# See docs/guides/deploy.md.
name: quorate

x-node: &node
  image: quorate
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    test: ["CMD", "/usr/local/bin/quorate", "node", "health"]
    interval: 10s
    timeout: 5s
    start_period: 60s

x-environment: &environment
  QUORATE_NODE__REPLICANT_SECRET: file:///run/secrets/replicant-secret
  QUORATE_CLUSTER__DISCOVERY_STRATEGY: static
  QUORATE_CLUSTER__STATIC__SEEDS: core1@core1,core2@core2,core3@core3

x-core: &core
  QUORATE_NODE__ROLES: core
  QUORATE_NODE__COOKIE: file:///run/secrets/cookie
  QUORATE_CLUSTER__BOOTSTRAP_EXPECT: "3"

x-replicant: &replicant
  QUORATE_NODE__ROLES: replicant
  QUORATE_AUTH__ALLOW_ANONYMOUS: "false"

services:
  core1:
    <<: *node
    secrets: [cookie, replicant-secret]
    volumes: [core1:/var/lib/quorate]
    environment:
      <<: [*environment, *core]
      QUORATE_NODE__NAME: core1@core1
  core2:
    <<: *node
    secrets: [cookie, replicant-secret]
    volumes: [core2:/var/lib/quorate]
    environment:
      <<: [*environment, *core]
      QUORATE_NODE__NAME: core2@core2
  core3:
    <<: *node
    secrets: [cookie, replicant-secret]
    volumes: [core3:/var/lib/quorate]
    environment:
      <<: [*environment, *core]
      QUORATE_NODE__NAME: core3@core3
  replicant1:
    <<: *node
    secrets: [replicant-secret]
    volumes: [replicant1:/var/lib/quorate]
    ports: ["1883:1883"]
    environment:
      <<: [*environment, *replicant]
      QUORATE_NODE__NAME: replicant1@replicant1
  replicant2:
    <<: *node
    secrets: [replicant-secret]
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
  replicant-secret:
    file: ./replicant-secret
