# A trial setup: three nodes, Prometheus and Grafana on one machine. From the repository root:
#   docker compose -f config/compose/compose.yaml up --build
# Authentication is disabled, so all ports are published on 127.0.0.1 only.

name: dynamo

x-node: &node
  build:
    context: ../..
    dockerfile: config/Containerfile
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 65536
  # The image's own health check ignores the quorum, or Docker Swarm could never start a cluster.
  healthcheck:
    test:
      - CMD
      - python3
      - -c
      - from urllib.request import urlopen; urlopen("http://127.0.0.1:8098/ready?quorum=http")
  restart: on-failure
  stop_grace_period: 30s

x-settings: &settings
  DYNAMO_CLUSTER_NAME: compose
  # Only this project's containers and this machine can connect. Remove this line, and secure the
  # cluster, before you publish a port on another address.
  DYNAMO_ALLOW_OPEN_ACCESS: "true"
  # The names that other containers may use. Web pages cannot reach the nodes under other names.
  DYNAMO_HTTP_NAMES: n1,n2,n3,host.docker.internal
  DYNAMO_SEEDS: n1@n1:9098,n2@n2:9098,n3@n3:9098

services:
  n1:
    <<: *node
    environment: {<<: *settings, DYNAMO_NODE_ID: n1, DYNAMO_ADVERTISE_HOST: n1}
    ports: ["127.0.0.1:8098:8098", "127.0.0.1:10098:6379"]
    volumes: ["n1:/var/lib/dynamo"]

  n2:
    <<: *node
    environment: {<<: *settings, DYNAMO_NODE_ID: n2, DYNAMO_ADVERTISE_HOST: n2}
    ports: ["127.0.0.1:8099:8098", "127.0.0.1:10099:6379"]
    volumes: ["n2:/var/lib/dynamo"]

  n3:
    <<: *node
    environment: {<<: *settings, DYNAMO_NODE_ID: n3, DYNAMO_ADVERTISE_HOST: n3}
    ports: ["127.0.0.1:8100:8098", "127.0.0.1:10100:6379"]
    volumes: ["n3:/var/lib/dynamo"]

  prometheus:
    image: prom/prometheus:v3.5.0
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../alerts.yml:/etc/prometheus/alerts.yml:ro

  grafana:
    image: grafana/grafana:12.1.0
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/dynamo/dashboard.json
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./datasource.yml:/etc/grafana/provisioning/datasources/prometheus.yml:ro
      - ../dashboard.json:/etc/dynamo/dashboard.json:ro

volumes:
  n1:
  n2:
  n3:
