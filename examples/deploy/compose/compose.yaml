# A demo with three NATS servers, metawatch, Prometheus and Alertmanager. First load the image of a release:
#   docker load --input metawatch-*-"$(uname -m)"-*.image.tar.gz
# `metawatch example NAME` prints every file that is mounted below. Then, in this directory, run:
#   METAWATCH_PASSWORD=secret docker compose up        (or podman compose; the password must begin with a letter)
# The status page is at http://127.0.0.1:7778/, Prometheus on port 9090 and Alertmanager on port 9093. If you kill a
# server in another terminal, `metawatch forward` sends the alert to Alertmanager within seconds, and the `pager` service
# prints the notification. Prometheus alerts if the watcher stops. Every Compose command needs the password:
#   METAWATCH_PASSWORD=secret docker compose kill n3
name: metawatch

x-metawatch: &metawatch
  image: metawatch:2.1.0
  # Use only the local image, because a public registry may have someone else's under this name.
  pull_policy: never
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-nats: &nats
  image: docker.io/library/nats:2.15-alpine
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
      # After a server announces its shutdown, its alert remains a warning for this long.
      METAWATCH_PLANNED_GRACE: 5m
      METAWATCH_LISTEN: 0.0.0.0:7778
      # Requests to the published port come from outside the container, so the status page must accept other hosts.
      METAWATCH_LISTEN_HOST: localhost
      # The name of this NATS system in notifications.
      METAWATCH_SYSTEM: demo
    ports: ["127.0.0.1:7778:7778"]
    # Keeps the open incidents and the list of streams, so that you are paged if the streams are lost while it is down.
    volumes: [state:/state]

  forward: &forward
    <<: *metawatch
    command: [forward, --alertmanager, "http://alertmanager:9093"]
    environment:
      METAWATCH_SERVER: nats://n1:4222,nats://n2:4222,nats://n3:4222
      METAWATCH_USER: metawatch
      METAWATCH_PASSWORD: ${METAWATCH_PASSWORD:?set a password for metawatch}
      METAWATCH_FORWARD_STATE: none

  # Two forwarders for redundancy. Together they page once.
  forward2: *forward

  prometheus:
    image: docker.io/prom/prometheus:v3.17.0
    command: [--config.file=/etc/prometheus/prometheus.yml]
    restart: unless-stopped
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../metawatch.rules.yml:/etc/prometheus/metawatch.rules.yml:ro
    ports: ["127.0.0.1:9090:9090"]

  alertmanager:
    image: docker.io/prom/alertmanager:v0.35.1
    # A single Alertmanager doesn't need a cluster port.
    command: [--config.file=/etc/alertmanager/alertmanager.yml, --cluster.listen-address=]
    restart: unless-stopped
    volumes: [../alertmanager.yml:/etc/alertmanager/alertmanager.yml:ro]
    ports: ["127.0.0.1:9093:9093"]

  # Prints each notification. It shares the network of Alertmanager, whose example route posts to 127.0.0.1:5001.
  pager:
    image: docker.io/library/busybox:1.38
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

volumes:
  state: {}
