# Three servers, metawatch, Prometheus and Alertmanager, to try everything at once. Load the image of a release first:
#   docker load --input metawatch-*-"$(uname -m)"-*.image.tar.gz
# `metawatch example NAME` prints every file that is mounted below. Then, in this folder:
#   METAWATCH_PASSWORD=secret docker compose up        (or podman compose; the password must begin with a letter)
# Open http://127.0.0.1:7778/ for the status page, port 9090 for Prometheus and port 9093 for Alertmanager. Then kill a
# server in another terminal, and watch what happens: `metawatch forward` posts the alert to Alertmanager within seconds,
# and the service `pager` prints the page. Prometheus pages when metawatch itself is gone. Every command needs the password.
#   METAWATCH_PASSWORD=secret docker compose kill n3
name: metawatch

x-metawatch: &metawatch
  image: metawatch:0.7.0
  # A public registry may have a stranger's image under this name.
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-nats: &nats
  image: docker.io/library/nats:2.14-alpine
  command: [--config, /etc/nats/nats.conf]
  restart: unless-stopped
  volumes: [./nats.conf:/etc/nats/nats.conf:ro]

services:
  n1:
    <<: *nats
    environment: { SERVER_NAME: n1, METAWATCH_PASSWORD: "${METAWATCH_PASSWORD}" }
    ports: ["127.0.0.1:4222:4222"]
  n2:
    <<: *nats
    environment: { SERVER_NAME: n2, METAWATCH_PASSWORD: "${METAWATCH_PASSWORD}" }
  n3:
    <<: *nats
    environment: { SERVER_NAME: n3, METAWATCH_PASSWORD: "${METAWATCH_PASSWORD}" }

  metawatch:
    <<: *metawatch
    environment:
      METAWATCH_SERVER: nats://n1:4222,nats://n2:4222,nats://n3:4222
      METAWATCH_USER: metawatch
      METAWATCH_PASSWORD: ${METAWATCH_PASSWORD:?set a password for metawatch}
      # A server that announces its stop is only a warning for this long.
      METAWATCH_PLANNED_GRACE: 5m
      METAWATCH_LISTEN: 0.0.0.0:7778
      # Without a state file or other watchers, a name that metawatch makes up changes with the servers, and whoever
      # receives its heartbeats misses the old one.
      METAWATCH_SYSTEM: demo
    ports: ["127.0.0.1:7778:7778"]

  forward: &forward
    <<: *metawatch
    command: [forward, --alertmanager, "http://alertmanager:9093"]
    environment:
      METAWATCH_SERVER: nats://n1:4222,nats://n2:4222,nats://n3:4222
      METAWATCH_USER: metawatch
      METAWATCH_PASSWORD: ${METAWATCH_PASSWORD:?set a password for metawatch}
      METAWATCH_FORWARD_STATE: none

  # Either forwarder may fail. Together they page once.
  forward2: *forward

  prometheus:
    image: docker.io/prom/prometheus:v3.5.0
    command: [--config.file=/etc/prometheus/prometheus.yml]
    restart: unless-stopped
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../metawatch.rules.yml:/etc/prometheus/metawatch.rules.yml:ro
    ports: ["127.0.0.1:9090:9090"]

  alertmanager:
    image: docker.io/prom/alertmanager:v0.28.1
    # A single Alertmanager needs no port for its cluster.
    command: [--config.file=/etc/alertmanager/alertmanager.yml, --cluster.listen-address=]
    restart: unless-stopped
    volumes: [../alertmanager.yml:/etc/alertmanager/alertmanager.yml:ro]
    ports: ["127.0.0.1:9093:9093"]

  # Prints each page. It shares the network of Alertmanager, whose example route posts to 127.0.0.1:5001.
  pager:
    image: docker.io/library/busybox:1.37
    network_mode: service:alertmanager
    init: true
    restart: unless-stopped
    command:
      - sh
      - -c
      - |
        while true; do
          nc -l -p 5001 -e sh -c 'timeout 1 cat >/tmp/page; printf "HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n"'
          tail -n 1 /tmp/page
        done
