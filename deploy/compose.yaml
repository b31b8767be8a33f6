# A three-node cluster for development on one machine:
#
#   docker compose -f deploy/compose.yaml up --build --wait
#   docker compose -f deploy/compose.yaml exec n1 kvctl --endpoint n1:7800 cluster status
#
# The nodes do not use TLS, so they publish no ports.
# Run your application as another service of this project, with the endpoint n1:7800.
# Port 7805 serves only metrics and health checks, so publishing it exposes no data.
name: cambium

x-environment: &environment
  CAMBIUM_JOIN: n1:7800,n2:7800,n3:7800
  CAMBIUM_BOOTSTRAP_EXPECT: "3"
  CAMBIUM_INSECURE: "true"

x-node: &node
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  restart: unless-stopped
  stop_grace_period: 30s
  mem_limit: 1g
  healthcheck:
    test: [CMD, kvctl, --endpoint, "127.0.0.1:7800", cluster, ring]
    interval: 5s
    start_period: 1m

services:
  n1:
    <<: *node
    environment:
      <<: *environment
      CAMBIUM_NAME: n1
      CAMBIUM_ADVERTISE: n1:7800
    volumes: ["n1:/var/lib/cambium"]
  n2:
    <<: *node
    environment:
      <<: *environment
      CAMBIUM_NAME: n2
      CAMBIUM_ADVERTISE: n2:7800
    volumes: ["n2:/var/lib/cambium"]
  n3:
    <<: *node
    environment:
      <<: *environment
      CAMBIUM_NAME: n3
      CAMBIUM_ADVERTISE: n3:7800
    volumes: ["n3:/var/lib/cambium"]

volumes:
  n1:
  n2:
  n3:
