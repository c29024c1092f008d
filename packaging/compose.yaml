# A cluster of three nodes on one machine. docs/containers.md explains how to build the image and create the secrets.
#
#   docker compose --file packaging/compose.yaml up --detach

name: larder

x-node: &node
  image: larder
  pull_policy: never
  environment:
    LARDER_CLUSTER_PEERS: larder-1:7379,larder-2:7379,larder-3:7379
    LARDER_CLUSTER_SECRET_FILE: /run/secrets/cluster-secret
    LARDER_REQUIREPASS_FILE: /run/secrets/password
  secrets: [cluster-secret, password]
  read_only: true
  cap_drop: [ALL]
  restart: unless-stopped
  # A node that stops transfers the leadership and writes a checkpoint.
  stop_grace_period: 1m

services:
  larder-1:
    <<: *node
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:8080:8080"]
    volumes: ["data-1:/data"]
  larder-2:
    <<: *node
    ports: ["127.0.0.1:6380:6379", "127.0.0.1:8081:8080"]
    volumes: ["data-2:/data"]
  larder-3:
    <<: *node
    ports: ["127.0.0.1:6381:6379", "127.0.0.1:8082:8080"]
    volumes: ["data-3:/data"]

volumes:
  data-1:
  data-2:
  data-3:

secrets:
  cluster-secret:
    file: secrets/cluster-secret
  password:
    file: secrets/password
