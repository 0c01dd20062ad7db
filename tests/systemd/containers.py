"""The image and the compose file under Docker. Nothing is pulled: Debian's programs stand in for the other images."""

import json
import re
import shutil

from machine import until
from site_of_three import PAGER, REPOSITORY, SERVERS, commands

COMPOSE = "METAWATCH_PASSWORD=secret docker compose --file /srv/release/examples/deploy/compose/compose.yaml"
# For the last part of an image's name: its entry point, and the files that it needs besides.
STAND_INS = {
    "nats": ("/opt/nats-server", ""),
    "prometheus": ("/usr/bin/prometheus", ""),
    "alertmanager": ("/usr/bin/prometheus-alertmanager", "/usr/share/prometheus/alertmanager"),
}


def docker_starts(site):
    machine = site.machine
    machine.power_off()
    machine.boot(for_docker=True)
    machine.run("systemctl start docker; usermod --append --groups docker ops")
    shutil.copytree(REPOSITORY / "examples/deploy", machine.file("/srv/release/examples/deploy"))
    compose = (REPOSITORY / "examples/deploy/compose/compose.yaml").read_text()
    for image, name in re.findall(r"image: (docker\.io/\w+/(\w+):\S+)", compose):
        if name == "busybox":
            machine.run(f"""mkdir -p /srv/busybox/{{bin,tmp}}; cp /usr/bin/busybox /srv/busybox/bin
                chroot /srv/busybox /bin/busybox --install -s /bin; tar -cC /srv/busybox . | docker import - {image}""")
        else:
            program, more = STAND_INS[name]
            machine.run(f"""tar -ch {program} {more} $(ldd {program} | grep -o '/[^ ]*') |
                docker import --change 'ENTRYPOINT ["{program}"]' - {image}""")


def compose_does_not_pull_a_strangers_image(site):
    done = site.machine.attempt(f"{COMPOSE} up --detach")
    assert done.returncode and "No such image: metawatch" in done.stdout and "Pulling" not in done.stdout, done.stdout
    site.machine.run(f"{COMPOSE} down")


def the_image_pages(site):
    machine, since = site.machine, len(site.posts)
    settings = f"METAWATCH_SERVER={SERVERS}\nMETAWATCH_USER=metawatch\nMETAWATCH_PASSWORD=secret\nMETAWATCH_WEBHOOK={PAGER}\n"
    machine.write("/srv/release/metawatch.env", settings)
    site.type(commands("Container")[0])
    images = machine.run("docker images --format '{{.Repository}}:{{.Tag}}'").split()
    assert len([image for image in images if "metawatch" in image]) == 1, images
    listen = "docker exec metawatch /metawatch listen --heartbeats --for 3s"
    until("a heartbeat", lambda: "3 of 3 peers online" in machine.output(listen))
    site.crash_server("s3")
    site.post("a page", since, check="META_001", state="firing", severity="critical")
    assert machine.run("docker stop metawatch metawatch-forward >/dev/null; docker wait metawatch metawatch-forward") == "0\n0"


def the_volumes_keep_the_state(site):
    """The server that crashed in the previous step is still down."""
    machine, history = site.machine, "docker exec metawatch /metawatch history --format json"
    incident = site.pages(0)[-1]["incident"]
    for volume, file in (("metawatch", "metawatch.json"), ("metawatch-forward", "forward.json")):
        machine.run(f"test -s $(docker volume inspect --format '{{{{.Mountpoint}}}}' {volume})/{file}")
    site.type(f"docker rm metawatch metawatch-forward\n{commands('Container')[0]}")
    until("the same incident", lambda: incident in machine.output(history))
    machine.run("docker stop metawatch metawatch-forward")


def compose_pages(site):
    machine = site.machine
    # Its first server takes this port.
    machine.run("systemctl stop nats-server")
    site.type(commands("Try it with Compose")[0].replace(" up", " up --detach"))
    listen = f"{COMPOSE} exec metawatch /metawatch listen --heartbeats --for 3s"
    until("a heartbeat", lambda: "3 of 3 peers online" in machine.output(listen))
    query = "curl --silent 'http://127.0.0.1:9090/api/v1/query?query=up==1'"
    until("a scrape", lambda: json.loads(machine.output(query) or "{}").get("data", {}).get("result"))
    machine.run("curl --fail --silent http://127.0.0.1:7778/readyz")
    machine.run("curl --fail --silent http://127.0.0.1:7778/status.json")
    machine.run(f"{COMPOSE} kill n3")
    until("a page", lambda: re.search(r'"status":"firing".*META_001.*n3', machine.output(f"{COMPOSE} logs pager")))
    machine.run(f"{COMPOSE} down")


STEPS = (docker_starts, compose_does_not_pull_a_strangers_image, the_image_pages, the_volumes_keep_the_state, compose_pages)
