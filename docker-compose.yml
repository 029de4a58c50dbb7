# A cluster of 3 controllers and 3 brokers on one machine, with either generation of Compose (docker compose, docker-compose).
#   docker compose up -d --wait                      # first; builds the image from source, if that has changed
#   docker compose run --rm cli topic create orders --partitions 6
#   docker compose run --rm -T cli produce orders < lines.txt
#   docker compose --profile observability up -d     # with Prometheus at 127.0.0.1:9090 and Grafana at 127.0.0.1:3000
#   HIGHWATER_TIER_BUCKET=s3://highwater docker compose --profile tiered up -d     # with an S3 server for tiered storage
#   HIGHWATER_IMAGE=NAME HIGHWATER_PULL_POLICY=if_not_present docker compose up -d # with an existing image
#   docker compose down                              # data stays, in one volume for each node; `down -v` deletes it
#
# The build is hardly optimized (profile `quick`), and takes a third of the time of a release build. Its brokers need two
# to three times the CPU, and their latency is about four times as high. For production, put HIGHWATER_PROFILE=release
# into the file .env.
#
# The cluster has no TLS and no authentication. deploy/compose.tls.yml adds both: see docs/guides/deployment.md.
#
# Who reaches it how (Kafka clients and gRPC clients alike):
#   this machine     127.0.0.1:9092, 127.0.0.1:9093, 127.0.0.1:9094. HIGHWATER_PORT_1 and so on are other ports.
#   in the network   broker-1:9092, broker-2:9092, broker-3:9092, as `cli` does. Join it as an external network (`docker network ls`
#                    shows its name, the project's with _default).
#   other machines   not at all.
# Each broker serves the console: http://127.0.0.1:8092, 8093 and 8094. CONSOLE_PORT_1 and so on are other ports.
# Metrics are at port 9644 of each node, in the network only.

# Every container has no root, no privileges, nothing writable but /tmp and its volume, bounded logs.
x-contained: &contained
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: ["/tmp:size=64m,mode=1777"]
  pids_limit: 512
  logging:
    driver: json-file
    options: {max-size: 10m, max-file: "3"}

x-node: &node
  <<: *contained
  image: ${HIGHWATER_IMAGE:-highwater:latest}
  # controller-1 builds the image for all services.
  pull_policy: ${HIGHWATER_PULL_POLICY:-never}
  command: ["server"]
  user: "65532:65532"
  # Leadership moves away and data is flushed first; a node gives up on that after 60 s by itself.
  stop_grace_period: 75s

x-controller: &controller
  <<: *node
  mem_limit: 512m
  cpus: ${HIGHWATER_CONTROLLER_CPUS:-1.0}
  healthcheck:
    test: ["CMD", "/highwater", "health", "127.0.0.1:9093"]
    interval: 2s
    timeout: 4s
    retries: 15
    start_period: 60s

x-broker: &broker
  <<: *node
  mem_limit: 2g
  cpus: ${HIGHWATER_BROKER_CPUS:-1.0}
  # So brokers are stopped before controllers, which they need to hand over their leadership.
  depends_on:
    controller-1: {condition: service_started}
    controller-2: {condition: service_started}
    controller-3: {condition: service_started}
  # Serves once it has recovered its logs and is registered; recovering much after a power loss takes its time.
  healthcheck:
    test: ["CMD", "/highwater", "health", "127.0.0.1:9092"]
    interval: 2s
    timeout: 4s
    retries: 15
    start_period: 300s

x-controller-settings: &controller-settings
  HIGHWATER_NODE_ROLES: controller
  HIGHWATER_NODE_METRICS_LISTEN: 0.0.0.0:9644
  HIGHWATER_SECURITY_INSECURE: "true"
  HIGHWATER_CONTROLLER_LISTEN: 0.0.0.0:9093
  HIGHWATER_CONTROLLER_VOTERS: 1@controller-1:9093,2@controller-2:9093,3@controller-3:9093

x-broker-settings: &broker-settings
  HIGHWATER_NODE_ROLES: broker
  HIGHWATER_NODE_CONSOLE_LISTEN: 0.0.0.0:8092
  HIGHWATER_NODE_METRICS_LISTEN: 0.0.0.0:9644
  HIGHWATER_SECURITY_INSECURE: "true"
  HIGHWATER_BROKER_LISTEN: 0.0.0.0:9092
  HIGHWATER_KAFKA_LISTENERS: HOST://0.0.0.0:19092
  HIGHWATER_BROKER_CONTROLLERS: controller-1:9093,controller-2:9093,controller-3:9093
  # Without a bucket, the other three have no effect.
  HIGHWATER_TIER_BUCKET: ${HIGHWATER_TIER_BUCKET:-}
  HIGHWATER_TIER_ENDPOINT: ${HIGHWATER_TIER_ENDPOINT:-http://s3:9000}
  AWS_ACCESS_KEY_ID: &s3-user ${S3_USER:-highwater}
  AWS_SECRET_ACCESS_KEY: &s3-password ${S3_PASSWORD:-only-for-trials}

services:
  controller-1:
    <<: *controller
    # Every `up` builds, so that it never runs an outdated image. Only what has changed is compiled.
    pull_policy: ${HIGHWATER_PULL_POLICY:-build}
    build:
      context: .
      dockerfile: deploy/Dockerfile
      args:
        PROFILE: ${HIGHWATER_PROFILE:-quick}
        HIGHWATER_IMAGE: ${HIGHWATER_IMAGE:-}
    environment:
      <<: *controller-settings
      HIGHWATER_CONTROLLER_ID: 1
      HIGHWATER_CONTROLLER_ADVERTISED: controller-1:9093
    volumes: ["controller-1:/data"]
  controller-2:
    <<: *controller
    environment:
      <<: *controller-settings
      HIGHWATER_CONTROLLER_ID: 2
      HIGHWATER_CONTROLLER_ADVERTISED: controller-2:9093
    volumes: ["controller-2:/data"]
  controller-3:
    <<: *controller
    environment:
      <<: *controller-settings
      HIGHWATER_CONTROLLER_ID: 3
      HIGHWATER_CONTROLLER_ADVERTISED: controller-3:9093
    volumes: ["controller-3:/data"]

  broker-1:
    <<: *broker
    environment:
      <<: *broker-settings
      HIGHWATER_BROKER_ID: 1
      HIGHWATER_BROKER_ADVERTISED: broker-1:9092
      HIGHWATER_KAFKA_ADVERTISED_LISTENERS: HOST://127.0.0.1:${HIGHWATER_PORT_1:-9092}
    volumes: ["broker-1:/data"]
    ports: ["127.0.0.1:${HIGHWATER_PORT_1:-9092}:19092", "127.0.0.1:${CONSOLE_PORT_1:-8092}:8092"]
  broker-2:
    <<: *broker
    environment:
      <<: *broker-settings
      HIGHWATER_BROKER_ID: 2
      HIGHWATER_BROKER_ADVERTISED: broker-2:9092
      HIGHWATER_KAFKA_ADVERTISED_LISTENERS: HOST://127.0.0.1:${HIGHWATER_PORT_2:-9093}
    volumes: ["broker-2:/data"]
    ports: ["127.0.0.1:${HIGHWATER_PORT_2:-9093}:19092", "127.0.0.1:${CONSOLE_PORT_2:-8093}:8092"]
  broker-3:
    <<: *broker
    environment:
      <<: *broker-settings
      HIGHWATER_BROKER_ID: 3
      HIGHWATER_BROKER_ADVERTISED: broker-3:9092
      HIGHWATER_KAFKA_ADVERTISED_LISTENERS: HOST://127.0.0.1:${HIGHWATER_PORT_3:-9094}
    volumes: ["broker-3:/data"]
    ports: ["127.0.0.1:${HIGHWATER_PORT_3:-9094}:19092", "127.0.0.1:${CONSOLE_PORT_3:-8094}:8092"]

  # Not started by `up`: docker compose run --rm cli topic list
  cli:
    <<: *node
    profiles: [cli]
    command: ["--help"]
    restart: "no"
    mem_limit: 512m
    cpus: 1.0
    environment: {HIGHWATER_BOOTSTRAP: "broker-1:9092,broker-2:9092,broker-3:9092"}
    healthcheck: {disable: true}

  # With --profile tiered: MinIO with the bucket `highwater`. It is for trials, has no TLS, and is in the network only.
  s3:
    <<: *contained
    image: ${MINIO_IMAGE:-quay.io/minio/minio:RELEASE.2025-01-20T14-49-07Z}
    profiles: [tiered]
    entrypoint: ["sh", "-c", "mkdir -p /var/tmp/s3/highwater && exec minio server /var/tmp/s3"]
    user: "65534:65534"
    stop_grace_period: 30s
    mem_limit: 1g
    cpus: 1.0
    healthcheck:
      test: ["CMD", "mc", "ready", "local"]
      interval: 5s
      timeout: 4s
      retries: 12
      start_period: 60s
    environment: {HOME: /tmp, MINIO_ROOT_USER: *s3-user, MINIO_ROOT_PASSWORD: *s3-password, MINIO_BROWSER: "off", MINIO_UPDATE: "off"}
    # A new volume gets the permissions of its directory in the image, and every user may write to this one.
    volumes: ["s3:/var/tmp"]

  # With --profile observability. Their ports are open to this machine only.
  prometheus:
    <<: *contained
    image: ${PROMETHEUS_IMAGE:-prom/prometheus:v3.5.0}
    profiles: [observability]
    command: ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus", "--storage.tsdb.retention.time=7d"]
    user: "65534:65534"
    stop_grace_period: 30s
    mem_limit: 512m
    cpus: 1.0
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:9090/-/ready"]
      interval: 5s
      timeout: 4s
      retries: 12
      start_period: 60s
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    volumes: ["./deploy/prometheus:/etc/prometheus:ro", "prometheus:/prometheus"]
  grafana:
    <<: *contained
    image: ${GRAFANA_IMAGE:-grafana/grafana:12.1.0}
    profiles: [observability]
    user: "472:0"
    stop_grace_period: 30s
    mem_limit: 512m
    cpus: 1.0
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:3000/api/health"]
      interval: 5s
      timeout: 4s
      retries: 12
      start_period: 60s
    ports: ["127.0.0.1:${GRAFANA_PORT:-3000}:3000"]
    # Anybody on this machine may look; changes need the administrator.
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_SECURITY_ADMIN_PASSWORD: ${GRAFANA_ADMIN_PASSWORD:-admin}
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/highwater.json
    volumes:
      - ./deploy/grafana/provisioning:/etc/grafana/provisioning:ro
      - ./deploy/grafana/dashboards:/etc/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    depends_on: [prometheus]

volumes:
  s3:
  prometheus:
  grafana:
  controller-1:
  controller-2:
  controller-3:
  broker-1:
  broker-2:
  broker-3:
