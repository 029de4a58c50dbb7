# Adds TLS, authentication and access control to docker-compose.yml. Every command needs both files:
#   export COMPOSE_FILE=docker-compose.yml:deploy/compose.tls.yml
#   docker compose up -d --wait
#
# The first start creates certificates. `cli` acts as the user `admin`, who may do everything. docs/guides/deployment.md shows how
# clients outside of the containers authenticate. Metrics need TLS and the token /certificates/metrics.token.
#
# Each container has a volume of its own at /certificates, with no other private key than its own. Only the service
# `certificates` mounts the keys of the CAs.

x-with-certificates: &with-certificates
  depends_on:
    certificates: {condition: service_completed_successfully}

x-node-settings: &node-settings
  HIGHWATER_SECURITY_INSECURE: "false"
  HIGHWATER_SECURITY_CLUSTER_CA: /certificates/cluster-ca.pem
  HIGHWATER_NODE_METRICS_TLS: "true"
  HIGHWATER_NODE_METRICS_TOKEN_FILE: /certificates/metrics.token
  # The health checks read this. That of a broker needs no certificate of its own.
  HIGHWATER_TLS_CA: /certificates/cluster-ca.pem

x-broker-settings: &broker-settings
  <<: *node-settings
  HIGHWATER_SECURITY_CLIENT_CA: /certificates/clients-ca.pem
  HIGHWATER_SECURITY_PROTOCOLS: DEFAULT:SASL_SSL,HOST:SASL_SSL
  HIGHWATER_SECURITY_SUPER_USERS: User:admin

services:
  # Creates the certificates and the token for metrics at the first start. Later starts change nothing.
  certificates:
    image: ${HIGHWATER_IMAGE:-highwater:latest}
    pull_policy: ${HIGHWATER_PULL_POLICY:-never}
    # Runs the command, and then copies each container's files into its volume. The image has a shell, but no `cp`.
    entrypoint:
      - /bin/sh
      - -euc
      - |
        /highwater "$$@"
        show() { while IFS= read -r line; do printf '%s\n' "$$line"; done <"$$1"; }
        copy() { # file, umask
          [ -e "/data/$$1" ] || return 0
          # Running nodes read these files, so one that is up to date is not written again.
          [ -e "$$to/$$1" ] && [ "$$(show "/data/$$1")" = "$$(show "$$to/$$1")" ] && return
          (umask "$$2" && show "/data/$$1" >"$$to/$$1")
        }
        for to in /export/*; do
          [ -w "$$to" ] || continue # No volume is mounted there.
          name=$${to##*/}
          for file in cluster-ca.pem clients-ca.pem "$$name.pem"; do copy "$$file" 022; done
          copy metrics.token 027
          copy "$$name.key" 077
        done
      - certificates
    command: >-
      certificates --keep-existing --dir /data --days 3650 --user admin --metrics-token
      --controller 1@controller-1 --controller 2@controller-2 --controller 3@controller-3
      --broker 1@broker-1 --broker 2@broker-2 --broker 3@broker-3
    restart: "no"
    healthcheck: {disable: true}
    user: "65532:65532"
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    logging:
      driver: json-file
      options: {max-size: 10m, max-file: "3"}
    pids_limit: 512
    mem_limit: 128m
    cpus: 1.0
    volumes:
      - certificates:/data
      - controller-1-certificates:/export/controller-1
      - controller-2-certificates:/export/controller-2
      - controller-3-certificates:/export/controller-3
      - broker-1-certificates:/export/broker-1
      - broker-2-certificates:/export/broker-2
      - broker-3-certificates:/export/broker-3
      - cli-certificates:/export/user-admin
      - prometheus-certificates:/export/prometheus

  controller-1:
    <<: *with-certificates
    volumes: ["controller-1-certificates:/certificates:ro"]
    environment:
      <<: *node-settings
      HIGHWATER_SECURITY_CERTIFICATE: /certificates/controller-1.pem
      HIGHWATER_SECURITY_CERTIFICATE_KEY: /certificates/controller-1.key
      # The health check needs the certificate of a node.
      HIGHWATER_TLS_CERTIFICATE: /certificates/controller-1.pem
      HIGHWATER_TLS_KEY: /certificates/controller-1.key
  controller-2:
    <<: *with-certificates
    volumes: ["controller-2-certificates:/certificates:ro"]
    environment:
      <<: *node-settings
      HIGHWATER_SECURITY_CERTIFICATE: /certificates/controller-2.pem
      HIGHWATER_SECURITY_CERTIFICATE_KEY: /certificates/controller-2.key
      HIGHWATER_TLS_CERTIFICATE: /certificates/controller-2.pem
      HIGHWATER_TLS_KEY: /certificates/controller-2.key
  controller-3:
    <<: *with-certificates
    volumes: ["controller-3-certificates:/certificates:ro"]
    environment:
      <<: *node-settings
      HIGHWATER_SECURITY_CERTIFICATE: /certificates/controller-3.pem
      HIGHWATER_SECURITY_CERTIFICATE_KEY: /certificates/controller-3.key
      HIGHWATER_TLS_CERTIFICATE: /certificates/controller-3.pem
      HIGHWATER_TLS_KEY: /certificates/controller-3.key

  broker-1:
    <<: *with-certificates
    volumes: ["broker-1-certificates:/certificates:ro"]
    environment:
      <<: *broker-settings
      HIGHWATER_SECURITY_CERTIFICATE: /certificates/broker-1.pem
      HIGHWATER_SECURITY_CERTIFICATE_KEY: /certificates/broker-1.key
  broker-2:
    <<: *with-certificates
    volumes: ["broker-2-certificates:/certificates:ro"]
    environment:
      <<: *broker-settings
      HIGHWATER_SECURITY_CERTIFICATE: /certificates/broker-2.pem
      HIGHWATER_SECURITY_CERTIFICATE_KEY: /certificates/broker-2.key
  broker-3:
    <<: *with-certificates
    volumes: ["broker-3-certificates:/certificates:ro"]
    environment:
      <<: *broker-settings
      HIGHWATER_SECURITY_CERTIFICATE: /certificates/broker-3.pem
      HIGHWATER_SECURITY_CERTIFICATE_KEY: /certificates/broker-3.key

  cli:
    volumes: ["cli-certificates:/certificates:ro"]
    environment:
      HIGHWATER_TLS_CA: /certificates/cluster-ca.pem
      HIGHWATER_TLS_CERTIFICATE: /certificates/user-admin.pem
      HIGHWATER_TLS_KEY: /certificates/user-admin.key

  prometheus:
    <<: *with-certificates
    volumes: ["prometheus-certificates:/certificates:ro"]
    command: ["--config.file=/etc/prometheus/prometheus.tls.yml", "--storage.tsdb.path=/prometheus", "--storage.tsdb.retention.time=7d"]
    # The group of the nodes can read the token for metrics.
    group_add: ["65532"]

volumes:
  certificates:
  controller-1-certificates:
  controller-2-certificates:
  controller-3-certificates:
  broker-1-certificates:
  broker-2-certificates:
  broker-3-certificates:
  cli-certificates:
  prometheus-certificates:
